//! Accepts connections on a port and bounds their number.
//!
//! ```text
//!   accept ─▶ capacity?   ─▶ unverified ── handshake or signed call ──▶ verified ("settled")
//!              no: close the oldest unverified connection, or else the new one
//!                                      └─ not within limits::HANDSHAKE_TIME_MAX: closed
//! ```
//!
//! Any program can open many connections and send nothing. So a connection is unverified until it has shown that it
//! speaks the protocol. On the client port, it must finish the HTTP handshake (`handshake`). On the peer port, it
//! must carry a call that a member has signed ([`Admission::mark_verified`]).
//!
//! `opening` terminates TLS, so the layers above read plain bytes. It also hands the connections of failure detectors
//! to the detector's [`ConnectionSender`]. These then no longer count towards the limit.
//!
//! Guarantees:
//!
//! - At most `connections_max` connections are open, plus at most [`limits::EVICTIONS_MAX`] that are being closed.
//! - Unverified connections never block a new one. The new one evicts the oldest of them.
//! - A verified connection is never evicted.
//! - After an error of `accept`, the port pauses briefly and continues to accept.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use holdfast_detector::ConnectionSender;
use holdfast_tls::{Certificate, Either, Revocable, Revocation};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, ReadBuf},
    net::{TcpListener, UnixStream},
    sync::oneshot,
    task::JoinSet,
    time::Sleep,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::server::Connected;

pub use self::handshake::Handshake;
use super::{tls::PortTls, unix::UnixSocket};
use crate::{addresses::InUse, limits};

mod handshake;
mod opening;

/// An accepted connection, after TLS, as the port's server receives it.
pub type Opened = Connection<Revocable<holdfast_tls::Stream>>;

/// The pause after `accept` has failed. The cause is usually a lack of resources, so an immediate retry would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The event after which a connection counts as verified, and so is no longer evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifiedBy {
    /// After the HTTP/2 handshake, or after the head of the first HTTP/1 request.
    ByHandshake,
    /// After a call that a member has signed, for which the server calls [`Admission::mark_verified`].
    BySignature,
    /// The connection is never verified, and may stay until its slot is needed. For ports with short, anonymous calls.
    Nothing,
}

/// Returns a stream of accepted connections. It accepts only while it is polled. All `sockets` share one limit.
pub fn accept(
    sockets: Vec<TcpListener>,
    name: &'static str,
    connections_max: usize,
    settles: VerifiedBy,
    tls: PortTls,
    detector: Option<ConnectionSender>,
) -> BoxStream<'static, io::Result<Opened>> {
    let acceptor = Acceptor {
        sockets: sockets.into_iter().map(TcpListenerStream::new).collect(),
        limiter: Arc::new(ConnectionLimiter::new(name, connections_max, settles)),
        tls,
        detector,
        opening: JoinSet::new(),
    };
    stream::unfold(acceptor, async move |mut acceptor| {
        let connection = acceptor.next().await;
        Some((Ok(connection), acceptor))
    })
    .boxed()
}

/// Works like [`accept`], for Unix sockets. Their connections have no TLS.
pub fn accept_unix(
    sockets: Vec<UnixSocket>,
    name: &'static str,
    connections_max: usize,
) -> BoxStream<'static, Connection<UnixStream>> {
    let limiter = ConnectionLimiter::new(name, connections_max, VerifiedBy::ByHandshake);
    let limiter = Arc::new(limiter);
    let accept_all = |socket: UnixSocket| {
        let accepted = stream::unfold(socket, move |socket| async move {
            let accepted = socket.accept().await;
            if let Err(error) = &accepted {
                tracing::warn!(server = name, %error, "a connection was not accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
            Some((accepted.ok(), socket))
        });
        accepted.boxed()
    };
    let all = stream::select_all(sockets.into_iter().map(accept_all));
    let admit =
        move |stream: Option<_>| std::future::ready(stream.and_then(|it| limiter.enter(it)));
    all.filter_map(admit).boxed()
}

/// Accepts the connections of one port.
///
/// - `opening` holds the connections that wait for their first byte or their TLS handshake. They count towards the
///   limit.
struct Acceptor {
    sockets: SelectAll<TcpListenerStream>,
    limiter: Arc<ConnectionLimiter>,
    tls: PortTls,
    detector: Option<ConnectionSender>,
    opening: JoinSet<Option<Opened>>,
}

impl Acceptor {
    /// Waits for the next connection that is ready for the server.
    async fn next(&mut self) -> Opened {
        loop {
            let accepted = tokio::select! {
                Some(opened) = self.opening.join_next() => match opened {
                    Ok(Some(connection)) => return connection,
                    _ => continue,
                },
                Some(accepted) = self.sockets.next() => accepted,
            };
            match accepted {
                Ok(stream) => {
                    // Ignore the error: if the connection is already closed, its first read fails.
                    let _ = stream.set_nodelay(true);
                    if self.limiter.settles == VerifiedBy::ByHandshake {
                        // HTTP/1 has no pings. TCP keepalive ends the watches of a client whose machine has died.
                        let probes = TcpKeepalive::new()
                            .with_time(limits::CLIENT_KEEPALIVE_INTERVAL)
                            .with_interval(limits::CLIENT_KEEPALIVE_TIMEOUT);
                        let _ = SockRef::from(&stream).set_tcp_keepalive(&probes);
                    }
                    let Some(slot) = self.limiter.enter(()) else {
                        continue;
                    };
                    slot.admission
                        .0
                        .address
                        .get_or_init(|| stream.peer_addr().ok());
                    if self.tls.credentials.is_none() && self.detector.is_none() {
                        let stream = Revocable::new(Either::Left(stream), Revocation::default());
                        return slot.with(stream);
                    }
                    let (tls, detector) = (self.tls.clone(), self.detector.clone());
                    let opened = opening::open(slot, stream, tls, detector);
                    self.opening.spawn(opened);
                }
                Err(error) => {
                    tracing::warn!(server = self.limiter.name, %error, "a connection was not accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Counts the connections of a port, and keeps them within the bound.
struct ConnectionLimiter {
    name: &'static str,
    connections_max: usize,
    settles: VerifiedBy,
    /// How long a connection may stay unverified.
    timeout: Duration,
    state: Mutex<LimiterState>,
}

/// The connection counts of a port.
///
/// - `open` counts every connection that is not closed. `closing` counts those among them that were evicted.
/// - `unverified` is ordered by arrival, and contains no evicted connection.
#[derive(Default)]
struct LimiterState {
    open: usize,
    closing: usize,
    arrivals: u64,
    unverified: BTreeMap<u64, oneshot::Sender<()>>,
}

impl ConnectionLimiter {
    fn new(name: &'static str, connections_max: usize, settles: VerifiedBy) -> Self {
        Self {
            name,
            connections_max,
            settles,
            timeout: match settles {
                VerifiedBy::Nothing => Duration::MAX,
                VerifiedBy::ByHandshake | VerifiedBy::BySignature => limits::HANDSHAKE_TIME_MAX,
            },
            state: Mutex::default(),
        }
    }

    /// Admits a connection, and evicts the oldest unverified one if the port is full. If that is not possible, it
    /// closes the new connection and returns `None`.
    fn enter<S>(self: &Arc<Self>, socket: S) -> Option<Connection<S>> {
        let mut state = self.state.lock();
        let mut evicted = None;
        if state.open - state.closing >= self.connections_max {
            if state.closing < limits::EVICTIONS_MAX {
                evicted = state.unverified.pop_first();
            }
            if evicted.is_none() {
                drop(state);
                tracing::warn!(
                    server = self.name,
                    connections_max = self.connections_max,
                    "too many connections: a new one was closed"
                );
                return None;
            }
            state.closing += 1;
        }
        state.open += 1;
        state.arrivals += 1;
        let number = state.arrivals;
        let (evict, eviction) = oneshot::channel();
        state.unverified.insert(number, evict);
        drop(state);
        if let Some((_, evict)) = evicted {
            // Sending fails if the connection has just closed, which frees its slot too.
            let _ = evict.send(());
            tracing::warn!(
                server = self.name,
                connections_max = self.connections_max,
                "too many connections: the oldest unverified one was closed"
            );
        }
        let admission = Admission(Arc::new(Slot {
            limiter: self.clone(),
            number,
            settled: AtomicBool::new(false),
            certificate: OnceLock::new(),
            address: OnceLock::new(),
        }));
        Some(Connection {
            socket,
            unverified: Some(Unverified {
                handshake: Handshake::default(),
                eviction,
                timeout: Box::pin(tokio::time::sleep(self.timeout)),
            }),
            admission: admission.clone(),
            held: Held(admission),
            in_use: None,
        })
    }
}

/// One connection's slot in the limiter.
///
/// - The flag `settled` marks a verified connection. It changes under the limiter's lock, together with the
///   connection's removal from the limiter's list of unverified ones.
struct Slot {
    limiter: Arc<ConnectionLimiter>,
    number: u64,
    settled: AtomicBool,
    certificate: OnceLock<Certificate>,
    address: OnceLock<Option<SocketAddr>>,
}

/// A handle to a connection's slot in the limiter. It is attached to every request on that connection.
#[derive(Clone)]
pub struct Admission(Arc<Slot>);

impl Admission {
    /// Marks the connection as verified, so that it is never evicted.
    pub fn mark_verified(&self) {
        if !self.is_settled() {
            let mut state = self.0.limiter.state.lock();
            // A connection that was already evicted stays evicted.
            if state.unverified.remove(&self.0.number).is_some() {
                self.0.settled.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns the certificate that the remote side presented. On a port that requires one, every connection has it.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.0.certificate.get()
    }

    /// Returns the remote address, unless the connection was closed before it was accepted.
    pub fn address(&self) -> Option<SocketAddr> {
        *self.0.address.get()?
    }

    fn is_settled(&self) -> bool {
        self.0.settled.load(Ordering::Relaxed)
    }

    /// Frees the slot of a closed connection.
    fn leave(&self) {
        let state = &mut *self.0.limiter.state.lock();
        state.open -= 1;
        let was_evicted = state.unverified.remove(&self.0.number).is_none() && !self.is_settled();
        if was_evicted {
            state.closing -= 1;
        }
    }
}

/// The state of a connection that is not verified yet.
struct Unverified {
    handshake: Handshake,
    eviction: oneshot::Receiver<()>,
    timeout: Pin<Box<Sleep>>,
}

/// A connection that the limiter has admitted.
pub struct Connection<S> {
    socket: S,
    /// `None` once the connection is verified.
    unverified: Option<Unverified>,
    admission: Admission,
    held: Held,
    in_use: Option<InUse>,
}

impl<S> Connection<S> {
    /// Keeps the local address in use until this connection is closed.
    pub fn keep(&mut self, in_use: Option<InUse>) {
        self.in_use = in_use;
    }
}

impl Connection<UnixStream> {
    /// Returns the socket at which the client has connected, as `unix://PATH`.
    pub fn local_address(&self) -> Option<String> {
        let address = self.socket.local_addr().ok()?;
        Some(format!("unix://{}", address.as_pathname()?.display()))
    }
}

impl Opened {
    /// Returns the address and port at which the client has connected.
    pub fn local_address(&self) -> Option<String> {
        let address = match self.socket.get_ref() {
            Either::Left(plain) => plain.local_addr(),
            Either::Right(secure) => secure.get_ref().0.local_addr(),
        };
        let address = address.ok()?;
        Some(SocketAddr::new(address.ip().to_canonical(), address.port()).to_string())
    }

    /// Returns the remote address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        match self.socket.get_ref() {
            Either::Left(plain) => plain.peer_addr(),
            Either::Right(secure) => secure.get_ref().0.peer_addr(),
        }
    }

    /// Returns the certificate that the remote side presented.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.admission.certificate()
    }
}

impl Connection<()> {
    /// Attaches a socket to this reserved slot.
    fn with<S>(self, socket: S) -> Connection<S> {
        Connection {
            socket,
            unverified: self.unverified,
            admission: self.admission,
            held: self.held,
            in_use: self.in_use,
        }
    }
}

/// Frees a connection's slot when it is dropped.
struct Held(Admission);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.leave();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.admission.is_settled() {
            this.unverified = None;
        }
        let Some(unverified) = &mut this.unverified else {
            return Pin::new(&mut this.socket).poll_read(cx, buf);
        };
        // A message on this channel evicts the connection. A closed channel means that the connection is verified.
        if let Poll::Ready(Ok(())) = Pin::new(&mut unverified.eviction).poll(cx) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if unverified.timeout.as_mut().poll(cx).is_ready() {
            tracing::debug!(
                server = this.admission.0.limiter.name,
                "a connection did not finish its handshake in time"
            );
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.socket).poll_read(cx, buf);
        if this.admission.0.limiter.settles == VerifiedBy::ByHandshake
            && unverified.handshake.is_done_after(&buf.filled()[before..])
        {
            this.admission.mark_verified();
            this.unverified = None;
        }
        polled
    }
}

crate::delegate_writes!(Connection);

impl<S> Connected for Connection<S> {
    type ConnectInfo = Admission;

    fn connect_info(&self) -> Admission {
        self.admission.clone()
    }
}

#[cfg(test)]
mod tests;
