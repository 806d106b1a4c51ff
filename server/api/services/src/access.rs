//! Decides what each caller may do. `holdfast-access` has the rules; this module applies them to requests.
//!
//! ```text
//!   either port ─▶ gate: who is it? may it call this method? ─▶ service ─▶ permit: may it use these keys?
//!                   └──────────────── audit line ◀── status ────────┘
//! ```
//!
//! The gate (`gate.rs`) sees only the headers. It runs before the KV fast path, and before the JSON gateway reads a
//! body. A request without a [`Caller`] counts as anonymous, so a request that bypassed the gate would be refused.

mod audited;
mod caller;
mod excuses;
mod gate;
mod methods;
mod permit;
mod policies;
mod root_password;
mod streams;
mod token_file;
mod valve;

use std::{io, sync::Arc, time::SystemTime};

use futures_util::future::BoxFuture;
use holdfast_access::{KeyError, Passwords, Quotas, Tokens, audit::AuditLog};
use holdfast_config::{Config, EtcdVersion};
use holdfast_gateway::Budget;
use holdfast_keyspace::Registry;
use holdfast_standing::Outward;
use tokio::sync::{Semaphore, watch};

pub(super) use self::{
    caller::{Caller, Origin},
    excuses::Excuses,
    gate::{AnsweredByPeer, Port},
    methods::{ViaGateway, denied_routes},
    streams::Place,
    valve::Throttled,
};
use self::{policies::Policies, token_file::TokenFile};
use crate::limits;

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
    pub(super) tokens: Tokens,
    token_file: TokenFile,
    pub(super) passwords: Passwords,
    pub(super) quotas: Quotas,
    /// The memory budget that all request bodies share.
    pub(super) bodies: Budget,
    /// Limits how many socket reads and requests of unauthenticated connections proceed at a time.
    pub(super) turns: Arc<Semaphore>,
    /// Some methods are open to more callers in later versions of etcd.
    reported: EtcdVersion,
}

impl Access {
    /// Loads the token keys and opens the audit log.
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

    /// Keeps the policy up to date, and what a restart needs on disk. Never returns.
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
