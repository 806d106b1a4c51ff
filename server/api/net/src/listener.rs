//! Accepts connections on a port and bounds their number.
//!
//! ```text
//!   accept ─▶ room?       ─▶ unverified ── handshake or signed call ──▶ verified ("settled")
//!              no: close the oldest unverified connection, or else the new one
//!                                      └─ not within limits::CONNECTION_SETTLES_MAX: closed
//! ```
//!
//! Any program can open many connections and send nothing. So a connection is unverified until it has shown that it
//! speaks the protocol. On the client port, it must finish the HTTP handshake ([`handshake`]). On the peer port, it
//! must carry a call that a member has signed ([`Admission::settle`]).
//!
//! TLS ends here, in [`opening`], so everything above reads plain bytes. That module also hands the connection of a
//! failure detector to the detector's [`Doorway`]. It then no longer counts towards the bound.
//!
//! Guarantees:
//!
//! - At most `connections_max` connections are open, plus at most [`limits::EVICTIONS_MAX`] that are being closed.
//! - Unverified connections never keep a new one out: it replaces the oldest of them.
//! - A verified connection is never closed to make room.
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
    stream::{BoxStream, SelectAll},
};
use holdfast_detector::Doorway;
use holdfast_tls::{Certificate, Either};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpListener,
    sync::oneshot,
    task::JoinSet,
    time::Sleep,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::server::Connected;

use self::handshake::Handshake;
use super::tls::PortTls;
use crate::limits;

mod handshake;
mod opening;

/// A connection as the server of its port gets it.
pub type Opened = Connection<holdfast_tls::Stream>;

/// Pause after `accept` has failed for want of something: it would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// When a connection counts as verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settles {
    /// Once it has finished the handshake of HTTP/2, or the head of a request of HTTP/1.
    ByHandshake,
    /// Once [`Admission::settle`] is called.
    BySignature,
}

/// Takes connections as long as it is polled. All `sockets` share one bound.
pub fn accept(
    sockets: Vec<TcpListener>,
    name: &'static str,
    connections_max: usize,
    settles: Settles,
    tls: PortTls,
    detector: Option<Doorway>,
) -> BoxStream<'static, io::Result<Opened>> {
    let entrance = Entrance {
        sockets: sockets.into_iter().map(TcpListenerStream::new).collect(),
        limiter: Arc::new(ConnectionLimiter::new(name, connections_max, settles)),
        tls,
        detector,
        opening: JoinSet::new(),
    };
    futures_util::stream::unfold(entrance, async move |mut entrance| {
        let connection = entrance.next().await;
        Some((Ok(connection), entrance))
    })
    .boxed()
}

/// Where connections come in.
///
/// - `opening` waits for first bytes and TLS handshakes. These connections count towards the bound of the limiter.
struct Entrance {
    sockets: SelectAll<TcpListenerStream>,
    limiter: Arc<ConnectionLimiter>,
    tls: PortTls,
    detector: Option<Doorway>,
    opening: JoinSet<Option<Opened>>,
}

impl Entrance {
    /// The next connection for the server.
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
                    // One that is gone already fails at its first read.
                    let _ = stream.set_nodelay(true);
                    if self.limiter.settles == Settles::ByHandshake {
                        // HTTP/1 has no pings. A watch of a client whose machine is gone must end too.
                        let probes = TcpKeepalive::new()
                            .with_time(limits::CLIENT_KEEPALIVE_INTERVAL)
                            .with_interval(limits::CLIENT_KEEPALIVE_TIMEOUT);
                        let _ = SockRef::from(&stream).set_tcp_keepalive(&probes);
                    }
                    let Some(place) = self.limiter.enter(()) else {
                        continue;
                    };
                    if self.tls.credentials.is_none() && self.detector.is_none() {
                        return place.with(Either::Left(stream));
                    }
                    let (tls, detector) = (self.tls.clone(), self.detector.clone());
                    let opened = opening::open(place, stream, tls, detector);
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
    settles: Settles,
    /// How long a connection may stay unverified.
    patience: Duration,
    inside: Mutex<Inside>,
}

/// - `open` counts every connection that is not closed, `leaving` those of them that were told to go.
/// - `unverified` are ordered by their arrival, and none of them is leaving.
#[derive(Default)]
struct Inside {
    open: usize,
    leaving: usize,
    arrivals: u64,
    unverified: BTreeMap<u64, oneshot::Sender<()>>,
}

impl ConnectionLimiter {
    fn new(name: &'static str, connections_max: usize, settles: Settles) -> Self {
        Self {
            name,
            connections_max,
            settles,
            patience: limits::CONNECTION_SETTLES_MAX,
            inside: Mutex::default(),
        }
    }

    /// Lets a connection in, if there is room or can be made. One that is not let in is closed.
    fn enter<S>(self: &Arc<Self>, socket: S) -> Option<Connection<S>> {
        let mut inside = self.inside.lock();
        let mut evicted = None;
        if inside.open - inside.leaving >= self.connections_max {
            if inside.leaving < limits::EVICTIONS_MAX {
                evicted = inside.unverified.pop_first();
            }
            if evicted.is_none() {
                drop(inside);
                tracing::warn!(
                    server = self.name,
                    connections_max = self.connections_max,
                    "too many connections: a new one was closed"
                );
                return None;
            }
            inside.leaving += 1;
        }
        inside.open += 1;
        inside.arrivals += 1;
        let number = inside.arrivals;
        let (evict, told_to_go) = oneshot::channel();
        inside.unverified.insert(number, evict);
        drop(inside);
        if let Some((_, evict)) = evicted {
            // One that has closed in this moment makes room as well.
            let _ = evict.send(());
            tracing::warn!(
                server = self.name,
                connections_max = self.connections_max,
                "too many connections: the oldest that has not shown who it is was closed"
            );
        }
        let admission = Admission(Arc::new(Place {
            limiter: self.clone(),
            number,
            settled: AtomicBool::new(false),
            certificate: OnceLock::new(),
        }));
        Some(Connection {
            socket,
            unverified: Some(Unverified {
                handshake: Handshake::default(),
                told_to_go,
                patience: Box::pin(tokio::time::sleep(self.patience)),
            }),
            admission: admission.clone(),
            held: Held(admission),
        })
    }
}

/// - `settled` is changed under the lock of the limiter, together with removing the number from `unverified`.
struct Place {
    limiter: Arc<ConnectionLimiter>,
    number: u64,
    settled: AtomicBool,
    certificate: OnceLock<Certificate>,
}

/// The place of a connection, beside every request that comes through it.
#[derive(Clone)]
pub struct Admission(Arc<Place>);

impl Admission {
    /// The connection is one that belongs here. It keeps its place.
    pub fn settle(&self) {
        if !self.is_settled() {
            let mut inside = self.0.limiter.inside.lock();
            // One that was told to go meanwhile goes.
            if inside.unverified.remove(&self.0.number).is_some() {
                self.0.settled.store(true, Ordering::Relaxed);
            }
        }
    }

    /// The certificate that the other side has shown. On a port that requires one, every connection has it.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.0.certificate.get()
    }

    fn is_settled(&self) -> bool {
        self.0.settled.load(Ordering::Relaxed)
    }

    /// The connection is closed.
    fn leave(&self) {
        let inside = &mut *self.0.limiter.inside.lock();
        inside.open -= 1;
        let was_told_to_go =
            inside.unverified.remove(&self.0.number).is_none() && !self.is_settled();
        if was_told_to_go {
            inside.leaving -= 1;
        }
    }
}

/// The state of a connection that is not verified yet.
struct Unverified {
    handshake: Handshake,
    told_to_go: oneshot::Receiver<()>,
    patience: Pin<Box<Sleep>>,
}

/// A connection that was let in.
pub struct Connection<S> {
    socket: S,
    /// There until the connection is settled.
    unverified: Option<Unverified>,
    admission: Admission,
    held: Held,
}

impl Opened {
    /// The address of the other side.
    pub fn address(&self) -> io::Result<SocketAddr> {
        match &self.socket {
            Either::Left(plain) => plain.peer_addr(),
            Either::Right(secure) => secure.get_ref().0.peer_addr(),
        }
    }

    /// The certificate that the other side has shown.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.admission.certificate()
    }
}

impl Connection<()> {
    /// Gives this place to a socket.
    fn with<S>(self, socket: S) -> Connection<S> {
        Connection {
            socket,
            unverified: self.unverified,
            admission: self.admission,
            held: self.held,
        }
    }
}

/// Frees the place of a connection when it is dropped.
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
        // A sender that is gone means that the connection is settled.
        if let Poll::Ready(Ok(())) = Pin::new(&mut unverified.told_to_go).poll(cx) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if unverified.patience.as_mut().poll(cx).is_ready() {
            tracing::debug!(
                server = this.admission.0.limiter.name,
                "a connection did not finish its handshake in time"
            );
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.socket).poll_read(cx, buf);
        if this.admission.0.limiter.settles == Settles::ByHandshake
            && unverified.handshake.is_done_after(&buf.filled()[before..])
        {
            this.admission.settle();
            this.unverified = None;
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(cx)
    }
}

impl<S> Connected for Connection<S> {
    type ConnectInfo = Admission;

    fn connect_info(&self) -> Admission {
        self.admission.clone()
    }
}

#[cfg(test)]
mod tests;
