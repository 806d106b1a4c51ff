//! The connections to one peer, and their settings.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use holdfast_consensus::raft::{NodeId, TransportError, transport::Progress};
use holdfast_proto::peer::{self, peer_client::PeerClient};
use holdfast_tls::Dialer;
use tonic::transport::{Endpoint, Error};

use crate::{
    backoff::Unreached,
    bulk,
    carried::{Client, Forwards, Heartbeats},
    compression::Compressible,
    limits,
    link::{Carried, Link},
    signature::{Calls, Sender, Signature},
    traffic::{Counted, Traffic},
};

/// The member id and URL of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer's member id.
    pub id: NodeId,
    /// The URL of the peer port.
    pub url: String,
}

/// The connections to one peer. There are several, so that large messages never delay urgent ones.
pub(super) struct PeerConnection {
    pub(super) client: Client,
    pub(super) appends: Client,
    pub(super) unreached: Arc<Unreached>,
    pub(super) snapshots: Client,
    pub(super) heartbeats: Link<Heartbeats>,
    forwards: Link<Forwards>,
    /// Has its own connection, so that reads, keep-alives and heartbeats do not wait for the bandwidth of large writes.
    large_forwards: Link<Forwards>,
    pub(super) calls: Calls,
    pub(super) narrow_calls: Calls,
    pub(super) watches: Calls,
    pub(super) traffic: Traffic,
    pub(super) append_progress: Arc<Progress>,
    snapshot_progress: Arc<Progress>,
    /// The peer is in another zone, and can decompress.
    compresses: Arc<AtomicBool>,
}

impl PeerConnection {
    pub(super) fn new(
        sender: Sender,
        peer: &PeerAddress,
        dialer: &Dialer,
        connect_timeout: Duration,
        open_timeout: impl Fn() -> Duration + Clone + Send + 'static,
        forward_queue_max: usize,
    ) -> Result<Self, Error> {
        // TLS needs a second round trip.
        let round_trips = if dialer.is_secure() { 2 } else { 1 };
        let endpoint = Endpoint::from_shared(peer.url.clone())?
            .connect_timeout(round_trips * connect_timeout)
            .tcp_nodelay(true)
            .tcp_keepalive(Some(limits::PEER_KEEPALIVE_INTERVAL))
            .http2_keep_alive_interval(limits::PEER_KEEPALIVE_INTERVAL)
            .keep_alive_timeout(limits::PEER_KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(limits::PEER_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(limits::PEER_CONNECTION_WINDOW_BYTES);
        let traffic = Traffic::default();
        let connect = |channel| {
            let message_max = limits::PEER_MESSAGE_BYTES_MAX as usize;
            let calls = Calls::new(channel, Signature::new(sender, peer.id));
            PeerClient::new(Counted::client(calls, traffic.clone()))
                .max_decoding_message_size(message_max)
                .max_encoding_message_size(message_max)
        };
        let client = connect(dialer.channel(&endpoint));
        let [append_progress, snapshot_progress] = <[Arc<Progress>; 2]>::default();
        let narrow = (endpoint.clone()).initial_stream_window_size(limits::NARROW_WINDOW_BYTES);
        let batch_bytes_max = limits::FORWARD_BATCH_BYTES_MAX as usize;
        let forwards = |client: Client| {
            let carried = Forwards(client.max_decoding_message_size(usize::MAX));
            Link::new(
                peer.id,
                carried,
                forward_queue_max,
                batch_bytes_max,
                open_timeout.clone(),
            )
        };
        Ok(Self {
            heartbeats: Link::new(
                peer.id,
                Heartbeats(client.clone()),
                limits::HEARTBEAT_QUEUE_MAX,
                batch_bytes_max,
                open_timeout.clone(),
            ),
            forwards: forwards(client.clone()),
            large_forwards: forwards(connect(dialer.channel(&endpoint))),
            client,
            appends: connect(bulk::channel(dialer, &endpoint, append_progress.clone())),
            unreached: Arc::default(),
            snapshots: connect(bulk::channel(dialer, &endpoint, snapshot_progress.clone())),
            calls: Calls::new(dialer.channel(&endpoint), Signature::new(sender, peer.id)),
            narrow_calls: Calls::new(dialer.channel(&narrow), Signature::new(sender, peer.id)),
            watches: for_watches(endpoint, dialer, Signature::new(sender, peer.id)),
            traffic,
            append_progress,
            snapshot_progress,
            compresses: Arc::default(),
        })
    }

    /// Queues a request for another replica of its group. The future waits for the reply.
    pub(super) fn forward(
        &self,
        request: peer::Forward,
    ) -> impl Future<Output = Result<peer::ForwardReply, TransportError>> + Send + use<> {
        let request = self.compressor()(request);
        let is_write = !matches!(request.request, Some(peer::forward::Request::Leases(_)));
        if is_write && Forwards::bytes(&request) >= limits::LARGE_FORWARD_BYTES_MIN {
            self.large_forwards.send(request)
        } else {
            self.forwards.send(request)
        }
    }

    /// Records the peer's periodic report of the bytes that it has received, and decides whether to compress for it. An
    /// older version sends no such report.
    pub(super) fn polled(&self, arrived: Option<peer::Arrived>, is_in_other_zone: bool) {
        let compresses = is_in_other_zone && arrived.is_some();
        self.compresses.store(compresses, Ordering::Relaxed);
        let arrived = arrived.unwrap_or_default();
        self.append_progress.report(arrived.append_bytes);
        self.snapshot_progress.report(arrived.snapshot_bytes);
    }

    /// Returns a function that compresses a message if this peer should get it compressed.
    pub(super) fn compressor<M: Compressible>(&self) -> impl Fn(M) -> M + use<M> {
        let compresses = self.compresses.clone();
        move |message| {
            if compresses.load(Ordering::Relaxed) {
                message.compressed()
            } else {
                message
            }
        }
    }
}

/// A connection for relayed watch streams. Their clients may stop reading, so each stream gets a small window.
fn for_watches(endpoint: Endpoint, dialer: &Dialer, signature: Signature) -> Calls {
    let endpoint = endpoint
        .initial_stream_window_size(limits::WATCH_RELAY_WINDOW_BYTES)
        .initial_connection_window_size(limits::WATCH_RELAY_CONNECTION_WINDOW_BYTES);
    Calls::new(dialer.channel(&endpoint), signature)
}
