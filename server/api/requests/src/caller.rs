//! Identifies the caller, and checks that it may call the method. `holdfast-access` has the rules.
//!
//! ```text
//!   either port ─▶ gate: who is it? may it call this method? ─▶ bodies: is there memory for it? ─▶ service
//!                   └──────────────── audit line ◀── status ──────────────────────────────────────────┘
//! ```
//!
//! The gate (`gate.rs`) sees only the headers. It runs before the KV fast path, and before the JSON gateway reads a
//! body. A request without a [`Caller`] counts as anonymous, so a request that bypassed the gate would be refused.
//!
//! Users, roles and permissions are one record in `system`. A change is a compare-and-swap of that record, and no state
//! machine knows about users. Each node checks requests against its own copy, whose age it bounds (`policies.rs`).
//! Tokens are signed, so nothing is stored for them. A forwarded request carries its caller, signed with a secret in
//! that record, and the receiving node checks it again.

mod audited;
pub mod bodies;
mod excuses;
mod gate;
mod identity;
mod methods;
mod observers;
mod policies;
mod retry_id;
mod root_password;
mod streams;
mod token_file;
mod unpacked;
mod valve;

use std::{io, sync::Arc, time::SystemTime};

use futures_util::future::BoxFuture;
use holdfast_access::{KeyError, Passwords, Quotas, Tokens, audit::AuditLog};
use holdfast_config::{Config, EtcdVersion};
use holdfast_gateway::Budget;
use holdfast_keyspace::Registry;
use holdfast_standing::Outward;
use tokio::sync::{Semaphore, watch};

use self::{policies::Policies, token_file::TokenFile};
use crate::limits;

pub use self::{
    excuses::Excuses,
    gate::{AnsweredByPeer, Port},
    identity::{Caller, Origin},
    methods::{ViaGateway, denied_routes},
    retry_id::RetryId,
    streams::Place,
    valve::Throttled,
};

/// Why the settings for tokens or for the audit log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// A key that signs or verifies tokens could not be loaded.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The audit log file could not be opened.
    #[error("audit.to: {0}")]
    Audit(#[from] io::Error),
}

/// A node's state for authentication, authorization, auditing and client limits.
pub struct Access {
    /// This node's copy of the users, roles and permissions.
    pub policies: Policies,
    /// The audit log. `None` if auditing is off.
    pub audit: Option<Arc<AuditLog>>,
    /// Issues and verifies tokens.
    pub tokens: Tokens,
    token_file: TokenFile,
    /// Hashes and checks passwords, off the event loop.
    pub passwords: Passwords,
    /// The limits of each client address and user.
    pub quotas: Quotas,
    /// The memory budget that all request bodies share.
    pub bodies: Budget,
    /// Limits how many socket reads and requests of unauthenticated connections proceed at a time.
    pub turns: Arc<Semaphore>,
    /// The etcd version that this node reports. Later versions allow more callers for some methods.
    reported: EtcdVersion,
}

impl Access {
    /// Loads the keys that sign and verify tokens, and opens the audit log.
    pub fn new(
        config: &Config,
        registry: Arc<Registry>,
        standing: watch::Receiver<Outward>,
    ) -> Result<Self, AccessError> {
        let (token_file, extensions) = TokenFile::open(config);
        Ok(Self {
            policies: Policies::new(registry, standing, config),
            audit: AuditLog::open(&config.audit, config.node.id)?.map(Arc::new),
            tokens: Tokens::load(&config.auth)?.resume(extensions, SystemTime::now()),
            token_file,
            passwords: Passwords::new(config.auth.bcrypt_cost),
            quotas: Quotas::new(config.clients.clone()),
            bodies: Budget::new(config.memory().request_bodies),
            turns: Arc::new(Semaphore::new(limits::UNVERIFIED_TURNS_MAX)),
            reported: config.etcd.reported(),
        })
    }

    /// Keeps the auth policy up to date, and saves the auth state that a restart needs. Never returns.
    pub fn follow<'a>(&'a self, config: &'a Config) -> BoxFuture<'a, ()> {
        Box::pin(async {
            tokio::join!(
                self.policies.follow(),
                self.token_file.keep(&self.tokens),
                root_password::reset_if_asked(self, config),
            );
        })
    }

    /// Saves the extended expiry times of tokens. The node calls this when it stops.
    pub async fn save_tokens(&self) {
        self.token_file.save(&self.tokens).await;
    }
}
