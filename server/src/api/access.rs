//! Decides what each caller may do. `holdfast-access` has the rules; this module applies them to requests.
//!
//! ```text
//!   either port ─▶ gate: who is it? may it call this method? ─▶ service ─▶ permit: may it use these keys?
//!                   └──────────────── audit line ◀── status ────────┘
//! ```
//!
//! The gate lies before the fast path and behind the JSON gateway. A request without a [`Caller`] counts as anonymous,
//! so a path that missed the gate would be refused.

mod caller;
mod gate;
mod methods;
mod permit;
mod policies;

use std::{io, sync::Arc};

use holdfast_access::{KeyError, Passwords, Quotas, Tokens, audit::AuditLog};
use holdfast_config::Config;
use holdfast_keyspace::Registry;

use self::policies::Policies;
pub(super) use self::{
    caller::{Caller, Origin},
    gate::{AnsweredByPeer, Port},
};

/// Why the settings for tokens or for the audit log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// A key for tokens.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The audit file.
    #[error("audit.to: {0}")]
    Audit(#[from] io::Error),
}

/// What one node needs to admit callers.
pub struct Access {
    /// Its copy of users, roles and permissions.
    pub policies: Policies,
    /// Its audit log, if it has one.
    pub audit: Option<AuditLog>,
    pub(super) tokens: Tokens,
    pub(super) passwords: Passwords,
    pub(super) quotas: Quotas,
}

impl Access {
    /// Reads the keys and opens the audit log.
    pub fn new(config: &Config, registry: Arc<Registry>) -> Result<Self, AccessError> {
        Ok(Self {
            policies: Policies::new(registry, config.auth.staleness_max_ms),
            audit: AuditLog::open(&config.audit, config.node.id)?,
            tokens: Tokens::load(&config.auth)?,
            passwords: Passwords::new(config.auth.bcrypt_cost),
            quotas: Quotas::new(config.clients.clone()),
        })
    }
}
