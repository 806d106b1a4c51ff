//! What the nemeses for applications and the relay share: the faults that are switched on, and the facts so far.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::watch;

use super::{
    facts::{Fact, Seen},
    fault::Fault,
    keys::Keys,
};
use crate::history::jsonl::Recorder;

pub(crate) struct Switchboard {
    /// The keys that faults may hit.
    pub(super) prefix: Keys,
    pub(super) switches: watch::Sender<Switches>,
    /// How often each fault has hit since it was switched on.
    hits: watch::Sender<BTreeMap<Fault, u64>>,
    /// The clock of the run.
    recorder: Arc<Recorder>,
    log: Mutex<Log>,
}

#[derive(Default)]
pub(super) struct Switches {
    /// The faults that are on, each with the value of `rounds` at its start.
    pub on: BTreeMap<Fault, u64>,
    rounds: u64,
    /// While the holder of this lock loses its lease, no answer and no event about the lock reaches the program.
    pub hidden_lock: Option<Keys>,
}

/// One round of a fault that has hit a call.
#[derive(Clone, Copy)]
pub(super) struct Hit {
    fault: Fault,
    round: u64,
}

struct Log {
    rng: StdRng,
    connections: u64,
    calls: u64,
    facts: Vec<Seen>,
    /// The pairs of a connection and a lease for which there is a fact already.
    users: HashSet<(u64, i64)>,
    targets: Targets,
}

/// What `end-lease` can hit. Some of it has ended already.
#[derive(Default)]
pub(super) struct Targets {
    pub locks: BTreeSet<Keys>,
    pub leases: BTreeSet<i64>,
}

impl Switchboard {
    pub fn new(prefix: &str, seed: u64, recorder: Arc<Recorder>) -> Self {
        Self {
            prefix: Keys::prefix(prefix.as_bytes()),
            switches: watch::Sender::default(),
            hits: watch::Sender::default(),
            recorder,
            log: Mutex::new(Log {
                rng: StdRng::seed_from_u64(seed),
                connections: 0,
                calls: 0,
                facts: Vec::new(),
                users: HashSet::new(),
                targets: Targets::default(),
            }),
        }
    }

    /// Returns the time since the run began.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.recorder.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns the number of a new connection, from 1.
    pub(super) fn count_connection(&self) -> u64 {
        let mut log = self.log.lock();
        log.connections += 1;
        log.connections
    }

    pub(super) fn count_call(&self) {
        self.log.lock().calls += 1;
    }

    /// Returns the numbers of the program's connections and of its gRPC calls.
    pub fn counts(&self) -> (u64, u64) {
        let log = self.log.lock();
        (log.connections, log.calls)
    }

    pub(super) fn note(&self, at_ns: u64, connection: u64, fact: Fact) {
        let mut log = self.log.lock();
        match &fact {
            Fact::UsesLease(lease) if !log.users.insert((connection, *lease)) => return,
            Fact::Contends { lock, .. } if lock.overlaps(&self.prefix) => {
                log.targets.locks.insert(lock.clone());
            }
            _ => {}
        }
        log.facts.push(Seen {
            at_ns,
            connection,
            fact,
        });
    }

    /// Returns all facts, in the order of their time.
    pub fn take_facts(&self) -> Vec<Seen> {
        let mut facts = std::mem::take(&mut self.log.lock().facts);
        facts.sort_by_key(|seen| seen.at_ns);
        facts
    }

    pub(super) fn with_targets<T>(&self, change: impl FnOnce(&mut Targets) -> T) -> T {
        change(&mut self.log.lock().targets)
    }

    pub(super) fn switch_on(&self, fault: Fault) {
        self.hits.send_modify(|hits| _ = hits.remove(&fault));
        self.switches.send_modify(|switches| {
            switches.rounds += 1;
            switches.on.insert(fault, switches.rounds);
        });
    }

    /// Returns how often the fault has hit.
    pub(super) fn switch_off(&self, fault: Fault) -> u64 {
        self.switches.send_modify(|it| _ = it.on.remove(&fault));
        self.hits.borrow().get(&fault).copied().unwrap_or(0)
    }

    /// Counts a hit, if the fault is on.
    pub(super) fn hit(&self, fault: Fault) -> Option<Hit> {
        let round = *self.switches.borrow().on.get(&fault)?;
        self.hits
            .send_modify(|hits| *hits.entry(fault).or_default() += 1);
        Some(Hit { fault, round })
    }

    /// Like [`Self::hit`], but after the first call it hits only every second one, by chance. So retries get through.
    pub(super) fn hit_by_chance(&self, fault: Fault) -> Option<Hit> {
        let is_spared =
            self.hits.borrow().contains_key(&fault) && self.log.lock().rng.random_bool(0.5);
        if is_spared { None } else { self.hit(fault) }
    }

    /// Waits until the fault that has hit is over. A later round does not hold the call, because it waits for a hit itself.
    pub(super) async fn until_over(&self, hit: Hit) {
        self.until(|switches| switches.on.get(&hit.fault) != Some(&hit.round))
            .await;
    }

    pub(super) async fn until_hit(&self, fault: Fault) {
        let mut hits = self.hits.subscribe();
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = hits.wait_for(|hits| hits.contains_key(&fault)).await;
    }

    pub(super) async fn until(&self, holds: impl FnMut(&Switches) -> bool) {
        let _ = self.switches.subscribe().wait_for(holds).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_call_is_held_only_by_the_round_that_has_hit_it() {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Recorder::create(&dir.path().join("history.jsonl")).unwrap();
        let (board, fault) = (
            Switchboard::new("", 1, Arc::new(recorder)),
            Fault::BreakWatch,
        );
        assert!(board.hit(fault).is_none());
        board.switch_on(fault);
        let hit = board.hit(fault).unwrap();
        assert!(board.until_over(hit).now_or_never().is_none());
        assert_eq!(board.switch_off(fault), 1);
        board.switch_on(fault);
        assert!(board.until_over(hit).now_or_never().is_some());
    }
}
