//! Sends large ranges with bounded memory: `RangeStream`, and a `Range` whose response is large.
//!
//! ```text
//!   RangeStream   chunk ─▶ chunk ─▶ … ─▶ last chunk, with header, `more` and `count`
//!   Range         first walk: the length ─▶ prefix and header ─▶ second walk: chunks ─▶ `more` and `count`
//! ```
//!
//! gRPC sends the length of a message before the message, so a large `Range` scans its keys twice. Its chunks are
//! encoded as separate messages; protobuf reads their concatenation as one.
//!
//! - All chunks are read at one revision.
//! - A chunk is read only when the connection can accept it. A slow client holds no thread and no view of the store.
//! - The revision is pinned for [`limits::LISTING_PIN_MAX`]. After that, or after a snapshot has replaced the state, a
//!   compaction past the revision ends the response with etcd's error. Within a message, clients report `Internal`.
//! - Any order but ascending keys needs the whole range at once. `large_reads.rs` bounds that memory.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::{BufMut, Bytes};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use holdfast_api_requests::{
    large_reads::{self, Chunks, LargeReads, Owner, Reading, Size, WalkError, Walked},
    permission::effects::Line,
    read_shape::ReadShape,
    status::{self, Reply},
};
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::Pin,
};
use holdfast_host::cpu_time;
use holdfast_mvcc::{Listing, ReadError, Revisions, validate};
use holdfast_proto::{
    etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader},
    mvccpb::KeyValue,
};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tokio::sync::oneshot;
use tonic::{Request, Status, body::Body, codegen::BoxStream};

use super::{KvService, answered};
use crate::limits;

/// Keeps the revision of a read safe from garbage collection, so that later chunks can be read at it.
pub(super) struct Pinned {
    pub(super) group: Weak<Group>,
    pub(super) owner: Owner,
    pub(super) pin: Pin,
    /// The number of Raft snapshots that the replica had installed before the read began.
    pub(super) snapshots_installed: u64,
    /// How long the call has been delayed so far, to keep its keyspace within its share of CPU time for reads.
    pub(super) waited: Duration,
}

/// Reads the remaining chunks of a large range response.
struct Cursor {
    listing: Listing,
    reads: Arc<LargeReads>,
    owner: Owner,
    unsent: Chunks,
    group: Weak<Group>,
    /// Protects the revision from garbage collection. A separate task owns it, so it expires even if the client stalls.
    pin: Weak<Pin>,
    /// Dropping this sender ends the task that pins the revision, which allows garbage collection again.
    _unpin: oneshot::Sender<()>,
    snapshots_installed: u64,
    waited: Duration,
}

impl Cursor {
    fn new(
        listing: Listing,
        reads: Arc<LargeReads>,
        pinned: Option<Box<Pinned>>,
    ) -> Result<Self, Status> {
        let pinned = *pinned.ok_or_else(|| Status::internal("holdfast: the read is not pinned"))?;
        let pin = Arc::new(pinned.pin);
        let (unpin, ended) = oneshot::channel();
        let cursor = Self {
            listing,
            reads,
            owner: pinned.owner,
            unsent: Chunks::default(),
            group: pinned.group,
            pin: Arc::downgrade(&pin),
            _unpin: unpin,
            snapshots_installed: pinned.snapshots_installed,
            waited: pinned.waited,
        };
        holdfast_host::task::spawn(async move {
            let _ = tokio::time::timeout(limits::LISTING_PIN_MAX, ended).await;
            drop(pin);
        });
        Ok(cursor)
    }

    /// Yields each chunk of key-value pairs, with the position from which the scan continues.
    fn chunks(self) -> impl Stream<Item = Result<(Vec<KeyValue>, Listing), Status>> + Send {
        stream::try_unfold(self, async |mut cursor| {
            if cursor.listing.is_done() {
                return Ok(None);
            }
            let kvs = cursor.read().await?;
            Ok(Some(((kvs, cursor.listing.clone()), cursor)))
        })
    }

    async fn read(&mut self) -> Result<Vec<KeyValue>, Status> {
        let stopped = || status::group(&GroupError::Stopped("it ended during a read".into()));
        let group = self.group.upgrade().ok_or_else(stopped)?;
        let (pin, installed) = (self.pin.clone(), self.snapshots_installed);
        let (start, payer) = (self.listing.clone(), group.clone());
        let read = move |reading: &Reading| {
            let (mut listing, pin) = (start.clone(), pin.upgrade());
            let (published, view, _pin) = group.read_pinned();
            let is_pinned =
                pin.is_some() && group.raft().shared().snapshots_installed() == installed;
            let (requested, compact) = (listing.revision(), published.revisions.compact);
            let chunk = if is_pinned || compact <= requested {
                listing.next_chunk(&reading.of(&view), limits::LISTING_CHUNK_BYTES)
            } else {
                Err(ReadError::Compacted { requested, compact })
            };
            drop(pin);
            chunk.map(|kvs| (kvs, listing))
        };
        let timed = Arc::new(move |reading: &Reading| cpu_time::measure(|| read(reading)));
        let held = self.reads.nothing(self.owner.clone());
        let ((chunk, walk), held) = self.reads.run_on_thread(held, Size::Large, timed).await?;
        payer
            .quota()
            .pay_for_read(walk, held.bytes(), &mut self.waited)
            .await;
        let (kvs, listing) = chunk.map_err(|error| large_reads::refused(&error))?;
        self.unsent.hold(held);
        self.listing = listing;
        Ok(kvs)
    }
}

fn only_keys(kvs: Vec<KeyValue>) -> RangeResponse {
    RangeResponse {
        kvs,
        ..Default::default()
    }
}

/// Builds the last chunk of a response, with the header, `more` and `count`. `listing` must be finished.
fn closing(header: ResponseHeader, kvs: Vec<KeyValue>, listing: &Listing) -> RangeResponse {
    RangeResponse {
        header: Some(header),
        kvs,
        more: listing.more(),
        count: listing.count(),
    }
}

/// The result of the first scan of a `Range`, which measures the size of the response.
enum Measured {
    Whole(Vec<KeyValue>),
    /// The response is too large to keep in memory. `bytes` is the encoded size of its key-value pairs.
    Large {
        start: Listing,
        bytes: usize,
    },
}

/// Scans a whole range to measure the response size. Keeps the key-value pairs only if the response is small.
fn measure(
    state: &Walked<'_>,
    revisions: Revisions,
    request: &RangeRequest,
    whole_bytes_max: usize,
) -> Result<(Measured, Listing, i64), ReadError<WalkError>> {
    let start = Listing::new(revisions, request)?;
    let mut listing = start.clone();
    let kvs = listing.next_chunk(state, whole_bytes_max)?;
    if listing.is_done() {
        return Ok((Measured::Whole(kvs), listing, revisions.current));
    }
    let mut bytes = only_keys(kvs).encoded_len();
    state.reading.release_all();
    listing.for_each(state, |kv| {
        // The protobuf field tag takes one byte.
        let length = kv.encoded_len();
        bytes += 1 + prost::length_delimiter_len(length) + length;
    })?;
    let start = start.without_count();
    Ok((Measured::Large { start, bytes }, listing, revisions.current))
}

/// Builds the gRPC body of one large `RangeResponse`: the fields of `summary`, and the key-value pairs from `cursor`,
/// whose encoded size is `key_bytes`.
fn body(summary: &RangeResponse, cursor: Cursor, key_bytes: usize) -> Result<Body, Status> {
    let length = u32::try_from(summary.encoded_len() + key_bytes)
        .map_err(|_| Status::resource_exhausted("holdfast: the answer is larger than 4 GiB"))?;
    let header = RangeResponse {
        header: summary.header,
        ..Default::default()
    };
    let totals = RangeResponse {
        header: None,
        ..summary.clone()
    };
    // The first byte is gRPC's compression flag. This message is uncompressed, even if the stream allows compression.
    let mut first = vec![0];
    first.put_u32(length);
    first.extend(header.encode_to_vec());
    let keys = cursor.chunks();
    let pieces = stream::iter([Ok(first)])
        .chain(keys.map_ok(|(kvs, _)| only_keys(kvs).encode_to_vec()))
        .chain(stream::iter([Ok(totals.encode_to_vec())]))
        .try_filter(|piece| std::future::ready(!piece.is_empty()))
        .boxed();
    let frames = stream::unfold(Some(pieces), async |pieces| {
        let mut pieces = pieces?;
        let status = match pieces.next().await {
            Some(Ok(piece)) => return Some((Ok(Frame::data(Bytes::from(piece))), Some(pieces))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        Some((status::trailers(&status), None))
    });
    Ok(Body::new(StreamBody::new(frames.fuse())))
}

/// Cuts a complete response into chunks.
fn split(mut whole: RangeResponse) -> impl Iterator<Item = RangeResponse> + Send {
    let mut kvs = std::mem::take(&mut whole.kvs).into_iter();
    let mut summary = Some(whole);
    std::iter::from_fn(move || {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while bytes < limits::LISTING_CHUNK_BYTES
            && let Some(kv) = kvs.next()
        {
            bytes += kv.encoded_len();
            chunk.push(kv);
        }
        if kvs.len() > 0 {
            return Some(only_keys(chunk));
        }
        Some(RangeResponse {
            kvs: chunk,
            ..summary.take()?
        })
    })
}

fn in_stream(chunk: RangeResponse) -> RangeStreamResponse {
    RangeStreamResponse {
        range_response: Some(chunk),
    }
}

impl KvService {
    /// Answers `Range` for the tonic server. The returned message of a large response has no keys:
    /// [`large_reads::paced`] streams them.
    pub(super) async fn serve_range(&self, request: Request<RangeRequest>) -> Reply<RangeResponse> {
        if !Listing::is_possible(request.get_ref()) {
            return self.answer_range(request).await;
        }
        validate::range(request.get_ref()).map_err(status::invalid)?;
        let shape = ReadShape::of_range(request.get_ref());
        let (line, asked) = (Line::of(&request), request.get_ref().revision);
        let whole_bytes_max = self.reads.whole_range_bytes_max();
        let first = self.read(request, shape, move |state, revisions, request| {
            measure(state, revisions, request, whole_bytes_max)
        });
        let ((measured, end, revision), term, mut beside) = first.await?;
        let header = self.replicas.header(revision, term);
        line.read(asked, Some(header));
        match measured {
            Measured::Whole(kvs) => Ok(answered(closing(header, kvs, &end), beside)),
            Measured::Large { start, bytes } => {
                let cursor = Cursor::new(start, self.reads.clone(), beside.pinned.take())?;
                let summary = closing(header, Vec::new(), &end);
                let unsent = cursor.unsent.clone();
                let body = body(&summary, cursor, bytes)?;
                let mut response = answered(summary, beside);
                response.extensions_mut().insert(unsent);
                large_reads::send_instead(&mut response, body);
                Ok(response)
            }
        }
    }

    pub(super) async fn serve_range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Reply<BoxStream<RangeStreamResponse>> {
        if !Listing::is_possible(request.get_ref()) {
            let whole = self.answer_range(request).await?;
            return Ok(whole.map(|whole| stream::iter(split(whole).map(in_stream).map(Ok)).boxed()));
        }
        validate::range(request.get_ref()).map_err(status::invalid)?;
        let shape = ReadShape::of_range(request.get_ref());
        let (line, asked) = (Line::of(&request), request.get_ref().revision);
        let first = self.read(request, shape, |state, revisions, request| {
            let mut listing = Listing::new(revisions, request)?;
            let kvs = listing.next_chunk(state, limits::LISTING_CHUNK_BYTES)?;
            Ok((kvs, listing, revisions.current))
        });
        let ((kvs, listing, revision), term, mut beside) = first.await?;
        let header = self.replicas.header(revision, term);
        line.read(asked, Some(header));
        let cursor = Cursor::new(listing.clone(), self.reads.clone(), beside.pinned.take())?;
        let unsent = cursor.unsent.clone();
        if let Some(held) = beside.held.take() {
            unsent.hold(held);
        }
        let chunks = stream::iter([Ok((kvs, listing))]).chain(cursor.chunks());
        let chunks = chunks.map_ok(move |(kvs, listing)| {
            in_stream(if listing.is_done() {
                closing(header, kvs, &listing)
            } else {
                only_keys(kvs)
            })
        });
        let mut response = answered(chunks.fuse().boxed(), beside);
        response.extensions_mut().insert(unsent);
        Ok(response)
    }
}
