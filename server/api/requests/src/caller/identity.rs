//! The identity and limits of a client connection and of a request's caller. Services find them in the request's
//! extensions.

use std::{
    borrow::Cow,
    fmt::Display,
    net::SocketAddr,
    sync::{Arc, LazyLock},
};

use holdfast_access::{
    Client, Exceeded, Held, Identity, Policy, Quotas, Refusal, Resource,
    audit::{self, Entry},
};
use holdfast_keyspace::DEFAULT;
use holdfast_monitor::clients::{Clients, Listed};
use http::{Extensions, HeaderValue};
use parking_lot::Mutex;

use super::{excuses::Excuses, streams::Streams, valve::Valve};

/// One connection of a client.
pub struct Origin {
    /// The client's IP address and port.
    pub address: SocketAddr,
    /// The user that the client certificate names. Anonymous unless certificate authentication is on.
    pub(super) identity: Identity,
    /// The connection's quota reservations: one for its address, and one for each user who has used the connection.
    held: Mutex<Vec<Held>>,
    /// The connection's entry in the client list that operators see.
    pub listed: Listed,
    /// Throttles reads from the connection while its caller is unauthenticated.
    pub valve: Arc<Valve>,
    /// The connection's open streams, and the limits on them.
    pub streams: Streams,
}

impl Origin {
    /// Registers a new connection. Fails if its IP address already has too many connections.
    pub fn new(
        address: SocketAddr,
        identity: Identity,
        quotas: &Quotas,
        clients: &Clients,
    ) -> Result<Arc<Self>, Exceeded> {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let valve = Arc::<Valve>::default();
        let origin = Self {
            address,
            listed: clients.open(address),
            identity,
            held: Mutex::default(),
            streams: Streams::new(address, valve.clone()),
            valve,
        };
        origin.count_for(Client::Address(origin.address.ip()), quotas)?;
        Ok(Arc::new(origin))
    }

    /// Returns the user that the client certificate names.
    pub fn certificate_user(&self) -> Option<&str> {
        self.identity.user().map(|name| &**name)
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
pub struct Caller {
    /// The user that the token or the certificate names.
    pub identity: Identity,
    /// The IP address and user whose quotas apply. Empty for a forwarded request, which the forwarding node counts.
    pub(super) clients: Vec<Client>,
    /// The request's audit log entry, which the service completes.
    pub(crate) entry: Option<Arc<Mutex<Entry>>>,
    /// The token that authenticated the caller. A stream can outlive the token.
    pub(super) token: Option<HeaderValue>,
    /// The reason why the caller is not authenticated. Set only if authentication is on and the method allows such
    /// callers.
    pub unverified: Option<Refusal>,
    /// The delays that the caller has caused itself.
    pub excuses: Arc<Excuses>,
    /// The default keyspace that the access check chose, if the request named none.
    pub implied_keyspace: Option<Cow<'static, str>>,
}

impl Caller {
    /// Returns the owner to which the memory of this caller's requests is charged.
    pub fn owner(&self) -> holdfast_gateway::Owner {
        self.identity.user().cloned()
    }

    /// Returns the caller of a request. The caller is anonymous if the request skipped the access check.
    pub fn of(extensions: &Extensions) -> &Arc<Self> {
        static ANONYMOUS: LazyLock<Arc<Caller>> = LazyLock::new(Arc::default);
        extensions.get().unwrap_or(&ANONYMOUS)
    }

    /// Fails if the request named no keyspace, and `policy` would now choose another one for it.
    pub fn check_keyspace(&self, policy: &Policy) -> Result<(), Refusal> {
        let Some(implied) = self.implied_keyspace.as_deref() else {
            return Ok(());
        };
        let is_same = implied == policy.default_keyspace(&self.identity).unwrap_or(DEFAULT);
        // Do not refuse a deleted user here. The permission check refuses it with the usual error.
        if is_same || policy.grants(&self.identity).is_err() {
            return Ok(());
        }
        Err(Refusal::DefaultKeyspaceChanged)
    }

    /// Records the subject of the request, such as a user or a member, in its audit entry. Do not pass keys.
    pub fn is_about(&self, subject: impl Display) {
        if let Some(entry) = &self.entry {
            entry.lock().about = Some(audit::text(subject.to_string().as_bytes()));
        }
    }

    /// Records the keyspace that the request's message names in its audit entry, or that it names none.
    pub fn acts_on(&self, keyspace: Option<&str>) {
        if let Some(entry) = &self.entry {
            entry.lock().acts_on(keyspace);
        }
    }

    /// Records a keyspace as both the subject and the object of the request in its audit entry.
    pub fn is_about_keyspace(&self, name: &str) {
        self.is_about(format_args!("keyspace {name}"));
        self.acts_on(Some(name));
    }

    /// Counts one watch against the caller's quotas until the result is dropped.
    pub fn hold_watch(&self, quotas: &Quotas) -> Result<Vec<Held>, Exceeded> {
        let hold = |client: &Client| quotas.hold(client.clone(), Resource::Watch).transpose();
        self.clients.iter().filter_map(hold).collect()
    }
}
