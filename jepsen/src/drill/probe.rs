//! Writes one key in each keyspace throughout a drill, as an application would, through nodes that are not broken.
//!
//! The version of the key counts the writes that took effect. If it is below the acknowledged writes, some were lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use holdfast_client::{Client, proto::v1::Keyspace};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet};

use super::{fleet::Fleet, plan::Plan};
use crate::{history::NodeId, terminal};

/// The shortest pause between two writes to a keyspace. With many keyspaces the pause is longer, so that the total
/// stays below 1,000 writes per second.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Statistics of the probe writes to one keyspace.
#[derive(Clone, Debug, Default)]
pub(super) struct Measured {
    pub acknowledged: u64,
    pub failed: u64,
    /// Number of acknowledged writes that were slower than the latency objective.
    pub slow: u64,
    /// A lower bound on the number of lost acknowledged writes. `None` if the final read got no answer.
    pub lost: Option<u64>,
    pub last_error: Option<String>,
    longest_outage: Duration,
    /// Start time of the first write after the last acknowledged one.
    waiting_since: Option<Instant>,
}

impl Measured {
    /// Returns how long writes have been attempted without success.
    pub fn outage(&self) -> Duration {
        self.waiting_since
            .map(|it| it.elapsed())
            .unwrap_or_default()
    }

    pub fn rto(&self) -> Duration {
        self.longest_outage
    }

    fn end_outage(&mut self) {
        self.longest_outage = self.longest_outage.max(self.outage());
        self.waiting_since = None;
    }

    fn check_version(&mut self, version: i64) {
        let missing = self.acknowledged.saturating_sub(version.unsigned_abs());
        self.lost = self.lost.max(Some(missing));
    }
}

struct Probe {
    keyspace: String,
    key: String,
    slow_after: Duration,
    clients: BTreeMap<NodeId, Client>,
    measured: Mutex<Measured>,
}

pub(super) struct Probes {
    all: Vec<Arc<Probe>>,
    /// Nodes that the drill has broken and that are not serving again yet.
    pub broken: watch::Sender<BTreeSet<NodeId>>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Probes {
    pub fn start(plan: &Plan, fleet: &Fleet, keyspaces: &[Keyspace]) -> Self {
        let key = format!("{}{:016x}", plan.probe_prefix, rand::random::<u64>());
        let all = keyspaces.iter().map(|keyspace| {
            let latency = keyspace.settings.as_ref().and_then(|it| it.latency);
            let clients = fleet.nodes.iter();
            let clients = clients
                .filter_map(|(id, it)| Some((*id, it.client.keyspace(&keyspace.name).ok()?)));
            Arc::new(Probe {
                keyspace: keyspace.name.clone(),
                key: key.clone(),
                slow_after: latency.map_or(Duration::MAX, |it| Duration::from_millis(it.within_ms)),
                clients: clients.collect(),
                measured: Mutex::default(),
            })
        });
        let mut probes = Self {
            all: all.collect(),
            broken: watch::Sender::default(),
            stop: watch::Sender::default(),
            tasks: JoinSet::new(),
        };
        let pause = PAUSE_MIN.max(Duration::from_millis(keyspaces.len() as u64));
        for probe in &probes.all {
            let (broken, stop) = (probes.broken.subscribe(), probes.stop.subscribe());
            probes.tasks.spawn(probe.clone().write(broken, stop, pause));
        }
        probes
    }

    /// Returns each keyspace with its current statistics.
    pub fn measured(&self) -> impl Iterator<Item = (&str, Measured)> {
        (self.all.iter()).map(|it| (it.keyspace.as_str(), it.measured.lock().clone()))
    }

    /// Stops writing, looks for lost writes, and deletes the keys.
    pub async fn finish(self) -> Vec<Measured> {
        self.stop.send_replace(true);
        self.tasks.join_all().await;
        let broken = self.broken.borrow().clone();
        join_all(self.all.iter().map(|probe| probe.finish(&broken))).await
    }
}

impl Probe {
    async fn write(
        self: Arc<Self>,
        mut broken: watch::Receiver<BTreeSet<NodeId>>,
        stop: watch::Receiver<bool>,
        pause: Duration,
    ) {
        for (node, client) in self.clients.iter().cycle() {
            if *stop.borrow() {
                return;
            }
            let began = Instant::now();
            self.measured.lock().waiting_since.get_or_insert(began);
            let answer = tokio::select! {
                biased;
                _ = broken.wait_for(|broken| broken.contains(node)) => None,
                answer = client.put(self.key.clone(), "").prev_kv() => Some(answer),
            };
            let Some(answer) = answer else {
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            };
            self.count(
                answer.map(|it| it.prev_kv.map_or(0, |kv| kv.version)),
                began.elapsed(),
            );
            tokio::time::sleep(pause).await;
        }
    }

    fn count(&self, version_before: holdfast_client::Result<i64>, took: Duration) {
        let mut measured = self.measured.lock();
        match version_before {
            Ok(version) => {
                measured.check_version(version);
                measured.acknowledged += 1;
                measured.slow += u64::from(took > self.slow_after);
                measured.end_outage();
            }
            Err(error) => {
                measured.failed += 1;
                measured.last_error = Some(error.to_string());
            }
        }
    }

    async fn finish(&self, broken: &BTreeSet<NodeId>) -> Measured {
        let mut measured = self.measured.lock().clone();
        measured.end_outage();
        let working = self
            .clients
            .iter()
            .filter(|(node, _)| !broken.contains(node));
        for (_, client) in working {
            if let Ok(deleted) = client.delete(self.key.clone()).prev_kv().await {
                measured.check_version(deleted.prev_kvs.first().map_or(0, |kv| kv.version));
                return measured;
            }
        }
        terminal::note(format_args!(
            "warning: the key {} may be left in keyspace {}",
            self.key, self.keyspace
        ));
        measured.lost = measured.lost.filter(|lost| *lost > 0);
        measured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_below_the_acknowledged_writes_is_a_loss_that_later_writes_do_not_hide() {
        let mut measured = Measured {
            acknowledged: 10,
            ..Default::default()
        };
        for (version, lost) in [(11, 0), (7, 3), (10, 3)] {
            measured.check_version(version);
            assert_eq!(measured.lost, Some(lost));
        }
    }
}
