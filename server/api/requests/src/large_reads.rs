//! Runs reads within shared bounds, and cancels a read when its caller is gone.
//!
//! ```text
//!   request ─▶ read, and charge each value that is loaded ─▶ response ─▶ body in slices
//!      ▲          │ on its task, or with a permit                │
//!      │          │ on a blocking thread                         └── Held: its memory, until
//!      └─ wait ◀──┘ out of memory: drop everything                   the connection has sent it
//! ```
//!
//! Guarantees:
//!
//! - A cancelled read ends within [`limits::WALK_RECORDS_MAX`] records.
//! - All responses together hold at most [`MemoryBudgets::read_answers`], and one more response (`memory.rs`).
//! - A read on its task asks the engine for no large value, because the other tasks would wait meanwhile.
//! - A small response never waits for memory. A read that waits holds no thread, concurrency slot, value or view of the
//!   store.
//! - A read of a few keys does not wait for a slot among the large reads. A request does not show how large its range
//!   is. So while no slot is free, a range is first tried as a small read, with a limit on its work.

mod memory;
mod paced;
mod threads;
mod walked;

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use holdfast_config::MemoryBudgets;
use holdfast_consensus::group::GroupError;
use holdfast_mvcc::{self as mvcc, ReadError};
use holdfast_store::state::{StateError, View};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use self::{memory::Memory, threads::Threads};
use crate::{limits, status};

pub use self::{
    memory::{Held, Owner},
    paced::{Chunks, paced, send_instead},
    walked::Walked,
};

/// Why a scan of the state ended early.
#[derive(Debug, thiserror::Error)]
pub enum WalkError {
    /// The state store could not be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The caller cancelled the request.
    #[error("the request was cancelled")]
    GivenUp,
    /// The read must wait for memory, and then start again.
    #[error("responses in flight use all the memory for reads")]
    NoMemory,
    /// The response would be larger than this many bytes, which is the limit for a single response.
    #[error("the response is too large")]
    TooLarge(usize),
    /// The read was tried as a small one, but needs too many records or too much memory.
    #[error("the read is not small")]
    NotSmall,
}

/// Converts the error of a read to a gRPC status.
pub fn refused(error: &ReadError<WalkError>) -> Status {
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

/// What is known about the size of a read. It decides where the read runs while no slot for large reads is free.
#[derive(Clone, Copy)]
pub enum Size {
    /// It reads at most [`limits::SMALL_READ_KEYS_MAX`] keys. So it runs to its end beside the large reads.
    FewKeys,
    /// It is tried beside the large reads, and waits for a slot if it proves large.
    Unknown,
    /// It waits for a slot.
    Large,
}

/// Runs a node's potentially large reads, and limits their concurrency and memory.
pub struct LargeReads {
    large: Lane,
    trials: Lane,
    /// One thread for each read that may run at a time: large reads, and reads that are first tried as small ones.
    threads: Threads,
    memory: Arc<Memory>,
}

/// A limit on concurrent reads, with a bounded queue for the reads that wait.
struct Lane {
    /// A semaphore with one permit for each read that may run at a time.
    working: Arc<Semaphore>,
    /// A semaphore with one permit for each read that may wait in the queue.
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
        // Reads start in arrival order. A cancelled request leaves the queue.
        let place = self.working.clone().acquire_owned().await;
        place.map_err(|_| status::group(&GroupError::Stopped("reads have ended".into())))
    }
}

impl LargeReads {
    /// Creates the concurrency and memory limits for a node's reads.
    pub fn new(budgets: &MemoryBudgets) -> Self {
        let memory = Memory::new(budgets.read_answers, budgets.largest_answer);
        let working_max = budgets.read_answers / limits::READ_THREAD_BYTES;
        Self::with(working_max.clamp(1, limits::READS_WORKING_MAX), memory)
    }

    #[cfg(test)]
    fn bounded(working_max: usize, bytes_max: usize) -> Self {
        Self::with(working_max, Memory::new(bytes_max, usize::MAX))
    }

    fn with(working_max: usize, memory: Memory) -> Self {
        Self {
            large: Lane::new(working_max),
            trials: Lane::new(limits::READ_TRIALS_MAX),
            threads: Threads::new(working_max + limits::READ_TRIALS_MAX),
            memory: Arc::new(memory),
        }
    }

    /// Returns an empty memory reservation for a response that is charged to `owner`.
    pub fn nothing(&self, owner: Owner) -> Held {
        Held::nothing(self.memory.clone(), owner)
    }

    /// Returns whether an answer with `keys` key-value pairs, of at most `key_bytes` each, is always within the size
    /// limit.
    pub fn allows(&self, keys: usize, key_bytes: usize) -> bool {
        keys <= 1 || keys.saturating_mul(cost(key_bytes)) <= self.memory.answer_bytes_max
    }

    /// Returns the size in bytes above which a range is read and sent in chunks.
    pub fn whole_range_bytes_max(&self) -> usize {
        self.memory.bytes_max / limits::RANGE_WHOLE_FRACTION
    }

    /// Runs a read of a few records on this task. It calls `work` again after each wait for memory. Returns `None` if
    /// the read needs a large value, and so must run on a thread.
    pub async fn run_here<T>(
        mut held: Held,
        work: impl Fn(&Reading) -> T,
    ) -> Result<(Option<T>, Held), Status> {
        loop {
            let bytes;
            (bytes, held) = match Reading::new(held, None, None).attempt(&work) {
                (Ok(answer), held) => return Ok((Some(answer), held)),
                (Err(Lack::Memory(bytes)), held) => (bytes, held),
                (Err(Lack::Permit), held) => return Ok((None, held)),
            };
            // Boxed, so that the future of a small read stays small.
            Box::pin(held.wait_for(bytes)).await?;
        }
    }

    /// Runs a large read on a blocking thread. It may call `work` several times. Dropping the future cancels the read.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Fn(&Reading) -> T + Send + Sync + 'static,
    ) -> Result<(T, Held), Status> {
        self.run_on_thread(self.nothing(Owner::default()), Size::Large, Arc::new(work))
            .await
    }

    /// Like [`Self::run`], for a read that may be small. While no slot for large reads is free, it is tried as a small
    /// read.
    pub async fn run_promptly<T: Send + 'static>(
        &self,
        work: impl Fn(&Reading) -> T + Send + Sync + 'static,
    ) -> Result<(T, Held), Status> {
        self.run_holding(self.nothing(Owner::default()), work).await
    }

    /// Like [`Self::run_promptly`], but charges the response's memory to the reservation `held`.
    pub async fn run_holding<T: Send + 'static>(
        &self,
        held: Held,
        work: impl Fn(&Reading) -> T + Send + Sync + 'static,
    ) -> Result<(T, Held), Status> {
        self.run_on_thread(held, Size::Unknown, Arc::new(work))
            .await
    }

    /// Runs `work` on a thread for large reads, and charges the response's memory to the reservation `held`.
    pub async fn run_on_thread<T: Send + 'static>(
        &self,
        mut held: Held,
        mut size: Size,
        work: Arc<impl Fn(&Reading) -> T + Send + Sync + 'static>,
    ) -> Result<(T, Held), Status> {
        let caller = Caller(Arc::default());
        loop {
            let free = self.large.working.clone().try_acquire_owned();
            let (place, trial_records) = match (free, size) {
                (Ok(place), _) => (place, None),
                (Err(_), Size::FewKeys) => (self.trials.enter().await?, None),
                (Err(_), Size::Unknown) => (
                    self.trials.enter().await?,
                    Some(limits::READ_TRIAL_RECORDS_MAX),
                ),
                (Err(_), Size::Large) => (self.large.enter().await?, None),
            };
            let reading = Reading::new(held, Some(caller.0.clone()), trial_records);
            let work = work.clone();
            let attempt = self.threads.spawn(move || {
                // The read keeps its slot among the running reads until the thread finishes, even after a cancellation.
                let _place = place;
                reading.attempt(&*work)
            });
            let answer;
            (answer, held) = attempt
                .await
                .map_err(|e| Status::internal(format!("holdfast: the read failed: {e}")))?;
            match answer {
                Ok(answer) => return Ok((answer, held)),
                Err(Lack::Memory(bytes)) => held.wait_for(bytes).await?,
                Err(Lack::Permit) => size = Size::Large,
            }
        }
    }
}

/// The resource that a read must wait for before it starts again.
enum Lack {
    /// A memory reservation of this many bytes.
    Memory(usize),
    /// A slot among the large reads that may run at a time.
    Permit,
}

/// A guard that cancels a large read when the waiting request is dropped.
struct Caller(Arc<AtomicBool>);

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The state of one running read: its cancellation flag and memory reservation.
///
/// - The reservation covers only the part of the response beyond [`limits::READ_FREE_BYTES_MAX`].
pub struct Reading {
    /// Set when the read is cancelled. `None` for a read that runs on the request's own task.
    given_up: Option<Arc<AtomicBool>>,
    /// For a read that is tried as a small one: the records that it may still scan. 0 once a read has proved too large
    /// for the place where it runs. Otherwise `None`.
    trial_records: Cell<Option<usize>>,
    /// Records scanned since the last check for cancellation.
    walked: Cell<usize>,
    /// Bytes of memory that the response uses so far.
    kept: Cell<usize>,
    /// The size of the reservation that was refused.
    refused_bytes: Cell<Option<usize>>,
    held: RefCell<Held>,
}

impl Reading {
    fn new(held: Held, given_up: Option<Arc<AtomicBool>>, trial_records: Option<usize>) -> Self {
        Reading {
            given_up,
            trial_records: Cell::new(trial_records),
            walked: Cell::new(0),
            kept: Cell::new(0),
            refused_bytes: Cell::new(None),
            held: RefCell::new(held),
        }
    }

    /// Creates the state of a read that is usually small. It fails after [`limits::WALK_RECORDS_MAX`] records.
    pub(crate) fn small_or_none(reads: &LargeReads) -> Self {
        Self::new(
            reads.nothing(Owner::default()),
            None,
            Some(limits::WALK_RECORDS_MAX),
        )
    }

    /// Runs `work` once. Returns the result, or the resource that the read lacks. Also returns the memory reservation,
    /// which must be kept until the response is sent.
    fn attempt<T>(self, work: &impl Fn(&Reading) -> T) -> (Result<T, Lack>, Held) {
        let reserved_before = self.held.borrow().bytes();
        let answer = work(&self);
        let mut held = self.held.into_inner();
        if let Some(refused) = self.refused_bytes.get() {
            // The response size is still unknown. Double the memory reservation, so that few attempts are needed.
            let doubled = (2 * reserved_before).min(held.memory.answer_bytes_max);
            return (Err(Lack::Memory(refused.max(doubled))), held);
        }
        if self.trial_records.get() == Some(0) {
            held.resize(reserved_before);
            return (Err(Lack::Permit), held);
        }
        held.resize(self.kept.get().saturating_sub(limits::READ_FREE_BYTES_MAX));
        (Ok(answer), held)
    }

    /// Wraps a view of the store, so that scans check for cancellation and reserve memory for this read.
    pub fn of<'a>(&'a self, view: &'a View) -> Walked<'a> {
        Walked {
            view,
            reading: self,
        }
    }

    /// Returns the owner to which the answer's memory is charged.
    pub fn owner(&self) -> Owner {
        self.held.borrow().owner.clone()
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

    /// Counts scanned records while a read is first tried as a small read. Fails if it has scanned too many.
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
        self.given_up.is_none()
    }

    /// Fails if a value of `bytes` would take too long to load on the request's task.
    fn load(&self, bytes: usize) -> Result<(), WalkError> {
        if self.is_small() && bytes > limits::SMALL_READ_VALUE_BYTES_MAX {
            self.trial_records.set(Some(0));
            return Err(WalkError::NotSmall);
        }
        Ok(())
    }

    /// Reserves memory for one more record of `bytes` in the response.
    fn keep(&self, bytes: usize) -> Result<(), WalkError> {
        let kept = self.kept.get() + cost(bytes);
        let mut held = self.held.borrow_mut();
        // The size limit does not apply to the first large value, so that any value that could be written can also be
        // read.
        if kept > held.memory.answer_bytes_max && self.kept.get() > limits::READ_MEDIUM_BYTES_MAX {
            return Err(WalkError::TooLarge(held.memory.answer_bytes_max));
        }
        if kept > limits::READ_MEDIUM_BYTES_MAX {
            self.spend(usize::MAX)?;
        }
        let needed = kept.saturating_sub(limits::READ_FREE_BYTES_MAX);
        // Reserve memory in large increments, so that the lock is rarely taken.
        let rounded = needed.next_multiple_of(limits::READ_STEP_BYTES);
        if needed > held.bytes() && !held.resize(rounded) {
            self.refused_bytes.set(Some(rounded));
            return Err(WalkError::NoMemory);
        }
        self.kept.set(kept);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.kept.set(self.kept.get().saturating_sub(cost(bytes)));
    }

    /// Resets the count of used memory, after the read has dropped all records that it had kept.
    pub fn release_all(&self) {
        self.kept.set(0);
    }
}

/// Estimates the memory for a record of `bytes` in a response. The record exists twice, decoded and encoded, and its
/// key and value are separate allocations.
fn cost(bytes: usize) -> usize {
    const ALLOCATIONS_BYTES: usize = 96;
    2 * bytes + ALLOCATIONS_BYTES
}

#[cfg(test)]
mod tests;
