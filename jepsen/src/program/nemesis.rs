//! The nemeses for applications. Each has one kind of fault, and one task.
//!
//! ```text
//!   pause ─▶ wait for a call to hit ─▶ broken ── hold ──▶ healed ─▶ pause ─▶ …
//! ```
//!
//! A fault is recorded only from its first hit on. So each fault in the history has had an effect.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use holdfast_client::{Client, ErrorKind, SortOrder, SortTarget};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use tokio::sync::watch;

use super::{facts::Fact, fault::Fault, keys::Keys, switchboard::Switchboard};
use crate::{
    history::{FaultEvent, Phase, What},
    nemesis::schedule::{Shared, around, wait},
};

/// The pause of `end-lease` between two looks for a lease.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The share of the faults of `end-lease` that hit the holder of a lock, if the program has locks.
const LOCK_SHARE: f64 = 0.8;
/// `compact-watch` puts and deletes this key, so that there is history to compact.
const MARKER_KEY: &str = "jepsen/compaction";

pub(crate) struct Nemesis {
    fault: Fault,
    shared: Arc<Shared>,
    board: Arc<Switchboard>,
    /// It reaches the nodes past the relay.
    operator: Client,
    rng: StdRng,
    stop: watch::Receiver<bool>,
    /// The number of the current fault.
    number: u64,
}

impl Nemesis {
    pub fn new(
        fault: Fault,
        shared: Arc<Shared>,
        board: Arc<Switchboard>,
        operator: Client,
        stop: watch::Receiver<bool>,
    ) -> Self {
        let rng = StdRng::seed_from_u64(shared.plan.seed ^ ((fault as u64 + 1) << 48));
        Self {
            fault,
            shared,
            board,
            operator,
            rng,
            stop,
            number: 0,
        }
    }

    /// Injects faults until `stop` is set. It leaves none behind.
    pub async fn run(mut self) {
        let mut pause = self
            .shared
            .plan
            .interval
            .mul_f64(self.rng.random_range(0.3..1.0));
        while !wait(pause, &mut self.stop).await {
            let hold = around(self.shared.plan.hold, &mut self.rng);
            match self.fault {
                Fault::EndLease => self.end_lease(hold).await,
                _ => self.switch(hold).await,
            }
            pause = around(self.shared.plan.interval, &mut self.rng);
        }
        if self.number == 0 {
            self.begin();
            self.tell(
                Phase::Skipped,
                format!(
                    "the program gave it nothing to hit among {}",
                    self.board.prefix
                ),
            );
        }
    }

    fn tell(&self, phase: Phase, detail: impl Into<String>) {
        self.shared.recorder.record(What::Fault(FaultEvent {
            nemesis: self.fault.name().to_owned(),
            fault: self.number,
            phase,
            nodes: Vec::new(),
            detail: detail.into(),
        }));
    }

    fn begin(&mut self) {
        self.number = self.shared.faults.fetch_add(1, Ordering::Relaxed);
        self.tell(Phase::Begin, "");
    }

    /// Lets the relay inject the fault.
    async fn switch(&mut self, hold: Duration) {
        self.board.switch_on(self.fault);
        let has_hit = tokio::select! {
            () = self.board.until_hit(self.fault) => true,
            _ = self.stop.wait_for(|stopped| *stopped) => false,
        };
        if !has_hit {
            self.board.switch_off(self.fault);
            return;
        }
        self.begin();
        self.tell(Phase::Broken, "");
        wait(hold, &mut self.stop).await;
        let (phase, effect) = match self.fault {
            Fault::CompactWatch => match self.compact().await {
                Ok(revision) => (Phase::Seen, format!("compacted at revision {revision}")),
                Err(error) => (Phase::Disproved, format!("the compaction failed: {error}")),
            },
            _ => (Phase::Seen, String::new()),
        };
        self.tell(phase, effect);
        self.tell(Phase::Heal, "");
        let hits = self.board.switch_off(self.fault);
        let what = match self.fault {
            Fault::LostAnswer => "lost answers",
            Fault::SlowAnswer => "slow answers",
            _ => "broken streams",
        };
        self.tell(Phase::Healed, format!("{what}: {hits}"));
    }

    /// Compacts beyond the next revision of each silent watch.
    async fn compact(&self) -> holdfast_client::Result<i64> {
        self.operator.put(MARKER_KEY, "").await?;
        let deleted = self.operator.delete(MARKER_KEY).await?;
        let revision = deleted.header.map_or(0, |header| header.revision);
        self.operator.compact(revision).await?;
        Ok(revision)
    }

    async fn end_lease(&mut self, hold: Duration) {
        let wants_lock = self.rng.random_bool(LOCK_SHARE);
        let (lock, lease, revision) = loop {
            // A failure is that of another nemesis, such as a lost quorum. So try again.
            if let Ok(Some(ended)) = self.revoke_one(wants_lock).await {
                break ended;
            }
            self.hide(None);
            if wait(POLL_INTERVAL, &mut self.stop).await {
                return;
            }
        };
        let ended_ns = self.board.now_ns();
        self.begin();
        let owner = lock.as_ref().map_or_else(String::new, |lock| {
            format!(", which holds the lock {lock},")
        });
        self.tell(
            Phase::Broken,
            format!("lease {lease:x}{owner} ended at revision {revision}"),
        );
        self.tell(Phase::Seen, "");
        if let Some(lock) = lock {
            wait(hold, &mut self.stop).await;
            let until_ns = self.board.now_ns();
            self.board.note(
                ended_ns,
                0,
                Fact::HolderLost {
                    lock,
                    lease,
                    revision,
                    until_ns,
                },
            );
        } else {
            self.board.note(ended_ns, 0, Fact::LeaseEnded(lease));
        }
        self.tell(Phase::Heal, "");
        self.hide(None);
        self.tell(Phase::Healed, "");
    }

    fn hide(&self, lock: Option<Keys>) {
        self.board.switches.send_modify(|it| it.hidden_lock = lock);
    }

    /// Revokes a lease of the program. Returns the lock that it held, the lease, and the revision after that.
    async fn revoke_one(
        &mut self,
        wants_lock: bool,
    ) -> holdfast_client::Result<Option<(Option<Keys>, i64, i64)>> {
        let (lock, any_lease) = self.board.with_targets(|targets| {
            let lock = targets.locks.iter().choose(&mut self.rng).cloned();
            (lock, targets.leases.iter().choose(&mut self.rng).copied())
        });
        let lock = lock.filter(|_| wants_lock);
        let lease = match &lock {
            Some(lock) => self.hide_and_find_holder(lock).await?,
            None => any_lease,
        };
        let Some(lease) = lease else {
            return Ok(None);
        };
        let revoked = match self.operator.lease_revoke(lease).await {
            Err(error) if matches!(error.kind(), ErrorKind::LeaseNotFound) => None,
            revoked => revoked?.header,
        };
        self.board
            .with_targets(|targets| targets.leases.remove(&lease));
        Ok(revoked.map(|header| (lock, lease, header.revision)))
    }

    /// Returns the lease of the lock's holder, if that is the program. From now on, no other contender learns that it is next.
    async fn hide_and_find_holder(&self, lock: &Keys) -> holdfast_client::Result<Option<i64>> {
        self.hide(Some(lock.clone()));
        let queue = self
            .operator
            .range(lock.start.clone(), lock.end.clone().unwrap_or_default());
        let oldest = queue
            .sort(SortTarget::Create, SortOrder::Ascend)
            .limit(1)
            .first()
            .await?;
        Ok(self.board.with_targets(|targets| {
            let lease = oldest
                .map(|kv| kv.lease)
                .filter(|lease| targets.leases.contains(lease));
            if lease.is_none() {
                // The next contender adds the lock again.
                targets.locks.remove(lock);
            }
            lease
        }))
    }
}
