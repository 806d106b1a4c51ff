//! Settings of a client, with defaults that need no tuning.

use std::{sync::Arc, time::Duration};

use holdfast_tls::{Credentials, Dialer, Files};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::{
    Client,
    budget::Budget,
    call::{Core, Limits, Policy},
    channel::Login,
    cluster::{Cluster, Settings},
    endpoint::{ServerKind, Transport, normalize},
    error::{Effect, Error, ErrorKind, Result},
};

/// Endpoint that is used when none is given.
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// Time that a request has, retries included, unless set otherwise.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Starts with the settings of a client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Connects with default settings.
    pub async fn connect<E: AsRef<str>>(endpoints: impl IntoIterator<Item = E>) -> Result<Self> {
        Self::builder().endpoints(endpoints).connect().await
    }
}

/// Makes a [`Client`].
///
/// | setting | default |
/// | --- | --- |
/// | [`endpoints`](Self::endpoints) | `127.0.0.1:2379` |
/// | [`tls`](Self::tls) | only for `https://` |
/// | [`user`](Self::user) | none |
/// | [`zone`](Self::zone) | measured |
/// | [`timeout`](Self::timeout) of a request, retries included | 5 s |
/// | [`connect_timeout`](Self::connect_timeout) | 2 s |
/// | [`hedge_after`](Self::hedge_after), for reads | never |
/// | [`slow_after`](Self::slow_after) | 1 s |
/// | [`hang_after`](Self::hang_after) | 200 ms |
/// | [`max_attempts`](Self::max_attempts) | as many as time and the retry budget allow |
/// | [`refresh_interval`](Self::refresh_interval) | 10 s |
/// | [`connections_per_endpoint`](Self::connections_per_endpoint) | 1 |
/// | [`keepalive`](Self::keepalive) | 500 ms, 1 s |
///
/// # Retry budget
///
/// Whatever fails, a client adds little to the load of a cluster that has too much of it: its requests are sent again at
/// most once for every **10 requests** of the last 10 s or so, plus **10 times a second**, hedges included. When that is
/// spent a request waits for its turn; if its time is up first, it fails with its own error, which says so
/// ([`Error::is_budget_spent`]). A request that is answered in the end gives back what it has spent. What adds no load is
/// free: a request that could not be sent, and one that lost its endpoint with the connection. What a keyspace is refused
/// because it gets too many requests in a second is paid from a budget of its own.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until connect() is awaited"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    zone: Option<String>,
    keyspace: Option<String>,
    timeout: Duration,
    connect_timeout: Duration,
    discover: bool,
    refresh_interval: Duration,
    hang_after: Duration,
    hedge_after: Option<Duration>,
    transport: Transport,
    tls: Option<Files>,
    policy: Policy,
}

impl Transport {
    /// One connection, with the default keepalive.
    pub(crate) fn single() -> Self {
        Self {
            connections_per_endpoint: 1,
            keepalive_interval: Duration::from_millis(500),
            keepalive_timeout: Duration::from_secs(1),
            authority: None,
            dialer: Dialer::Plain,
            login: None,
        }
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            zone: None,
            keyspace: None,
            timeout: DEFAULT_TIMEOUT,
            connect_timeout: Duration::from_secs(2),
            discover: true,
            refresh_interval: Duration::from_secs(10),
            hang_after: Duration::from_millis(200),
            hedge_after: None,
            transport: Transport::single(),
            tls: None,
            policy: Policy {
                slow_after: Duration::from_secs(1),
                attempts_max: u32::MAX,
                repeat_unprotected: false,
                retry_ids: true,
            },
        }
    }
}

impl ClientBuilder {
    /// Adds endpoints: `host:port`, `http://host:port` or `https://host:port`. Without any, `127.0.0.1:2379`.
    ///
    /// All must belong to one cluster. [`Client::check_endpoints`] tells if they do not.
    pub fn endpoints<E: AsRef<str>>(mut self, endpoints: impl IntoIterator<Item = E>) -> Self {
        self.endpoints
            .extend(endpoints.into_iter().map(|e| e.as_ref().to_owned()));
        self
    }

    /// Uses TLS for every connection, whatever the scheme of an endpoint says. The files are read again for each new
    /// connection, so they can be renewed while the client runs.
    ///
    /// Default: no TLS. One endpoint with `https://` switches it on, with the CAs of the system.
    ///
    /// ```no_run
    /// # use holdfast_client::{Client, TlsFiles};
    /// let builder = Client::builder().tls(TlsFiles {
    ///     ca: Some("certs/ca.pem".into()),
    ///     cert: Some("certs/app.pem".into()),
    ///     key: Some("certs/app-key.pem".into()),
    /// });
    /// ```
    pub fn tls(mut self, files: impl Into<Option<Files>>) -> Self {
        self.tls = files.into();
        self
    }

    /// Signs in as this user, and again whenever its token has ended. While authentication is off, it is not needed.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.transport.login = Some(Arc::new(Login::new(name.into(), password.into())));
        self
    }

    /// The zone in which the client runs. Requests go to nodes of this zone while one of them is healthy, and of these
    /// to the leader of the keyspace if it is there; then to the nearest others.
    ///
    /// Default: measured. Requests go to the nodes with the shortest round trip, and to all alike between which less than
    /// 5 ms lie; [`Client::zone`] tells what was found.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = Some(zone.into());
        self
    }

    /// The same as [`zone`](Self::zone).
    #[deprecated(note = "use `zone`")]
    pub fn prefer_zone(self, zone: impl Into<String>) -> Self {
        self.zone(zone)
    }

    /// The keyspace of the client that is made; see [`Client::keyspace`].
    pub fn keyspace(mut self, name: impl Into<String>) -> Self {
        self.keyspace = Some(name.into());
        self
    }

    /// The host that requests are sent to as they say themselves (`:authority`), whatever the endpoint. Default: the
    /// endpoint. For proxies that route by it; and a host such as `orders.localhost` chooses a keyspace without
    /// metadata.
    pub fn authority(mut self, host: impl Into<String>) -> Self {
        self.transport.authority = Some(host.into());
        self
    }

    /// Time that a request has, retries included. Default: 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// How long [`connect`](Self::connect) waits for the first answer. Default: 2 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Whether to use nodes of the cluster that are not among the endpoints given. Default: yes.
    pub fn discover(mut self, yes: bool) -> Self {
        self.discover = yes;
        self
    }

    /// How often the list of nodes is read again. Default: 10 s.
    pub fn refresh_interval(mut self, interval: Duration) -> Self {
        self.refresh_interval = interval;
        self
    }

    /// Connections to each endpoint, used in turn. Default: 1.
    pub fn connections_per_endpoint(mut self, connections: usize) -> Self {
        self.transport.connections_per_endpoint = connections;
        self
    }

    /// A connection that has been silent for `interval` is pinged, and is given up if the answer
    /// takes longer than `timeout`. Default: 500 ms and 1 s. Slower against etcd, which hangs up on
    /// clients that ping often.
    pub fn keepalive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.transport.keepalive_interval = interval;
        self.transport.keepalive_timeout = timeout;
        self
    }

    /// A read that is not answered within this time is sent to a second node as well; the first good answer counts and
    /// the other attempt is given up. Linearizable reads stay linearizable. Default: never.
    ///
    /// It cuts the slowest answers short, at the price of some reads done twice: the 95th percentile of what reads take is
    /// a good value, so that one in twenty is hedged. Hedges are paid from the retry budget. One read is hedged by
    /// [`Get::hedge_after`](crate::Get::hedge_after).
    pub fn hedge_after(mut self, time: Duration) -> Self {
        self.hedge_after = Some(time);
        self
    }

    /// A request that waits at an endpoint for longer than this is tried on another as well, where that is safe. If that
    /// one answers first, the slow endpoint is left ([`BreakerState`](crate::BreakerState)). Default: 1 s.
    pub fn slow_after(mut self, time: Duration) -> Self {
        self.policy.slow_after = time;
        self
    }

    /// An endpoint that has answered nothing for this long, although a request waits for it, is asked whether
    /// it lives; if it answers nothing in as long again, or in twice its round trip if that is longer, it is left, and
    /// requests that wait for it are tried on another endpoint, where that is safe. Default: 200 ms.
    pub fn hang_after(mut self, time: Duration) -> Self {
        self.hang_after = time;
        self
    }

    /// How often a request is sent at most; 1 for no retries. Default: as often as its time and the
    /// [retry budget](Self#retry-budget) allow.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.policy.attempts_max = attempts.max(1);
        self
    }

    /// Also repeats writes of unknown effect on a server that does not know retry ids. They may
    /// then take effect more than once. Default: no.
    pub fn retry_unprotected_writes(mut self, yes: bool) -> Self {
        self.policy.repeat_unprotected = yes;
        self
    }

    /// Whether writes carry retry ids. Default: yes. Without them this is a stock etcd client: a
    /// write of unknown effect is not repeated, whatever the server.
    pub fn retry_ids(mut self, yes: bool) -> Self {
        self.policy.retry_ids = yes;
        self
    }

    /// Makes the client without waiting for the cluster. Must be called within a tokio runtime.
    /// Until an endpoint has answered, writes of unknown effect are not repeated.
    pub fn connect_lazy(mut self) -> Result<Client> {
        let is_https = |url: &String| url.trim().to_ascii_lowercase().starts_with("https://");
        let has_https = self.endpoints.iter().any(is_https);
        if let Some(files) = self.tls.or(has_https.then(Files::default)) {
            let refused = |error| Error::new(ErrorKind::InvalidTls(error), Effect::None);
            self.transport.dialer = Dialer::ToHost(Credentials::load(files).map_err(refused)?);
        }
        // A clone of this builder may be for another cluster, which must not see the token.
        self.transport.login = self.transport.login.map(|login| Arc::new(login.again()));
        let is_secure = self.transport.dialer.is_secure();
        let mut seeds = Vec::<Arc<str>>::new();
        for endpoint in &self.endpoints {
            seeds.push(normalize(endpoint, is_secure)?);
        }
        if seeds.is_empty() {
            seeds.push(normalize(DEFAULT_ENDPOINT, is_secure)?);
        }
        let settings = Settings {
            transport: self.transport,
            zone: self.zone.map(Arc::from),
            discover: self.discover,
            refresh_interval: self.refresh_interval,
            hang_after: self.hang_after,
            earlier_seeds_timeout: self.connect_timeout / 4,
        };
        let cluster = Cluster::start(settings, &seeds)?;
        let core = Core {
            cluster,
            policy: self.policy,
            budget: Mutex::new(Budget::new(Instant::now())),
            scopes: Mutex::default(),
            repeats: Default::default(),
        };
        let limits = Limits {
            timeout: self.timeout,
            hedge_after: self.hedge_after,
        };
        let client = Client::new(core, limits);
        match self.keyspace {
            Some(name) => client.keyspace(&name),
            None => Ok(client),
        }
    }

    /// Makes the client and waits until an endpoint has answered.
    pub async fn connect(self) -> Result<Client> {
        let patience = self.connect_timeout;
        let deadline = Instant::now() + patience;
        let client = self.connect_lazy()?;
        let mut kind = client.cluster().watch_kind();
        let known = kind.wait_for(|kind| *kind != ServerKind::Unknown);
        let answered = async {
            tokio::select! {
                known = known => Ok(known.is_ok()),
                refusal = client.cluster().wait_for_denial() => Err(refusal),
            }
        };
        if timeout_at(deadline, answered).await.unwrap_or(Ok(false))? {
            return Ok(client);
        }
        let last = client.cluster().last_failure();
        Err(Error::deadline(patience, last, Effect::None, 0))
    }
}
