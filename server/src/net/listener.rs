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
//! The peer port serves two protocols, and the first byte of a connection selects one. A failure detector's connection
//! is handed to the detector's [`Doorway`] and no longer counts towards the bound.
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
    os::fd::AsFd,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{FuturesUnordered, SelectAll},
};
use holdfast_detector::Doorway;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::oneshot,
    time::Sleep,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::server::Connected;

use self::handshake::Handshake;
use crate::limits;

mod handshake;

/// Pause after `accept` has failed for want of something: it would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// When a connection counts as verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settles {
    /// Once it has finished the handshake of HTTP/2, or the head of a request of HTTP/1.
    ByHandshake,
    /// Once [`Admission::settle`] is called.
    BySignature,
}

/// Takes connections as long as it is polled. All `sockets` share one bound.
pub(crate) fn accept(
    sockets: Vec<TcpListener>,
    name: &'static str,
    connections_max: usize,
    settles: Settles,
    detector: Option<Doorway>,
) -> impl Stream<Item = io::Result<Connection<TcpStream>>> + Send {
    let entrance = Entrance {
        sockets: sockets.into_iter().map(TcpListenerStream::new).collect(),
        limiter: Arc::new(ConnectionLimiter::new(name, connections_max, settles)),
        detector,
        silent: FuturesUnordered::new(),
    };
    futures_util::stream::unfold(entrance, async move |mut entrance| {
        let connection = entrance.next().await;
        Some((Ok(connection), entrance))
    })
}

/// Where connections come in.
///
/// - `silent` are those that have not said their first byte, where that decides. They have their places
///   already, so the bound of the limiter is theirs.
struct Entrance {
    sockets: SelectAll<TcpListenerStream>,
    limiter: Arc<ConnectionLimiter>,
    detector: Option<Doorway>,
    silent: FuturesUnordered<BoxFuture<'static, Option<Connection<TcpStream>>>>,
}

impl Entrance {
    /// The next connection for the server.
    async fn next(&mut self) -> Connection<TcpStream> {
        loop {
            let accepted = tokio::select! {
                Some(sorted) = self.silent.next() => match sorted {
                    Some(connection) => return connection,
                    None => continue,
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
                    match (self.limiter.enter(stream), &self.detector) {
                        (Some(connection), None) => return connection,
                        (Some(connection), Some(detector)) => {
                            self.silent
                                .push(Box::pin(sort(connection, detector.clone())));
                        }
                        (None, _) => {}
                    }
                }
                Err(error) => {
                    tracing::warn!(server = self.limiter.name, %error, "a connection was not accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Waits for the first byte of a connection, and hands it to the failure detector if it is for that.
async fn sort(
    mut connection: Connection<TcpStream>,
    detector: Doorway,
) -> Option<Connection<TcpStream>> {
    let mut first = [0];
    let socket = &connection.socket;
    let unverified = connection.unverified.as_mut()?;
    let peeked = tokio::select! {
        Ok(()) = &mut unverified.told_to_go => return None,
        () = &mut unverified.patience => return None,
        peeked = socket.peek(&mut first) => peeked,
    };
    if !matches!(peeked, Ok(1)) || first[0] != holdfast_detector::FIRST_BYTE {
        return Some(connection);
    }
    match socket.as_fd().try_clone_to_owned() {
        Ok(socket) => detector.enter(socket.into()),
        Err(error) => tracing::warn!(%error, "a connection of a detector was not taken"),
    }
    None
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
        Some(Connection {
            socket,
            unverified: Some(Unverified {
                handshake: Handshake::default(),
                told_to_go,
                patience: Box::pin(tokio::time::sleep(self.patience)),
            }),
            admission: Admission(Arc::new(Place {
                limiter: self.clone(),
                number,
                settled: AtomicBool::new(false),
            })),
        })
    }
}

/// - `settled` is changed under the lock of the limiter, together with removing the number from `unverified`.
struct Place {
    limiter: Arc<ConnectionLimiter>,
    number: u64,
    settled: AtomicBool,
}

/// The place of a connection, beside every request that comes through it.
#[derive(Clone)]
pub(crate) struct Admission(Arc<Place>);

impl Admission {
    /// The connection is one that belongs here. It keeps its place.
    pub(crate) fn settle(&self) {
        if !self.is_settled() {
            let mut inside = self.0.limiter.inside.lock();
            // One that was told to go meanwhile goes.
            if inside.unverified.remove(&self.0.number).is_some() {
                self.0.settled.store(true, Ordering::Relaxed);
            }
        }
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
pub(crate) struct Connection<S> {
    socket: S,
    /// There until the connection is settled.
    unverified: Option<Unverified>,
    admission: Admission,
}

impl<S> Drop for Connection<S> {
    fn drop(&mut self) {
        self.admission.leave();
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
