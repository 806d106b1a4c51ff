//! Runs large reads within shared bounds, and cancels a read when its caller is gone.
//!
//! ```text
//!   request ─▶ permit ─▶ blocking thread: scan and reserve ─▶ response ─▶ body in slices
//!      │         │                   ▲                          │           │
//!      │         └ limited number    │ checked at intervals     └── Held: its memory, until
//!      └ dropped: cancelled ─────────┘                              the connection has all of it
//! ```
//!
//! Guarantees:
//!
//! - A cancelled read ends within [`limits::WALK_RECORDS_MAX`] records.
//! - All responses together hold at most [`MemoryBudgets::read_answers`], except that one response may exceed it. So
//!   even the largest read completes, and two reads never wait for each other.
//! - A small response never waits for memory. Up to [`limits::READS_FOR_MEMORY_MAX`] reads that wait for memory release
//!   their permits.
//! - A small read does not wait for the permit of a large one. A request does not show how large its range is. So while
//!   no permit is free, a read first gets a bounded trial, which never blocks.
//! - The memory of large responses returns to the operating system when none is left.

mod memory;
mod walked;

use std::{
    cell::Cell,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use holdfast_config::MemoryBudgets;
use holdfast_consensus::group::GroupError;
use holdfast_mvcc as mvcc;
use holdfast_mvcc::ReadError;
use holdfast_store::state::{StateError, View};
use http::Response;
use http_body::Frame;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Status, body::Body};

use self::memory::Memory;
pub(crate) use self::walked::Walked;
use crate::limits;
use crate::status;

/// Why a scan of the state ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WalkError {
    /// The state could not be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The caller cancelled the request.
    #[error("the request was cancelled")]
    GivenUp,
    /// Other responses did not release enough memory in time.
    #[error("responses in flight use all the memory for reads")]
    NoMemory,
    /// The response would be larger than this many bytes, which no single one may.
    #[error("the response is too large")]
    TooLarge(usize),
    /// The read was tried as a small one, but needs too many records or too much memory.
    #[error("the read is not small")]
    NotSmall,
}

/// Converts the error of a read to a gRPC status.
pub(crate) fn refused(error: &ReadError<WalkError>) -> Status {
    match error {
        ReadError::State(mvcc::StateError::Read(WalkError::GivenUp)) => {
            Status::cancelled("etcdserver: request canceled")
        }
        ReadError::State(mvcc::StateError::Read(WalkError::NoMemory)) => {
            status::group(&GroupError::Overloaded)
        }
        ReadError::State(mvcc::StateError::Read(WalkError::TooLarge(bytes_max))) => {
            status::answer_too_large(*bytes_max)
        }
        ReadError::State(mvcc::StateError::Read(WalkError::State(StateError::Closed))) => {
            status::group(&GroupError::Stopped("its state is closed".into()))
        }
        error => status::unreadable(error),
    }
}

/// Runs a node's potentially large reads, and limits their concurrency and memory.
pub struct LargeReads {
    large: Lane,
    trials: Lane,
    memory: Arc<Memory>,
}

/// A limit on concurrent reads, with a bounded queue for the reads that wait.
struct Lane {
    /// One permit for each read that may run at a time.
    working: Arc<Semaphore>,
    /// One permit for each read that may wait in the queue.
    waiting: Semaphore,
}

impl Lane {
    fn new(working_max: usize) -> Self {
        Self {
            working: Arc::new(Semaphore::new(working_max)),
            waiting: Semaphore::new(limits::READS_FOR_A_PLACE_MAX),
        }
    }

    async fn enter(&self) -> Result<OwnedSemaphorePermit, Status> {
        let _queued = self
            .waiting
            .try_acquire()
            .map_err(|_| status::group(&GroupError::Overloaded))?;
        // Permits are granted in arrival order. A cancelled request leaves the queue.
        let place = self.working.clone().acquire_owned().await;
        place.map_err(|_| status::group(&GroupError::Stopped("reads have ended".into())))
    }
}

impl LargeReads {
    /// Creates the limits of a node's reads.
    pub fn new(budgets: &MemoryBudgets) -> Self {
        let memory = Memory::new(budgets.read_answers, budgets.largest_answer);
        Self::with(limits::READS_WORKING_MAX, memory)
    }

    #[cfg(test)]
    fn bounded(working_max: usize, bytes_max: usize) -> Self {
        Self::with(working_max, Memory::new(bytes_max, usize::MAX))
    }

    fn with(working_max: usize, memory: Memory) -> Self {
        Self {
            large: Lane::new(working_max),
            trials: Lane::new(limits::READ_TRIALS_MAX),
            memory: Arc::new(memory),
        }
    }

    /// Runs a large read on a blocking thread. Dropping the future cancels the read.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Reading) -> T + Send + 'static,
    ) -> Result<(T, Held), Status> {
        self.spawn(self.large.enter().await?, None, work).await
    }

    /// Like [`Self::run`], for a read that may be small. It may call `work` twice.
    pub(crate) async fn run_promptly<T: Send + 'static>(
        &self,
        work: impl Fn(&Reading) -> T + Send + Sync + 'static,
    ) -> Result<(T, Held), Status> {
        if let Ok(place) = self.large.working.clone().try_acquire_owned() {
            return self.spawn(place, None, work).await;
        }
        let work = Arc::new(work);
        let first = work.clone();
        let trial = move |reading: &Reading| {
            let answer = first(reading);
            (reading.trial_records.get() != Some(0)).then_some(answer)
        };
        let (place, records) = (self.trials.enter().await?, limits::READ_TRIAL_RECORDS_MAX);
        if let (Some(answer), held) = self.spawn(place, Some(records), trial).await? {
            return Ok((answer, held));
        }
        self.run(move |reading| work(reading)).await
    }

    async fn spawn<T: Send + 'static>(
        &self,
        place: OwnedSemaphorePermit,
        trial_records: Option<usize>,
        work: impl FnOnce(&Reading) -> T + Send + 'static,
    ) -> Result<(T, Held), Status> {
        let caller = Caller(Arc::default());
        let reading = Reading {
            place: Cell::new(Some(place)),
            given_up: Some(caller.0.clone()),
            trial_records: Cell::new(trial_records),
            walked: Cell::new(0),
            kept: Cell::new(0),
            held: Held {
                memory: Some(self.memory.clone()),
                bytes: Cell::new(0),
                beyond: Cell::new(false),
            },
        };
        let work = tokio::task::spawn_blocking(move || {
            let answer = work(&reading);
            (answer, reading.done())
        });
        let done = work.await;
        drop(caller);
        done.map_err(|e| Status::internal(format!("holdfast: the read failed: {e}")))
    }
}

/// A guard that cancels a large read when the waiting request is dropped.
struct Caller(Arc<AtomicBool>);

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The state of one running read: its permit, cancellation flag and memory reservation.
///
/// - The reservation covers only the part of the response beyond [`limits::READ_FREE_BYTES_MAX`].
pub(crate) struct Reading {
    /// The concurrency permit. It is held while the thread runs, even after a cancellation. A read that waits for
    /// memory releases it and continues without one; the memory limit bounds the number of such reads.
    place: Cell<Option<OwnedSemaphorePermit>>,
    given_up: Option<Arc<AtomicBool>>,
    /// For a read that is tried as a small one: the records that it may still scan, or 0 once it has proved too large.
    /// `None` for other reads.
    trial_records: Cell<Option<usize>>,
    /// Records scanned since the last check for cancellation.
    walked: Cell<usize>,
    /// Bytes of memory that the response uses so far.
    kept: Cell<usize>,
    held: Held,
}

impl Reading {
    /// Creates the state for a small read, which has no cancellation and no memory accounting. Such a read ends quickly
    /// and returns a few values, each bounded by the request size limit.
    pub(crate) fn small() -> Self {
        Reading {
            place: Cell::new(None),
            given_up: None,
            trial_records: Cell::new(None),
            walked: Cell::new(0),
            kept: Cell::new(0),
            held: Held {
                memory: None,
                bytes: Cell::new(0),
                beyond: Cell::new(false),
            },
        }
    }

    /// Like [`Self::small`], for a read that is usually small. It fails after [`limits::WALK_RECORDS_MAX`] records.
    pub(crate) fn small_or_none() -> Self {
        let reading = Self::small();
        reading.trial_records.set(Some(limits::WALK_RECORDS_MAX));
        reading
    }

    /// Wraps a view of the store, so that scans check for cancellation and reserve memory for this read.
    pub(crate) fn of<'a>(&'a self, view: &'a View) -> Walked<'a> {
        Walked {
            view,
            reading: self,
        }
    }

    fn is_given_up(&self) -> bool {
        let flag = self.given_up.as_ref();
        flag.is_some_and(|given_up| given_up.load(Ordering::Relaxed))
    }

    /// Counts one scanned record, and periodically checks for cancellation.
    fn walk(&self) -> Result<(), WalkError> {
        let walked = self.walked.get() + 1;
        if walked < limits::WALK_RECORDS_MAX {
            self.walked.set(walked);
            return Ok(());
        }
        self.walked.set(0);
        if self.is_given_up() {
            return Err(WalkError::GivenUp);
        }
        self.spend(walked)
    }

    /// Counts scanned records against the limit of a read that is tried as a small one. Fails at the limit.
    fn spend(&self, records: usize) -> Result<(), WalkError> {
        let left = self
            .trial_records
            .get()
            .map(|it| it.saturating_sub(records));
        self.trial_records.set(left);
        if left == Some(0) {
            return Err(WalkError::NotSmall);
        }
        Ok(())
    }

    fn is_small(&self) -> bool {
        self.held.memory.is_none()
    }

    /// Reserves memory for one more record of `bytes` in the response. May block.
    fn keep(&self, bytes: usize) -> Result<(), WalkError> {
        self.reserve(cost(bytes))
    }

    /// Reserves `bytes` more bytes of memory for the response. May block.
    pub(super) fn reserve(&self, bytes: usize) -> Result<(), WalkError> {
        let Some(memory) = &self.held.memory else {
            return Ok(());
        };
        let kept = self.kept.get() + bytes;
        self.kept.set(kept);
        if kept > memory.answer_bytes_max {
            return Err(WalkError::TooLarge(memory.answer_bytes_max));
        }
        let reserved = self.held.bytes.get() + limits::READ_FREE_BYTES_MAX;
        if kept > reserved {
            // A read that is tried as a small one fails here, because it must not wait for memory.
            self.spend(usize::MAX)?;
            // Reserve in large steps, so that the lock is rarely taken.
            let more = (kept - reserved).max(limits::READ_STEP_BYTES);
            let beyond = &self.held.beyond;
            if !memory.reserve_now(more, beyond) {
                if memory.has_few_waiting() {
                    drop(self.place.take());
                }
                memory.reserve(more, beyond, || self.is_given_up())?;
            }
            self.held.bytes.set(self.held.bytes.get() + more);
        }
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.kept.set(self.kept.get().saturating_sub(cost(bytes)));
    }

    /// Ends the read. Returns the memory reservation that the response needs until it is sent.
    fn done(self) -> Held {
        let needed = self.kept.get().saturating_sub(limits::READ_FREE_BYTES_MAX);
        self.held.shrink(needed);
        self.held
    }
}

/// Estimates the memory for a record of `bytes` in a response. The record exists twice, decoded and encoded, and its
/// key and value are separate allocations.
pub(super) fn cost(bytes: usize) -> usize {
    const ALLOCATIONS_BYTES: usize = 96;
    2 * bytes + ALLOCATIONS_BYTES
}

/// The memory reservation of one response. Dropping it releases the memory.
pub(crate) struct Held {
    memory: Option<Arc<Memory>>,
    bytes: Cell<usize>,
    beyond: Cell<bool>,
}

impl Held {
    /// Reduces the reservation to `bytes`.
    fn shrink(&self, bytes: usize) {
        let surplus = self.bytes.get().saturating_sub(bytes);
        let Some(memory) = self.memory.as_ref().filter(|_| surplus > 0) else {
            return;
        };
        self.bytes.set(self.bytes.get() - surplus);
        memory.used.lock().give_back(surplus);
        memory.freed.notify_all();
    }

    /// Attaches the reservation to the response, so that it lasts until the response is sent.
    pub(crate) fn until_sent<T>(self, answer: &mut tonic::Response<T>) {
        if self.bytes.get() > 0 {
            let held = Arc::new(Mutex::new(self));
            answer.extensions_mut().insert(UntilSent { _held: held });
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(memory) = &self.memory {
            let mut used = memory.used.lock();
            used.give_back(self.bytes.get());
            used.beyond &= !self.beyond.get();
            memory.freed.notify_all();
        }
    }
}

/// A response extension that carries the memory reservation to [`paced`], which moves it into the body.
#[derive(Clone)]
struct UntilSent {
    _held: Arc<Mutex<Held>>,
}

/// A response extension that carries a streamed body, which replaces the response's placeholder message.
#[derive(Clone)]
struct Instead(Arc<Mutex<Option<Body>>>);

/// Attaches a streamed `body` to a response. [`paced`] later sends it instead of the response's message.
pub(crate) fn send_instead<T>(answer: &mut tonic::Response<T>, body: Body) {
    let instead = Instead(Arc::new(Mutex::new(Some(body))));
    answer.extensions_mut().insert(instead);
}

/// Passes the body of a large response to the connection in slices. The bytes that a slow client has not read then
/// still count against the memory budget.
pub(crate) fn paced(mut answer: Response<Body>) -> Response<Body> {
    let instead = answer.extensions_mut().remove::<Instead>();
    if let Some(body) = instead.and_then(|instead| instead.0.lock().take()) {
        *answer.body_mut() = body;
    }
    match answer.extensions_mut().remove::<UntilSent>() {
        None => answer,
        Some(held) => answer.map(|body| {
            Body::new(Paced {
                body,
                rest: Bytes::new(),
                _held: held,
            })
        }),
    }
}

struct Paced {
    body: Body,
    /// Bytes taken from the inner body but not yet passed to the connection.
    rest: Bytes,
    _held: UntilSent,
}

impl http_body::Body for Paced {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
        let length = self.rest.len().min(limits::RESPONSE_SLICE_BYTES);
        let slice = self.rest.split_to(length);
        Poll::Ready(Some(Ok(Frame::data(slice))))
    }
}

#[cfg(test)]
mod tests;
