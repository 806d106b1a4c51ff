//! Who sent a request, as far as that is proven.

use std::sync::Arc;

/// The sender of a request. The [`Policy`](crate::Policy) says whether it still counts, and what it may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Identity {
    /// Nothing was shown.
    #[default]
    Anonymous,
    /// The token is forged or has expired.
    Invalid,
    /// A node that asks for itself.
    Node,
    /// A user.
    User {
        /// Its name.
        name: Arc<str>,
        /// The revision of the policy at which its password was checked. `None` if it has shown a certificate.
        signed_in_at: Option<u64>,
    },
}

impl Identity {
    /// The user of a certificate with this common name.
    pub fn of_certificate(common_name: &str) -> Self {
        if common_name.is_empty() {
            return Self::Anonymous;
        }
        Self::User {
            name: common_name.into(),
            signed_in_at: None,
        }
    }

    /// The name, if it is a user.
    pub fn user(&self) -> Option<&Arc<str>> {
        match self {
            Self::User { name, .. } => Some(name),
            _ => None,
        }
    }
}
