//! One node as the client sees it: its connections, where it is, and whether to trust it with a request
//! ([`crate::breaker`]).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use holdfast_tls::Dialer;
use parking_lot::{Mutex, RwLock};
use tokio::{sync::Notify, time::Instant};
use tonic::transport::Uri;

use crate::{
    breaker::{Breaker, BreakerState},
    channel::{Channel, Login},
    distance::Distance,
    error::{Effect, Error, ErrorKind},
};

/// Longest wait for each round trip that a new connection needs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// HTTP/2 flow-control window of a stream; large answers arrive without waiting for updates.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// HTTP/2 flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// HTTP/2 flow-control window of a watch: what it buffers while it is not read.
const WATCH_WINDOW_BYTES: u32 = 256 << 10;
/// The window of a connection for watches. The windows of its streams bound the memory. This one is far above their sum,
/// because h2 derives from it how many small unread frames it accepts before it closes the connection.
const WATCH_CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Watches on one connection. At the bound: another connection is opened.
const WATCHES_PER_CONNECTION_MAX: u32 = 100;

/// What answers at the endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerKind {
    /// Nothing has answered yet.
    Unknown,
    /// Holdfast: it knows retry ids.
    Holdfast,
    /// Another server of the etcd v3 API: it does not.
    Etcd,
}

/// An endpoint as a client sees it, for operators and for an application's own metrics.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EndpointStatus {
    /// `http://host:port` or `https://host:port`
    pub url: String,
    /// Id of the node that answers there; none while it is unknown.
    pub node: Option<u64>,
    /// Zone of the node; none while it is unknown, and with a server that has no zones.
    pub zone: Option<String>,
    /// Round trip to the node and back; none while it has not been measured.
    pub round_trip: Option<Duration>,
    /// Whether it gets requests.
    pub breaker: BreakerState,
}

/// How connections are made.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub(crate) connections_per_endpoint: usize,
    pub(crate) keepalive_interval: Duration,
    pub(crate) keepalive_timeout: Duration,
    /// The host that requests name; the endpoint if it is not given.
    pub(crate) authority: Option<String>,
    pub(crate) dialer: Dialer,
    pub(crate) login: Option<Arc<Login>>,
}

impl Transport {
    fn channel(&self, endpoint: &tonic::transport::Endpoint) -> Channel {
        Channel::new(self.dialer.channel(endpoint), self.login.clone())
    }
}

pub(crate) struct Endpoint {
    /// `http://host:port` or `https://host:port`
    pub(crate) url: Arc<str>,
    /// Given by the user, so it is kept whatever the cluster says.
    pub(crate) seed: bool,
    channels: RwLock<Arc<[Channel]>>,
    next_channel: AtomicUsize,
    /// Each watch holds a reference to its connection.
    watch_channels: Mutex<Vec<Arc<Channel>>>,
    pub(crate) breaker: Mutex<Breaker>,
    /// The id of its cluster, if that is not the client's. Otherwise 0. Such an endpoint gets no request until it
    /// answers with the id of the client's cluster, as a node does that has healed a foreign disk.
    pub(crate) foreign: AtomicU64,
    /// It has answered with the id of the client's cluster.
    pub(crate) confirmed: AtomicBool,
    /// The first question to this seed has been answered or has failed.
    pub(crate) contacted: AtomicBool,
    epoch: Instant,
    /// Milliseconds after `epoch` at which it last answered anything.
    heard_ms: AtomicU64,
    /// Somebody asks it whether it lives.
    examined: AtomicBool,
    /// Tells those who wait for an answer that it hangs.
    pub(crate) hung: Notify,
    /// 0 while unknown.
    pub(crate) node_id: AtomicU64,
    pub(crate) zone: Mutex<Option<Arc<str>>>,
    pub(crate) distance: Mutex<Distance>,
    /// Rank by nearness; 0 for the nearest.
    pub(crate) tier: AtomicU8,
}

impl Endpoint {
    /// `url` must have passed [`normalize`].
    pub(crate) fn new(
        url: Arc<str>,
        seed: bool,
        breaker: Breaker,
        kind: ServerKind,
        transport: &Transport,
    ) -> Result<Self, Error> {
        let channels = connect(&url, kind, transport)?;
        Ok(Self {
            url,
            seed,
            channels: RwLock::new(channels),
            next_channel: AtomicUsize::new(0),
            watch_channels: Mutex::default(),
            breaker: Mutex::new(breaker),
            foreign: AtomicU64::new(0),
            confirmed: AtomicBool::new(false),
            contacted: AtomicBool::new(false),
            epoch: Instant::now(),
            heard_ms: AtomicU64::new(0),
            examined: AtomicBool::new(false),
            hung: Notify::new(),
            node_id: AtomicU64::new(0),
            zone: Mutex::new(None),
            distance: Mutex::default(),
            tier: AtomicU8::new(0),
        })
    }

    /// Makes new connections, with the settings that suit the kind of server.
    pub(crate) fn reconnect(&self, kind: ServerKind, transport: &Transport) {
        match connect(&self.url, kind, transport) {
            Ok(channels) => *self.channels.write() = channels,
            Err(error) => tracing::warn!(url = %self.url, %error, "cannot reconnect"),
        }
    }

    /// One of the connections, in turn.
    pub(crate) fn channel(&self) -> Channel {
        let channels = self.channels.read();
        let at = match channels.len() {
            1 => 0,
            n => self.next_channel.fetch_add(1, Ordering::Relaxed) % n,
        };
        channels[at].clone()
    }

    /// A connection for a watch. Watches have their own connections, with a window that holds the windows of all
    /// their streams. So a watch that is not read blocks no other stream.
    pub(crate) fn watch_channel(
        &self,
        kind: ServerKind,
        transport: &Transport,
    ) -> Result<Arc<Channel>, Error> {
        let mut channels = self.watch_channels.lock();
        let watches = |channel: &Arc<Channel>| Arc::strong_count(channel) as u32 - 1;
        // One idle connection stays for the next watch.
        let mut has_idle = false;
        channels.retain(|channel| watches(channel) > 0 || !std::mem::replace(&mut has_idle, true));
        let has_room = |channel: &&Arc<Channel>| watches(channel) < WATCHES_PER_CONNECTION_MAX;
        if let Some(channel) = channels.iter().find(has_room) {
            return Ok(channel.clone());
        }
        let endpoint = configure(&self.url, kind, transport)?
            .initial_stream_window_size(WATCH_WINDOW_BYTES)
            .initial_connection_window_size(WATCH_CONNECTION_WINDOW_BYTES);
        let channel = Arc::new(transport.channel(&endpoint));
        channels.push(channel.clone());
        Ok(channel)
    }

    pub(crate) fn is_secure(&self) -> bool {
        self.url.starts_with("https://")
    }

    pub(crate) fn id(&self) -> u64 {
        self.node_id.load(Ordering::Relaxed)
    }

    pub(crate) fn status(&self) -> EndpointStatus {
        EndpointStatus {
            url: self.url.to_string(),
            node: Some(self.id()).filter(|id| *id != 0),
            zone: self.zone.lock().as_deref().map(str::to_owned),
            round_trip: self.distance.lock().round_trip(),
            breaker: self.breaker.lock().state(),
        }
    }

    /// It has answered something.
    pub(crate) fn heard(&self) {
        let now = self.epoch.elapsed().as_millis() as u64;
        self.heard_ms.store(now, Ordering::Relaxed);
    }

    /// Whether it has answered anything within this time.
    pub(crate) fn was_heard_within(&self, time: Duration) -> bool {
        let heard = Duration::from_millis(self.heard_ms.load(Ordering::Relaxed));
        self.epoch.elapsed().saturating_sub(heard) < time
    }

    /// True for the one who asks it; everybody else waits for what that finds out.
    #[must_use]
    pub(crate) fn begins_examination(&self) -> bool {
        !self.examined.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn ends_examination(&self) {
        self.examined.store(false, Ordering::Release);
    }

    /// Whether it is known to belong to the client's cluster: it said so, or the cluster lists its address.
    pub(crate) fn is_member(&self) -> bool {
        !self.is_foreign() && (self.id() != 0 || self.confirmed.load(Ordering::Relaxed))
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.foreign.load(Ordering::Relaxed) != 0
    }
}

fn connect(url: &str, kind: ServerKind, transport: &Transport) -> Result<Arc<[Channel]>, Error> {
    let endpoint = configure(url, kind, transport)?;
    Ok((0..transport.connections_per_endpoint.max(1))
        .map(|_| transport.channel(&endpoint))
        .collect())
}

fn configure(
    url: &str,
    kind: ServerKind,
    transport: &Transport,
) -> Result<tonic::transport::Endpoint, Error> {
    let round_trips = if transport.dialer.is_secure() { 3 } else { 1 };
    let endpoint = tonic::transport::Endpoint::from_shared(url.to_owned())
        .map_err(|e| invalid(url, &e.to_string()))?
        .connect_timeout(CONNECT_TIMEOUT * round_trips)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let endpoint = match &transport.authority {
        None => endpoint,
        Some(host) => {
            let origin = format!("http://{host}").parse();
            endpoint.origin(origin.map_err(|_| invalid(host, "it is not the name of a host"))?)
        }
    };
    Ok(match kind {
        ServerKind::Holdfast => endpoint
            .http2_keep_alive_interval(transport.keepalive_interval)
            .keep_alive_timeout(transport.keepalive_timeout)
            .keep_alive_while_idle(true),
        // A gRPC server in Go hangs up on clients that ping more often than every 5 s, or at all
        // without a request under way.
        ServerKind::Etcd | ServerKind::Unknown => endpoint
            .http2_keep_alive_interval(transport.keepalive_interval.max(Duration::from_secs(6)))
            .keep_alive_timeout(transport.keepalive_timeout.max(Duration::from_secs(2))),
    })
}

fn invalid(endpoint: &str, reason: &str) -> Error {
    let kind = ErrorKind::InvalidEndpoint {
        endpoint: endpoint.to_owned(),
        reason: reason.to_owned(),
    };
    Error::new(kind, Effect::None)
}

/// Writes `host:port` or a URL as `http://host:port`, or with `https` for a client with TLS. The port defaults to 2379.
pub(crate) fn normalize(endpoint: &str, is_secure: bool) -> Result<Arc<str>, Error> {
    let given = endpoint.trim();
    let with_scheme = if given.contains("://") {
        given.to_owned()
    } else {
        format!("http://{given}")
    };
    let uri: Uri = with_scheme
        .parse()
        .map_err(|_| invalid(endpoint, "it is not a URL"))?;
    match uri.scheme_str() {
        Some("https") if !is_secure => {
            return Err(invalid(endpoint, "it has TLS, and this client has none"));
        }
        Some("http" | "https") => {}
        _ => return Err(invalid(endpoint, "the scheme must be http or https")),
    }
    if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
        return Err(invalid(endpoint, "it must end after the port"));
    }
    let host = uri
        .host()
        .filter(|h| !h.is_empty())
        .ok_or_else(|| invalid(endpoint, "no host"))?;
    let authority = uri.authority().map(|a| a.as_str()).unwrap_or_default();
    if authority.contains('@') {
        return Err(invalid(endpoint, "user names are not supported"));
    }
    // The parser takes a port that is not a number, or too large, for none.
    let port = match authority[host.len()..].strip_prefix(':') {
        None => 2379,
        Some(text) => text
            .parse::<u16>()
            .map_err(|_| invalid(endpoint, "the port is not valid"))?,
    };
    let scheme = if is_secure { "https" } else { "http" };
    Ok(format!("{scheme}://{}:{port}", host.to_ascii_lowercase()).into())
}

/// False for addresses that a node can listen on but nobody can connect to.
pub(crate) fn is_reachable_address(url: &str) -> bool {
    !(url.contains("://0.0.0.0:") || url.contains("://[::]:"))
}

#[cfg(test)]
mod tests;
