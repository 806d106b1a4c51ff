//! The workers of a run. Each sends one operation at a time, and records it in the history.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    history::{ClientEvent, KeyspaceId, Kind, NodeId, Op, What, jsonl::Recorder},
    workload::{
        Generator,
        store::{Completion, Store},
    },
};

/// Pause after a request that reached no node, so that a dead node is not retried in a busy loop.
pub(super) const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(200);

/// Allocates Jepsen process numbers. After an operation with unknown outcome, a worker continues under a new number.
pub struct Processes(AtomicU64);

impl Processes {
    /// Creates an allocator that starts at `workers`, because the initial workers use the lower numbers.
    pub fn after(workers: u64) -> Self {
        Self(AtomicU64::new(workers))
    }

    /// Returns an unused process number.
    pub fn fresh(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// A client that executes operations and records them in the history.
pub struct Worker {
    /// The worker's current process number in the history.
    pub process: u64,
    /// The node that the worker is bound to, or 0 for any node.
    pub node: NodeId,
    /// The keyspace that the worker uses, or 0 for the default one.
    pub keyspace: KeyspaceId,
    /// Executes the operations against the cluster.
    pub store: Store,
    /// Writes the worker's events to the history.
    pub recorder: Arc<Recorder>,
    /// Supplies a new process number after an operation with unknown outcome.
    pub processes: Arc<Processes>,
}

impl Worker {
    /// Executes one operation, and records its invocation and completion. Returns the completion.
    pub async fn ask(&mut self, op: &Op, last: bool) -> ClientEvent {
        self.asked(op, last).await.0
    }

    async fn asked(&mut self, op: &Op, last: bool) -> (ClientEvent, bool) {
        self.invoke(op, last);
        let done = self.store.execute(op).await;
        let unavailable = done.unavailable;
        (self.complete(op, last, done), unavailable)
    }

    fn event(&self, kind: Kind, op: &Op, last: bool) -> ClientEvent {
        ClientEvent {
            process: self.process,
            node: self.node,
            keyspace: self.keyspace,
            kind,
            op: op.clone(),
            reply: None,
            error: None,
            last,
        }
    }

    /// Records that an operation begins.
    pub(super) fn invoke(&self, op: &Op, last: bool) {
        let invocation = self.event(Kind::Invoke, op, last);
        self.recorder.record(What::Client(invocation));
    }

    /// Records how an operation ended. Returns that event.
    pub(super) fn complete(&mut self, op: &Op, last: bool, done: Completion) -> ClientEvent {
        let completion = ClientEvent {
            reply: done.reply,
            error: done.error,
            ..self.event(done.kind, op, last)
        };
        self.recorder.record(What::Client(completion.clone()));
        if done.kind == Kind::Info {
            self.process = self.processes.fresh();
        }
        completion
    }

    /// Executes generated operations until `stop` is set. `every` is the time between the starts of two operations.
    /// Zero means no rate limit.
    pub async fn work(
        mut self,
        mut generator: Generator,
        every: Duration,
        mut stop: watch::Receiver<bool>,
    ) {
        // Stagger the workers, so that they do not all start at once.
        let mut next = Instant::now() + every.mul_f64((self.process % 16) as f64 / 16.0);
        while !*stop.borrow() {
            if !every.is_zero() {
                tokio::select! {
                    () = sleep_until(next) => {}
                    _ = stop.wait_for(|stopped| *stopped) => return,
                }
                // After a stall, continue at the normal rate. Do not send a burst to catch up.
                next = (next + every).max(Instant::now());
            }
            let op = generator.draw();
            let (completion, unavailable) = self.asked(&op, false).await;
            match (&completion.kind, &completion.reply) {
                (Kind::Ok | Kind::Fail, Some(reply)) => {
                    generator.observe(&op, completion.kind, reply)
                }
                _ if unavailable => sleep(UNAVAILABLE_PAUSE).await,
                _ => {}
            }
        }
    }
}
