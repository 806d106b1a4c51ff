//! The KV service: validates a request, reads the local state or proposes a write, and responds.

pub mod fast_path;
mod large_writes;
mod listing;
#[cfg(feature = "planted-bugs")]
pub(crate) mod planted;
pub(crate) mod staleness;

use std::{sync::Arc, time::Duration};

use holdfast_access::UsesKeys;
use holdfast_api_requests::{
    caller::{Access, Caller, RetryId},
    deadline,
    forward::degraded,
    keyspace::{Replicas, admit_request},
    large_reads::{self, Held, LargeReads, Owner, Reading, Size, WalkError, Walked},
    metrics::Metrics,
    permission::effects::{Line, TxnLine},
    read_shape::ReadShape,
    status::{self, Reply},
};
use holdfast_config::Config;
use holdfast_consensus::group::{Group, Proposed};
use holdfast_host::cpu_time;
use holdfast_keyspace::Registry;
use holdfast_mvcc::{self as mvcc, ReadError, Revisions, validate};
use holdfast_planted::planted;
use holdfast_proto::{
    command::{Command, answer::Result as Outcome, command::Op},
    etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
        kv_server::Kv,
    },
};
use holdfast_transport::Forwarded;
use prost::Message;
use tokio::sync::watch;
use tonic::{Request, Response, Status, codegen::BoxStream};

use self::listing::Pinned;
use super::running::while_running;

/// Serves etcd's KV API.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct KvService {
    pub config: Arc<Config>,
    pub stopping: watch::Sender<bool>,
    pub registry: Arc<Registry>,
    pub reads: Arc<LargeReads>,
    pub metrics: Arc<Metrics>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
}

impl KvService {
    fn check_size(&self, request: &impl Message) -> Result<(), Status> {
        validate::size(request.encoded_len(), self.config.limits.request_bytes_max)
            .map_err(status::invalid)
    }

    /// Proposes a write. Returns its outcome, the term in which it was applied, and the memory reserved for a large answer.
    pub(crate) async fn write<T: UsesKeys + Sync>(
        &self,
        request: Request<T>,
        op: impl FnOnce(T) -> Op,
    ) -> Result<(Outcome, u64, Held), Status> {
        let group = self.replicas.group(&request).await?;
        self.access
            .permit_request(&request, &group, &self.reads)
            .await?;
        admit_request(&group)?;
        let deadline = deadline::of_step(request.metadata());
        if request.extensions().get::<Forwarded>().is_none() {
            if group.is_degraded() {
                return Err(degraded::refusal(&group, &request));
            }
            group.proposals().count_write();
        }
        let mut held = self.reads.nothing(owner(&group, &request));
        let has_retry_id;
        // The inner scope keeps a second copy of the command out of the future of every write.
        let proposal = {
            let retry_id = self.access.own_retry_id(&request)?;
            has_retry_id = retry_id != RetryId::default();
            let (_, extensions, message) = request.into_parts();
            let op = op(message);
            let lease_guard = self
                .access
                .lease_guard(Caller::of(&extensions), &group, &op)?;
            let keys_max = large_writes::loaded_keys_max(&op);
            if !self
                .reads
                .allows(keys_max, self.config.limits.request_bytes_max)
            {
                held = Box::pin(large_writes::rehearse(&self.reads, held, &group, &op)).await?;
            }
            let command = Command {
                lease_guard,
                ..retry_id.command(op)
            };
            group.proposals().propose(command, keys_max > 0, deadline)
        };
        let Proposed { answer, long, term } = proposal
            .await
            .inspect_err(|_| self.metrics.proposals_failed.inc())
            .map_err(|e| status::write_failed(&e, has_retry_id))?;
        if let Some(long) = long {
            let (outcome, held) =
                Box::pin(large_writes::read_answer(&self.reads, held, long)).await?;
            return Ok((outcome, term, held));
        }
        match answer.result {
            Some(Outcome::Error(error)) => Err(status::answered(&error)),
            Some(outcome) => {
                large_writes::charge_whole(&mut held, &outcome, has_retry_id)?;
                Ok((outcome, term, held))
            }
            None => Err(Status::internal("holdfast: the command has no answer")),
        }
    }

    /// Reads the local state. A linearizable read first waits for a read index from the leader.
    async fn read<Q, A>(
        &self,
        request: Request<Q>,
        shape: ReadShape,
        read: impl Fn(&Walked<'_>, Revisions, &Q) -> Result<A, ReadError<WalkError>>
        + Send
        + Sync
        + 'static,
    ) -> Result<(A, u64, Beside), Status>
    where
        Q: UsesKeys + Send + Sync + 'static,
        A: Send + 'static,
    {
        let group = self.replicas.group(&request).await?;
        self.access
            .permit_request(&request, &group, &self.reads)
            .await?;
        admit_request(&group)?;
        let mut staleness = None;
        if shape.is_serializable() {
            staleness = staleness::settle(&group, request.metadata()).await?;
        } else {
            match group
                .linearizable(deadline::of_step(request.metadata()))
                .await
            {
                Ok(()) => {}
                Err(error) if degraded::has_ended_read(&group, &error) => {
                    return Err(degraded::refusal(&group, &request));
                }
                Err(error) => return Err(status::group(&error)),
            }
        }
        let mut beside = Beside {
            staleness,
            ..Beside::default()
        };
        let mut held = self.reads.nothing(owner(&group, &request));
        let request = request.into_inner();
        let term = group.applied_term();
        planted!(SerializableGoesBack => if shape.is_serializable() {
            let (revisions, view) = self::planted::kept_by_this_thread(&group);
            let stale = |reading: &Reading| read(&reading.of(&view), revisions, &request);
            let answer;
            (answer, held) = LargeReads::run_here(held, stale).await?;
            if let Some(answer) = answer {
                return Ok((answer.map_err(|e| large_reads::refused(&e))?, term, beside));
            }
        });
        let mut size = Size::Unknown;
        if shape.is_small() {
            let work = |reading: &Reading| read_small(&group, reading, &request, &read);
            let answer;
            (answer, held) = LargeReads::run_here(held, work).await?;
            if let Some(answer) = answer {
                group
                    .quota()
                    .pay_for_read(Duration::ZERO, held.bytes(), &mut Duration::default())
                    .await;
                beside.held = Some(held);
                return Ok((answer.map_err(|e| large_reads::refused(&e))?, term, beside));
            }
            size = Size::FewKeys;
        }
        let payer = group.clone();
        let work = Arc::new(move |reading: &Reading| {
            let snapshots_installed = group.raft().shared().snapshots_installed();
            let (published, view, pin) = group.read_pinned();
            let (answer, walk) =
                cpu_time::measure(|| read(&reading.of(&view), published.revisions, &request));
            let pinned = Pinned {
                group: Arc::downgrade(&group),
                owner: reading.owner(),
                pin,
                snapshots_installed,
                waited: Duration::ZERO,
            };
            (answer, walk, pinned)
        });
        let done = self.reads.run_on_thread(held, size, work);
        // Boxed, so that the future of a small read stays small.
        let ((answer, walk, mut pinned), held) = Box::pin(done).await?;
        payer
            .quota()
            .pay_for_read(walk, held.bytes(), &mut pinned.waited)
            .await;
        beside.held = Some(held);
        beside.pinned = Some(Box::new(pinned));
        Ok((answer.map_err(|e| large_reads::refused(&e))?, term, beside))
    }
}

fn owner<T>(group: &Group, request: &Request<T>) -> Owner {
    (group.id(), Caller::of(request.extensions()).owner())
}

/// The memory reservation, pinned revision and staleness that accompany a response.
#[derive(Default)]
struct Beside {
    /// The memory reservation of a large response, kept until the response is sent.
    held: Option<Held>,
    /// Keeps the revision readable, so that a large read can continue in chunks.
    pinned: Option<Box<Pinned>>,
    /// An upper bound on the age of a serializable response, if one is known.
    staleness: Option<Duration>,
}

impl Beside {
    fn holding(held: Held) -> Self {
        Self {
            held: Some(held),
            ..Self::default()
        }
    }
}

/// Reads at the current revision without pinning it. If a compaction happened meanwhile, versions may have been
/// removed, so the read is repeated with a pin.
fn read_small<Q, A>(
    group: &Group,
    reading: &Reading,
    request: &Q,
    read: &impl Fn(&Walked<'_>, Revisions, &Q) -> Result<A, ReadError<WalkError>>,
) -> Result<A, ReadError<WalkError>> {
    let (published, view) = group.read();
    let mut answer = read(&reading.of(&view), published.revisions, request);
    if group.read().0.revisions.compact != published.revisions.compact {
        drop(answer);
        reading.release_all();
        let (published, view, _pin) = group.read_pinned();
        answer = read(&reading.of(&view), published.revisions, request);
    }
    answer
}

/// The KV methods as unboxed futures, which the fast path calls directly.
impl KvService {
    pub(crate) async fn answer_range(
        &self,
        request: Request<RangeRequest>,
    ) -> Reply<RangeResponse> {
        validate::range(request.get_ref()).map_err(status::invalid)?;
        let shape = ReadShape::of_range(request.get_ref());
        let (line, asked) = (Line::of(&request), request.get_ref().revision);
        let (mut answer, term, beside) = self
            .read(request, shape, |state, revisions, request| {
                planted!(PastReadSeesNextRevision => if (1..revisions.current).contains(&request.revision) {
                    let next = RangeRequest { revision: request.revision + 1, ..request.clone() };
                    return mvcc::range(state, revisions, &next);
                });
                mvcc::range(state, revisions, request)
            })
            .await?;
        line.read(asked, answer.header);
        self.replicas.complete(&mut answer.header, term);
        Ok(answered(answer, beside))
    }

    pub(crate) async fn answer_put(&self, request: Request<PutRequest>) -> Reply<PutResponse> {
        validate::put(request.get_ref()).map_err(status::invalid)?;
        self.check_size(request.get_ref())?;
        let line = Line::of(&request);
        match self.write(request, Op::Put).await? {
            (Outcome::Put(mut answer), term, held) => {
                line.wrote(answer.header);
                self.replicas.complete(&mut answer.header, term);
                Ok(answered(answer, Beside::holding(held)))
            }
            (other, ..) => Err(mismatch(&other)),
        }
    }

    pub(crate) async fn answer_delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Reply<DeleteRangeResponse> {
        validate::delete_range(request.get_ref()).map_err(status::invalid)?;
        self.check_size(request.get_ref())?;
        let line = Line::of(&request);
        match self.write(request, Op::DeleteRange).await? {
            (Outcome::DeleteRange(mut answer), term, held) => {
                line.wrote(answer.header);
                line.deleted(answer.deleted);
                self.replicas.complete(&mut answer.header, term);
                Ok(answered(answer, Beside::holding(held)))
            }
            (other, ..) => Err(mismatch(&other)),
        }
    }

    pub(crate) async fn answer_txn(&self, request: Request<TxnRequest>) -> Reply<TxnResponse> {
        validate::txn(request.get_ref(), self.config.limits.txn_ops_max)
            .map_err(status::invalid)?;
        let caller = Caller::of(request.extensions());
        let line = TxnLine::of(&self.access, caller, request.get_ref());
        let (mut answer, term, beside) = if mvcc::is_read_only(request.get_ref()) {
            let shape = ReadShape::of_txn(request.get_ref());
            self.read(request, shape, |state, revisions, request| {
                mvcc::read_txn(state, revisions, request)
            })
            .await?
        } else {
            self.check_size(request.get_ref())?;
            #[cfg(feature = "planted-bugs")]
            let request = {
                let group = self.replicas.group(&request).await?;
                request.map(|txn| self::planted::without_what_holds_here(&group, txn))
            };
            match self.write(request, Op::Txn).await? {
                (Outcome::Txn(answer), term, held) => (answer, term, Beside::holding(held)),
                (other, ..) => return Err(mismatch(&other)),
            }
        };
        line.ran(&answer);
        self.replicas.complete(&mut answer.header, term);
        Ok(answered(answer, beside))
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(&self, request: Request<RangeRequest>) -> Reply<RangeResponse> {
        self.serve_range(request).await
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<BoxStream<RangeStreamResponse>>, Status> {
        self.serve_range_stream(request).await
    }

    async fn put(&self, request: Request<PutRequest>) -> Reply<PutResponse> {
        self.answer_put(request).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Reply<DeleteRangeResponse> {
        self.answer_delete_range(request).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Reply<TxnResponse> {
        self.answer_txn(request).await
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Reply<CompactionResponse> {
        let CompactionRequest { revision, physical } = *request.get_ref();
        Caller::of(request.extensions()).is_about(format_args!("revision {revision}"));
        let group = self.replicas.group(&request).await?;
        match self.write(request, Op::Compact).await? {
            (Outcome::Compact(mut answer), term, _) => {
                if physical {
                    while_running(&self.stopping, &group, group.collected_to(revision)).await?;
                }
                self.replicas.complete(&mut answer.header, term);
                Ok(Response::new(answer))
            }
            (other, ..) => Err(mismatch(&other)),
        }
    }
}

fn answered<A>(answer: A, beside: Beside) -> Response<A> {
    let mut answer = Response::new(answer);
    staleness::tell(&mut answer, beside.staleness);
    if let Some(held) = beside.held {
        held.until_sent(&mut answer);
    }
    answer
}

/// Returns the error for a result whose type does not match the request. This happens when two requests share a retry
/// id.
pub(crate) fn mismatch(outcome: &Outcome) -> Status {
    let answered = match outcome {
        Outcome::Error(_) => "an error",
        Outcome::Put(_) => "a put",
        Outcome::DeleteRange(_) => "a delete",
        Outcome::Txn(_) => "a txn",
        Outcome::Compact(_) => "a compaction",
        _ => "another request",
    };
    Status::invalid_argument(format!(
        "holdfast: this retry id was used before, for {answered}; give each request a new sequence number"
    ))
}
