//! The authenticated identity of the sender of a request.

use std::sync::Arc;

/// The sender of a request. The [`Policy`](crate::Policy) decides whether it is still valid, and what it may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Identity {
    /// The request had no credentials.
    #[default]
    Anonymous,
    /// The token is forged or has expired.
    Invalid,
    /// A node that makes a request on its own behalf.
    Node,
    /// A user who has presented a token or a certificate.
    User {
        /// The name of the user in the policy.
        name: Arc<str>,
        /// The policy revision at which the user's password was checked. `None` for a user with a certificate.
        signed_in_at: Option<u64>,
    },
}

impl Identity {
    /// Returns the user of a certificate with this common name. An empty name is anonymous.
    pub fn of_certificate(common_name: &str) -> Self {
        if common_name.is_empty() {
            return Self::Anonymous;
        }
        Self::User {
            name: common_name.into(),
            signed_in_at: None,
        }
    }

    /// Returns the user's name, if the sender is a user.
    pub fn user(&self) -> Option<&Arc<str>> {
        match self {
            Self::User { name, .. } => Some(name),
            _ => None,
        }
    }
}
