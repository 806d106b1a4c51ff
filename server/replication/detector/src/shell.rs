//! The thread that runs a [`Machine`]. It owns the sockets and the clock, and uses no async runtime.
//!
//! ```text
//!   peer listener ── the detector's first byte ──▶ Doorway ─┐
//!   sockets ── ready ──▶ poll ── woke, events, tick ────────┼─▶ Machine ─┬─▶ actions ──▶ sockets
//!   StallMonitor ───────────────────────────────────────────┘            └─▶ Suspicions ──▶ watch
//! ```
//!
//! The detector shares no thread or socket with request handling, so a busy node still answers. The thread asks for a
//! higher priority, and runs without it if that is refused. It blocks only in `poll`: another thread resolves names,
//! and a full socket drops messages.

use std::{
    collections::BTreeMap,
    io,
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use holdfast_host::StallMonitor;
use holdfast_tls::rustls::Connection;
use mio::{Events, Poll, Token, Waker};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::{dial::PeerList, tls::PeerTrust};
use self::{
    operator::{raise_priority, report},
    resolve::{Addresses, Resolver},
    socket::{Read, Socket, Stage},
};
use super::{
    Suspicions,
    machine::{Action, Machine},
    message::{Greeting, MAGIC},
    peer::{ConnectionId, Failure},
    report::{Measurements, Reporter, note},
    time::Time,
};
use crate::{NodeId, limits};

mod dial;
mod operator;
mod resolve;
mod socket;
#[cfg(test)]
mod tests;
mod tls;

const WAKER: Token = Token(0);

/// The first byte of a connection for the detector. No other protocol on the port starts with it.
pub const FIRST_BYTE: u8 = MAGIC[0];

/// The node that runs a detector, and the peers that it watches.
#[derive(Clone, Debug)]
pub struct Watched {
    /// The id of the cluster. Nodes of another cluster are refused.
    pub cluster_id: u64,
    /// This node.
    pub me: NodeId,
    /// The session of this node, which identifies this start of its process. It must not be 0.
    pub session: u64,
    /// The peers, with their peer URLs.
    pub peers: Vec<(NodeId, String)>,
    /// Without it, the detector dials without TLS and checks no certificate.
    pub trust: Option<Arc<dyn PeerTrust>>,
}

/// Why a detector did not start.
#[derive(Debug, thiserror::Error)]
pub enum DetectorError {
    /// The operating system refused to create the thread or the poller.
    #[error("failure detector: {0}")]
    System(#[from] io::Error),
    /// The URL of a peer does not parse.
    #[error("failure detector: the URL of node {peer}: {url}")]
    Url {
        /// The peer.
        peer: NodeId,
        /// Its URL.
        url: String,
    },
}

/// The running detector of this node.
pub struct Detector {
    reporter: Reporter,
    doorway: Doorway,
    thread: Option<JoinHandle<()>>,
}

/// Passes accepted connections of other detectors to this detector.
#[derive(Clone)]
pub struct Doorway {
    accepted: SyncSender<(TcpStream, Option<Connection>)>,
    bell: Arc<Bell>,
}

/// What wakes the thread, and what it has to do then.
struct Bell {
    waker: Waker,
    stops: AtomicBool,
    /// Before it ends.
    says_goodbye: AtomicBool,
    /// The peers to watch from the next turn on.
    new_peers: Mutex<Option<Vec<(NodeId, String)>>>,
}

impl Bell {
    fn ring(&self) {
        // Fails only for want of memory in the kernel; the thread wakes by itself soon.
        let _ = self.waker.wake();
    }
}

impl Doorway {
    /// Passes in a connection whose greeting is unread, with its TLS if it has any. It is closed if too many wait.
    pub fn enter(&self, stream: TcpStream, session: Option<Connection>) {
        match self.accepted.try_send((stream, session)) {
            Ok(()) => self.bell.ring(),
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {}
        }
    }
}

impl Detector {
    /// Starts the thread.
    pub fn start(watched: Watched, monitor: Arc<StallMonitor>) -> Result<Self, DetectorError> {
        let start = Instant::now();
        let poll = Poll::new()?;
        let bell = Arc::new(Bell {
            waker: Waker::new(poll.registry(), WAKER)?,
            stops: AtomicBool::new(false),
            says_goodbye: AtomicBool::new(false),
            new_peers: Mutex::default(),
        });
        let mut resolvers = BTreeMap::new();
        for (peer, url) in &watched.peers {
            let resolver = Resolver::new(url).ok_or_else(|| DetectorError::Url {
                peer: *peer,
                url: url.clone(),
            })?;
            resolvers.insert(*peer, resolver);
        }
        let (accepted, handed_in) = sync_channel(limits::DETECTOR_STRANGERS_MAX);
        let peers = watched.peers.iter().map(|(peer, _)| *peer);
        let machine = Machine::new(watched.me, watched.session, peers, Time::default());
        let (publish, suspicions) = watch::channel(Arc::new(machine.suspicions(start)));
        let reporter = Reporter {
            start,
            suspicions,
            measured: Arc::new(Mutex::new(machine.measured(start).collect())),
        };
        let shell = Shell {
            watched,
            stall_monitor: monitor,
            start,
            poll,
            bell: bell.clone(),
            handed_in,
            resolvers,
            machine,
            sockets: BTreeMap::new(),
            tokens: BTreeMap::new(),
            next_token: WAKER.0 + 1,
            unread: Vec::new(),
            publish,
            measured: reporter.measured.clone(),
        };
        let thread = std::thread::Builder::new()
            .name("detector".to_string())
            .spawn(move || shell.run())?;
        Ok(Self {
            reporter,
            doorway: Doorway { accepted, bell },
            thread: Some(thread),
        })
    }

    /// Subscribes to the current suspicions and their changes.
    pub fn views(&self) -> watch::Receiver<Arc<Suspicions>> {
        self.reporter.suspicions.clone()
    }

    /// Returns a handle that reports the state of the peers to the operator.
    pub fn reporter(&self) -> Reporter {
        self.reporter.clone()
    }

    /// Returns a handle that takes the connections of other detectors.
    pub fn doorway(&self) -> Doorway {
        self.doorway.clone()
    }

    /// Returns a handle that changes the peers.
    pub fn peer_list(&self) -> PeerList {
        PeerList(self.doorway.bell.clone())
    }

    /// Sends a goodbye to all peers and ends the thread. The peers then count this node as gone.
    pub fn stop(mut self) {
        let bell = &self.doorway.bell;
        bell.says_goodbye.store(true, Ordering::Release);
        bell.stops.store(true, Ordering::Release);
        bell.ring();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the failure detector had ended in a panic");
        }
    }
}

/// Without a goodbye, and without waiting for the thread.
impl Drop for Detector {
    fn drop(&mut self) {
        self.doorway.bell.stops.store(true, Ordering::Release);
        self.doorway.bell.ring();
    }
}

/// The thread.
///
/// - `tokens` has exactly the sockets of connections that the machine knows.
struct Shell {
    watched: Watched,
    stall_monitor: Arc<StallMonitor>,
    start: Instant,
    poll: Poll,
    bell: Arc<Bell>,
    handed_in: Receiver<(TcpStream, Option<Connection>)>,
    resolvers: BTreeMap<NodeId, Resolver>,
    machine: Machine,
    sockets: BTreeMap<Token, Socket>,
    tokens: BTreeMap<ConnectionId, Token>,
    next_token: usize,
    /// Sockets with more to read than a turn may take.
    unread: Vec<Token>,
    publish: watch::Sender<Arc<Suspicions>>,
    measured: Measurements,
}

impl Shell {
    fn run(mut self) {
        raise_priority();
        let mut events = Events::with_capacity(limits::DETECTOR_EVENTS_MAX);
        while !self.bell.stops.load(Ordering::Acquire) {
            let wait = if self.unread.is_empty() {
                self.machine.due().since(self.now())
            } else {
                Duration::ZERO
            };
            if let Err(error) = self.poll.poll(&mut events, Some(wait)) {
                if error.kind() == io::ErrorKind::Interrupted {
                    // A process that was stopped goes on here: what came meanwhile is read first.
                    continue;
                }
                tracing::error!(%error, "the failure detector cannot wait for its sockets");
                std::thread::sleep(limits::BEAT_INTERVAL);
            }
            let now = self.now();
            self.machine.woke(!self.unread.is_empty(), now);
            let mut ready = std::mem::take(&mut self.unread);
            ready.extend(events.iter().map(|event| event.token()));
            for token in ready {
                if token == WAKER {
                    self.update_peers(now);
                    self.take_in(now);
                } else if self.serve(token, now) {
                    self.unread.push(token);
                }
            }
            self.close_strangers(now);
            self.machine.stays_out(self.stall_monitor.stays_out(), now);
            let stall = self.stall_monitor.worst(Instant::now());
            self.machine.tick(stall, now);
            self.perform(now);
            self.publish_suspicions();
        }
        if self.bell.says_goodbye.load(Ordering::Acquire) {
            self.machine.goodbye(self.now());
            self.perform(self.now());
        }
    }

    fn now(&self) -> Time {
        Time::of(Instant::now(), self.start)
    }

    fn publish_suspicions(&self) {
        let suspicions = self.machine.suspicions(self.start);
        self.publish.send_if_modified(|published| {
            let changed = **published != suspicions;
            if changed {
                *published = Arc::new(suspicions);
            }
            changed
        });
        note(&self.measured, self.machine.measured(self.start));
    }

    // ---- connections ------------------------------------------------------------------------------

    /// Takes in what the listener has accepted.
    fn take_in(&mut self, now: Time) {
        while let Ok(stream) = self.handed_in.try_recv() {
            let strangers = self.sockets.values().filter(|socket| socket.is_stranger());
            if strangers.count() >= limits::DETECTOR_STRANGERS_MAX {
                continue;
            }
            let token = self.new_token();
            match Socket::accepted(stream, &self.poll, token, now) {
                Ok(socket) => {
                    self.sockets.insert(token, socket);
                    // What came before it was registered makes no event.
                    if self.serve(token, now) {
                        self.unread.push(token);
                    }
                }
                Err(error) => tracing::debug!(%error, "a connection of a detector is gone already"),
            }
        }
    }

    fn new_token(&mut self) -> Token {
        let token = Token(self.next_token);
        self.next_token += 1;
        token
    }

    /// Reads and writes what can be. Returns whether there is more to read.
    fn serve(&mut self, token: Token, now: Time) -> bool {
        let Some(socket) = self.sockets.get_mut(&token) else {
            return false;
        };
        if let Stage::Dialing { id, peer } = socket.stage {
            match socket.is_connected() {
                Ok(false) => return false,
                Ok(true) => {
                    let greeting = Greeting {
                        cluster_id: self.watched.cluster_id,
                        from: self.watched.me,
                        to: peer,
                        session: self.watched.session,
                    };
                    socket.stage = Stage::Open { id };
                    socket.queue(&greeting.encode());
                    if let Some(resolver) = self.resolvers.get_mut(&peer) {
                        resolver.works(socket.address);
                    }
                    self.machine.connected(id, now);
                }
                Err(error) => {
                    self.sockets.remove(&token);
                    self.dial_failed(peer, id, &error, now);
                    return false;
                }
            }
        }
        if socket_write(&mut self.sockets, token).is_err() {
            self.lose(token, now);
            return false;
        }
        for _ in 0..limits::DETECTOR_READS_PER_TURN_MAX {
            let Some(socket) = self.sockets.get_mut(&token) else {
                return false;
            };
            match socket.read() {
                Ok(Read::Nothing) => return false,
                Ok(Read::Some) => {
                    if !self.understand(token, now) {
                        self.lose(token, now);
                        return false;
                    }
                }
                Ok(Read::End) | Err(_) => {
                    self.lose(token, now);
                    return false;
                }
            }
        }
        true
    }

    /// Works off what was read. False if it is nothing that a peer says.
    fn understand(&mut self, token: Token, now: Time) -> bool {
        loop {
            let Some(socket) = self.sockets.get_mut(&token) else {
                return true;
            };
            match socket.stage {
                Stage::Dialing { .. } => return true,
                Stage::Unverified { .. } => match socket.take_greeting() {
                    Ok(None) => return true,
                    Ok(Some(greeting)) => {
                        let trust = self.watched.trust.as_ref();
                        let shown = trust.zip(socket.certificate());
                        let known = shown.is_none_or(|(trust, it)| trust.is_of(&it, greeting.from))
                            && trust
                                .is_none_or(|it| it.may_speak_for(greeting.session, greeting.from))
                            && greeting.cluster_id == self.watched.cluster_id
                            && greeting.to == self.watched.me
                            && greeting.session != 0;
                        let from = known.then_some(greeting.from);
                        let id = from
                            .and_then(|from| self.machine.accepted(from, greeting.session, now));
                        let Some(id) = id else {
                            return false;
                        };
                        socket.stage = Stage::Open { id };
                        self.tokens.insert(id, token);
                    }
                    Err(_) => return false,
                },
                Stage::Open { id } => match socket.take_message() {
                    Ok(None) => return true,
                    Ok(Some(message)) => self.machine.received(id, &message, now),
                    Err(_) => return false,
                },
            }
        }
    }

    /// A socket has ended, or has to.
    fn lose(&mut self, token: Token, now: Time) {
        if let Some(socket) = self.sockets.remove(&token)
            && let Stage::Open { id } = socket.stage
        {
            self.tokens.remove(&id);
            self.machine.ended(id, Failure::Other, now);
        }
    }

    fn close_strangers(&mut self, now: Time) {
        self.sockets.retain(|_, socket| match socket.stage {
            Stage::Unverified { since } => now.since(since) < limits::DETECTOR_GREETING_MAX,
            _ => true,
        });
    }

    // ---- actions ----------------------------------------------------------------------------------

    fn perform(&mut self, now: Time) {
        for action in self.machine.actions() {
            match action {
                Action::Dial { peer, connection } => self.dial(peer, connection, now),
                Action::Send {
                    connection,
                    message,
                } => {
                    let token = self.tokens.get(&connection).copied();
                    let Some(socket) = token.and_then(|token| self.sockets.get_mut(&token)) else {
                        continue;
                    };
                    socket.queue_message(&message);
                    if let Some(token) = token
                        && socket_write(&mut self.sockets, token).is_err()
                    {
                        self.lose(token, now);
                    }
                }
                Action::Close { connection } => {
                    if let Some(token) = self.tokens.remove(&connection) {
                        self.sockets.remove(&token);
                    }
                }
                Action::Report { peer, news } => report(peer, news),
            }
        }
    }
}

/// Why an address was not reached, and which are left.
struct Dialed {
    error: io::Error,
    left: Addresses,
}

fn socket_write(sockets: &mut BTreeMap<Token, Socket>, token: Token) -> io::Result<()> {
    sockets.get_mut(&token).map_or(Ok(()), Socket::write)
}
