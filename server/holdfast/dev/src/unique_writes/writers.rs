//! Concurrent writers. Each write has its own key, and its outcome is recorded.
//!
//! A write is in flight from before it is sent until its response arrives. If it is abandoned before that, its outcome
//! is unknown.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_client::{Client, Effect, Error};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{interval, sleep, timeout},
};

use super::{Acknowledged, Failed, History};

/// The pause after a failed write. Without it, writers would spin, because a cluster that is down refuses very quickly.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);
/// The most writes that one rate-limited writer has in flight.
const PACED_IN_FLIGHT_MAX: usize = 100;
/// Values are padded to this length. Each key has a different value.
const VALUE_BYTES: usize = 64;

/// The shared record of all writes and their outcomes so far.
///
/// - A write is either in flight or in exactly one list of the history.
/// - No key is written twice.
#[derive(Debug)]
pub struct Ledger {
    prefix: String,
    writes_max: u64,
    state: Mutex<LedgerState>,
}

#[derive(Debug, Default)]
struct LedgerState {
    /// The sequence number of the next write.
    next: u64,
    /// The sequence numbers of the writes in flight.
    in_flight: BTreeSet<u64>,
    history: History,
    /// The number of acknowledged writes of each client.
    counts: Vec<u64>,
    /// The latest start time of any acknowledged write.
    latest_begun: Option<Instant>,
    highest_revision: i64,
}

/// A write in flight.
struct Write {
    number: u64,
    key: String,
    value: String,
    begun: Instant,
}

impl Ledger {
    fn new(prefix: &str, writes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            prefix: prefix.to_owned(),
            writes_max,
            state: Mutex::default(),
        })
    }

    /// Returns the prefix of all written keys.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the number of writes acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.state.lock().counts.iter().sum()
    }

    /// Returns the number of writes acknowledged to one client so far.
    pub fn acknowledged_to(&self, client: usize) -> u64 {
        self.state.lock().counts.get(client).copied().unwrap_or(0)
    }

    /// Returns the highest revision that was acknowledged.
    pub fn highest_revision(&self) -> i64 {
        self.state.lock().highest_revision
    }

    /// Returns whether a write that began after `moment` has been acknowledged.
    pub fn flows_since(&self, moment: Instant) -> bool {
        self.state.lock().latest_begun > Some(moment)
    }

    /// Returns the error of the first refused write, if there is one.
    pub fn refusal(&self) -> Option<String> {
        let state = self.state.lock();
        state
            .history
            .refused
            .first()
            .map(|write| write.error.clone())
    }

    fn write(&self, number: u64) -> Write {
        let key = format!("{}{number:08}", self.prefix);
        let value = format!("{:-<VALUE_BYTES$}", format!("the value of {key}"));
        Write {
            number,
            key,
            value,
            begun: Instant::now(),
        }
    }

    /// Begins a write. Returns `None` once `writes_max` writes have begun.
    fn begin(&self) -> Option<Write> {
        let mut state = self.state.lock();
        let number = state.next;
        if number >= self.writes_max {
            return None;
        }
        state.next += 1;
        state.in_flight.insert(number);
        drop(state);
        Some(self.write(number))
    }

    /// Records a write's revision or error. Returns whether the write was acknowledged.
    fn end(&self, client: usize, write: Write, answer: Result<i64, Error>) -> bool {
        let at = Instant::now();
        let mut state = self.state.lock();
        if !state.in_flight.remove(&write.number) {
            return false;
        }
        let Write {
            key, value, begun, ..
        } = write;
        let error = match answer {
            Ok(revision) => {
                if state.counts.len() <= client {
                    state.counts.resize(client + 1, 0);
                }
                state.counts[client] += 1;
                state.latest_begun = state.latest_begun.max(Some(begun));
                state.highest_revision = state.highest_revision.max(revision);
                state.history.acknowledged.push(Acknowledged {
                    client,
                    key,
                    value,
                    revision,
                    begun,
                    at,
                });
                return true;
            }
            Err(error) => error,
        };
        let failed = Failed {
            key,
            value,
            error: format!("{error:?}"),
        };
        match error.effect() {
            Effect::None => state.history.refused.push(failed),
            Effect::Unknown => state.history.unknown.push(failed),
        }
        false
    }

    /// Takes the history. Writes that are still in flight are recorded with an unknown outcome.
    fn close(&self) -> History {
        let mut state = self.state.lock();
        let in_flight = std::mem::take(&mut state.in_flight);
        let mut history = std::mem::take(&mut state.history);
        drop(state);
        for write in in_flight.into_iter().map(|number| self.write(number)) {
            history.unknown(
                &write.key,
                &write.value,
                "abandoned before its response arrived",
            );
        }
        history
    }
}

/// A set of running writers. Dropping it aborts them.
pub struct Writers {
    ledger: Arc<Ledger>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Writers {
    /// Starts closed-loop writers, distributed round-robin over `clients`. Each waits for its response before it writes
    /// again. They stop after `writes_max` writes in total.
    pub fn waiting(prefix: &str, clients: &[Client], writers: usize, writes_max: u64) -> Self {
        let mut started = Self::new(prefix, writes_max);
        for at in (0..clients.len()).cycle().take(writers) {
            let (ledger, stopped) = (started.ledger.clone(), started.stop.subscribe());
            let client = clients[at].clone();
            started
                .tasks
                .spawn(write_and_wait(at, client, ledger, stopped));
        }
        started
    }

    /// Starts one writer per client, at `rate` writes per second. A writer pauses while `is_up` is false for its
    /// client's index.
    pub fn paced(
        prefix: &str,
        clients: &[Client],
        rate: u32,
        is_up: impl Fn(usize) -> bool + Clone + Send + 'static,
    ) -> Self {
        let mut started = Self::new(prefix, u64::MAX);
        for (at, client) in clients.iter().cloned().enumerate() {
            let (ledger, stopped) = (started.ledger.clone(), started.stop.subscribe());
            let is_up = is_up.clone();
            let paced = write_at_rate(at, client, ledger, stopped, rate, move || is_up(at));
            started.tasks.spawn(paced);
        }
        started
    }

    fn new(prefix: &str, writes_max: u64) -> Self {
        Self {
            ledger: Ledger::new(prefix, writes_max),
            stop: watch::Sender::new(false),
            tasks: JoinSet::new(),
        }
    }

    /// Returns the record of the writes so far.
    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    /// Stops starting writes, and waits for those in flight.
    pub async fn stop(self) -> History {
        self.stop.send_replace(true);
        self.finish().await
    }

    /// Stops starting writes, and waits at most `limit` for those in flight.
    pub async fn stop_within(mut self, limit: Duration) -> History {
        self.stop.send_replace(true);
        // Writes that do not finish in time are abandoned with their tasks.
        let _ = timeout(limit, self.all_ended()).await;
        self.tasks.shutdown().await;
        self.ledger.close()
    }

    /// Waits until the writers have finished all their writes.
    pub async fn finish(mut self) -> History {
        self.all_ended().await;
        self.ledger.close()
    }

    async fn all_ended(&mut self) {
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("a writer does not panic");
        }
    }
}

/// Writes one key. Returns whether the write was acknowledged.
async fn put(at: usize, client: &Client, ledger: &Ledger, write: Write) -> bool {
    let answer = client.put(write.key.clone(), write.value.clone()).await;
    let revision = answer.map(|answer| answer.header.map_or(0, |header| header.revision));
    ledger.end(at, write, revision)
}

async fn write_and_wait(
    at: usize,
    client: Client,
    ledger: Arc<Ledger>,
    stopped: watch::Receiver<bool>,
) {
    while !*stopped.borrow() {
        let Some(write) = ledger.begin() else { return };
        if !put(at, &client, &ledger, write).await {
            sleep(PAUSE_AFTER_FAILURE).await;
        }
    }
}

async fn write_at_rate(
    at: usize,
    client: Client,
    ledger: Arc<Ledger>,
    mut stopped: watch::Receiver<bool>,
    rate: u32,
    is_up: impl Fn() -> bool,
) {
    // Missed ticks fire at once, so the rate holds even though timers are coarse.
    let mut ticks = interval(Duration::from_secs(1) / rate);
    let mut writes = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => break,
            _ = ticks.tick() => {}
            Some(_) = writes.join_next() => continue,
        }
        if !is_up() || writes.len() >= PACED_IN_FLIGHT_MAX {
            continue;
        }
        let Some(write) = ledger.begin() else { break };
        let (client, ledger) = (client.clone(), ledger.clone());
        writes.spawn(async move { put(at, &client, &ledger, write).await });
    }
    while writes.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_in_flight_until_it_has_one_outcome() {
        let ledger = Ledger::new("run/", 3);
        let begin = || ledger.begin().unwrap();
        let (first, second, third) = (begin(), begin(), begin());
        assert!(ledger.begin().is_none(), "three were asked for");
        let (key, again) = (second.key.clone(), ledger.write(second.number));
        assert_eq!((&*first.key, &*third.key), ("run/00000000", "run/00000002"));
        assert_ne!(first.value, third.value);
        assert!(ledger.end(1, second, Ok(12)));
        assert!(!ledger.end(1, again, Ok(13)), "it already has an outcome");
        assert!(ledger.end(0, third, Ok(11)));
        assert_eq!((ledger.acknowledged(), ledger.highest_revision()), (2, 12));
        assert_eq!([0, 1, 2].map(|at| ledger.acknowledged_to(at)), [1, 1, 0]);
        let history = ledger.close();
        assert_eq!(history.acknowledged[0].key, key);
        assert_eq!(history.acknowledged[0].revision, 12);
        assert_eq!(history.acknowledged.len(), 2);
        assert_eq!(history.unknown[0].key, first.key, "it got no response");
        assert_eq!(history.failures(), 1);
    }

    #[test]
    fn writes_flow_since_a_moment_once_one_that_began_after_it_is_acknowledged() {
        let ledger = Ledger::new("run/", u64::MAX);
        let before = ledger.begin().unwrap();
        let moment = Instant::now();
        let mut after = ledger.begin().unwrap();
        after.begun = moment + Duration::from_millis(1);
        ledger.end(0, before, Ok(2));
        assert!(!ledger.flows_since(moment));
        ledger.end(0, after, Ok(3));
        assert!(ledger.flows_since(moment));
    }
}
