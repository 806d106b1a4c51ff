//! What the gate knows about a connection and about a request. Services find it in the request's extensions.

use std::{
    fmt::Display,
    net::SocketAddr,
    sync::{Arc, LazyLock},
};

use holdfast_access::{
    Client, Exceeded, Held, Identity, Quotas, Refusal, Resource,
    audit::{self, Entry},
};
use holdfast_monitor::clients::{Clients, Listed};
use http::{Extensions, HeaderValue};
use parking_lot::Mutex;

use super::{excuses::Excuses, valve::Valve};

/// One connection of a client.
pub(crate) struct Origin {
    pub(super) address: SocketAddr,
    /// The user of its certificate, if the node takes that.
    pub(super) identity: Identity,
    /// It counts for its address, and for each user who has used it.
    held: Mutex<Vec<Held>>,
    /// What operators see of it.
    pub listed: Listed,
    /// How fast it is read.
    pub valve: Arc<Valve>,
}

impl Origin {
    /// Fails if the address has too many connections.
    pub(crate) fn new(
        address: SocketAddr,
        identity: Identity,
        quotas: &Quotas,
        clients: &Clients,
    ) -> Result<Arc<Self>, Exceeded> {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let origin = Self {
            address,
            listed: clients.open(address),
            identity,
            held: Mutex::default(),
            valve: Arc::default(),
        };
        origin.count_for(Client::Address(origin.address.ip()), quotas)?;
        Ok(Arc::new(origin))
    }

    pub(super) fn count_for(&self, client: Client, quotas: &Quotas) -> Result<(), Exceeded> {
        let mut held = self.held.lock();
        if !held.iter().any(|held| *held.client() == client) {
            held.extend(quotas.hold(client, Resource::Connection)?);
        }
        Ok(())
    }
}

/// The sender of one request.
#[derive(Default)]
pub(crate) struct Caller {
    pub identity: Identity,
    /// Whose limits apply. A forwarded request has none, because it was counted where it arrived.
    pub(super) clients: Vec<Client>,
    /// Its line in the audit log, which the service completes.
    pub(super) entry: Option<Arc<Mutex<Entry>>>,
    /// The token that proved its identity. A stream can outlive it.
    pub(super) token: Option<HeaderValue>,
    /// Why it has no valid user, if its method admits it without one while authentication is on.
    pub unverified: Option<Refusal>,
    pub excuses: Arc<Excuses>,
}

impl Caller {
    /// The caller of a request. It is anonymous if the gate had nothing to do.
    pub fn of(extensions: &Extensions) -> &Arc<Self> {
        static ANONYMOUS: LazyLock<Arc<Caller>> = LazyLock::new(Arc::default);
        extensions.get().unwrap_or(&ANONYMOUS)
    }

    /// Tells the audit log what the request is about. Keys do not belong here.
    pub fn is_about(&self, subject: impl Display) {
        if let Some(entry) = &self.entry {
            entry.lock().about = Some(audit::text(subject.to_string().as_bytes()));
        }
    }

    /// Counts a watch until the result is dropped.
    pub fn hold_watch(&self, quotas: &Quotas) -> Result<Vec<Held>, Exceeded> {
        let hold = |client: &Client| quotas.hold(client.clone(), Resource::Watch).transpose();
        self.clients.iter().filter_map(hold).collect()
    }
}
