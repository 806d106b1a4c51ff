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
    pub on: BTreeSet<Fault>,
    /// While the holder of this lock loses its lease, no answer and no event about the lock reaches the program.
    pub hidden_lock: Option<Keys>,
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
        self.switches.send_modify(|it| _ = it.on.insert(fault));
    }

    /// Returns how often the fault has hit.
    pub(super) fn switch_off(&self, fault: Fault) -> u64 {
        self.switches.send_modify(|it| _ = it.on.remove(&fault));
        self.hits.borrow().get(&fault).copied().unwrap_or(0)
    }

    /// Counts a hit, if the fault is on.
    pub(super) fn hits(&self, fault: Fault) -> bool {
        let is_on = self.switches.borrow().on.contains(&fault);
        if is_on {
            self.hits
                .send_modify(|hits| *hits.entry(fault).or_default() += 1);
        }
        is_on
    }

    /// Like [`Self::hits`], but after the first call it hits only every second one, by chance. So retries get through.
    pub(super) fn hits_by_chance(&self, fault: Fault) -> bool {
        let has_hit = self.hits.borrow().contains_key(&fault);
        (!has_hit || self.log.lock().rng.random_bool(0.5)) && self.hits(fault)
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
