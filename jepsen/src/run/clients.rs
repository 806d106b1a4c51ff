//! Creates the clients of a run: the workers that generate the load, and the clients with long timeouts that send the
//! requests before and after the load.
//!
//! ```text
//!   one keyspace          workers go round-robin to the nodes
//!   several keyspaces     workers go round-robin to the keyspaces, and within each keyspace to the zones
//! ```
//!
//! With enough workers, every keyspace gets requests from every zone and from every kind of client.

mod last_writes;

use std::{collections::BTreeMap, sync::Arc};

use tokio::{sync::Mutex, task::JoinSet, time::Instant};

pub(super) use self::last_writes::note;
use super::{
    FINAL_FAILURES_MAX, FINAL_READERS, FINAL_READS_WITHIN, FINAL_TIMEOUT, Options,
    RECOVERY_PATIENCE, RunError,
    entrances::{Asks, Entrances},
    keyspaces::Holders,
    worker::{Processes, Worker},
};
use crate::{
    checker::convergence::NodeState,
    cluster::{Node, zones},
    evidence::keyspaces::Keyspace,
    history::{KeyspaceId, Kind, NodeId, Op, What, jsonl::Recorder},
    nemesis::ActiveFaults,
    workload::{
        self, Generator, Settings,
        repeat::{ATTEMPT_WITHIN, Repeater},
        store::Store,
    },
};

/// The nodes, options and recorder from which all clients of a run are created.
pub(super) struct Clients<'a> {
    pub(super) options: &'a Options,
    pub(super) nodes: &'a [Node],
    pub(super) entrances: &'a Entrances,
    pub(super) recorder: &'a Arc<Recorder>,
    pub(super) processes: &'a Arc<Processes>,
    /// True if the server guarantees that a request with a retry id takes effect only once.
    pub(super) knows_retry_ids: bool,
}

/// The node and keyspace that a worker is assigned to.
struct Assignment<'a> {
    node: &'a Node,
    keyspace: Option<&'a Keyspace>,
    /// The worker's index among the workers of the same keyspace, from 0.
    rank: u64,
    /// Number of workers that use the same keyspace, including this one.
    group_size: u64,
}

impl<'a> Assignment<'a> {
    /// Assigns worker `number`, out of `workers`, to a node and a keyspace.
    fn of(number: u64, workers: u64, nodes: &'a [Node], keyspaces: &'a [Keyspace]) -> Self {
        let count = keyspaces.len() as u64;
        if count == 0 {
            return Self {
                node: &nodes[number as usize % nodes.len()],
                keyspace: None,
                rank: number,
                group_size: workers,
            };
        }
        let (rank, of) = (number / count, number % count);
        let zones = zones(nodes);
        let zone = zones[rank as usize % zones.len()];
        let there: Vec<&Node> = nodes.iter().filter(|node| node.zone == zone).collect();
        Self {
            node: there[rank as usize / zones.len() % there.len()],
            keyspace: Some(&keyspaces[of as usize]),
            rank,
            group_size: (workers - of).div_ceil(count),
        }
    }
}

impl Clients<'_> {
    fn store(&self, client: holdfast_client::Client) -> Store {
        Store {
            client,
            prefix: self.options.prefix.clone(),
            repeater: None,
            shape: self.options.settings.shape,
        }
    }

    /// Returns the keyspaces that the load uses. `None` stands for the default keyspace.
    pub(super) fn asked(&self) -> Vec<Option<&Keyspace>> {
        match self.options.keyspaces.as_slice() {
            [] => vec![None],
            keyspaces => keyspaces.iter().map(Some).collect(),
        }
    }

    /// Creates worker `number` and its generator of operations.
    ///
    /// A worker is bound to one node, unless its workload retries on other nodes. Every second worker is a stock etcd
    /// client or, in a workload with retries, sends duplicates of answered requests.
    pub(super) fn worker(&self, number: u64) -> Result<(Worker, Generator), RunError> {
        let settings = &self.options.settings;
        let keyspaces = &self.options.keyspaces;
        let assignment = Assignment::of(number, settings.concurrency, self.nodes, keyspaces);
        let bound = (!settings.workload.retries()).then_some(assignment.node);
        // Workers alternate between two kinds of client. With an even number of nodes, shift that pattern after each
        // round over the nodes. Otherwise each kind would always use the same nodes.
        let nodes = self.nodes.len() as u64;
        let rounds = assignment.rank / nodes * u64::from(nodes.is_multiple_of(2));
        let odd = (assignment.rank + rounds) % 2 == 1;
        let asks = Asks {
            node: bound,
            keyspace: assignment.keyspace,
            stock: odd && !settings.workload.retries(),
        };
        let mut store = self.store(self.entrances.client(asks)?);
        if odd && self.knows_retry_ids && settings.workload.retries() {
            let channels = self
                .nodes
                .iter()
                .map(|node| self.entrances.channel(node, ATTEMPT_WITHIN));
            let channels = channels.collect::<Result<_, _>>()?;
            let seed = settings.seed ^ (number << 32);
            let header = self.entrances.header(assignment.keyspace);
            let repeater = Repeater::new(channels, header, seed, settings.timeout);
            store.repeater = Some(Arc::new(Mutex::new(repeater)));
        }
        let keyspace = assignment.keyspace.map_or(0, |keyspace| keyspace.id);
        let worker = Worker {
            process: number,
            node: bound.map_or(0, |node| self.entrances.receiver(node)),
            keyspace,
            store,
            recorder: self.recorder.clone(),
            processes: self.processes.clone(),
        };
        // Each keyspace gets an independent workload, with its own seed and number of workers.
        let drawn = Settings {
            concurrency: assignment.group_size,
            seed: settings.seed.wrapping_add(keyspace << 32),
            ..settings.clone()
        };
        Ok((worker, Generator::new(&drawn, assignment.rank)))
    }

    /// Creates a worker with a long timeout. It uses `node`, or any node if that is `None`.
    fn patient(
        &self,
        node: Option<&Node>,
        keyspace: Option<&Keyspace>,
    ) -> Result<Worker, RunError> {
        let endpoints: Vec<&String> = match node {
            Some(node) => vec![&node.endpoint],
            None => self.nodes.iter().map(|node| &node.endpoint).collect(),
        };
        let mut client = crate::tls::client()
            .endpoints(endpoints)
            .discover(false)
            .timeout(FINAL_TIMEOUT);
        if let Some(keyspace) = keyspace {
            client = client.keyspace(&keyspace.name);
        }
        Ok(Worker {
            process: self.processes.fresh(),
            node: node.map_or(0, |node| node.id),
            keyspace: keyspace.map_or(0, |keyspace| keyspace.id),
            store: self.store(client.connect_lazy()?),
            recorder: self.recorder.clone(),
            processes: self.processes.clone(),
        })
    }

    pub(super) async fn set_up(&self) -> Result<(), RunError> {
        for keyspace in self.asked() {
            let mut worker = self.patient(None, keyspace)?;
            for op in workload::setup(&self.options.settings) {
                let done = worker.ask(&op, false).await;
                if done.kind != Kind::Ok {
                    let why = done.error.unwrap_or_default();
                    return Err(RunError::Setup(why));
                }
            }
        }
        Ok(())
    }

    /// Waits until all nodes serve. Returns the nodes that do not, each with the reason.
    pub(super) async fn recovered(
        &self,
        active: &ActiveFaults,
        nodes: &[Node],
    ) -> BTreeMap<NodeId, String> {
        let waits = nodes.iter().map(async |node| {
            let served = active
                .observer()
                .until_serving(&node.direct, RECOVERY_PATIENCE)
                .await;
            served.err().map(|why| (node.id, why))
        });
        let mut absent: BTreeMap<NodeId, String> = futures_util::future::join_all(waits)
            .await
            .into_iter()
            .flatten()
            .collect();
        absent.extend(active.ended_by_themselves().await);
        absent
    }

    /// Reads every key that the load used, through each node that serves. Returns the number of reads that were not
    /// started before the deadline.
    pub(super) async fn read_finally(
        &self,
        nodes: &[Node],
        absent: &BTreeMap<NodeId, String>,
    ) -> Result<usize, RunError> {
        let there: Vec<&Node> = nodes
            .iter()
            .filter(|node| !absent.contains_key(&node.id))
            .collect();
        if there.is_empty() {
            return Ok(0);
        }
        let deadline = Instant::now() + FINAL_READS_WITHIN.max(self.options.time);
        let ids: Vec<NodeId> = there.iter().map(|node| node.id).collect();
        let mut readers = JoinSet::new();
        for keyspace in self.asked() {
            let used = self.used(keyspace.map_or(0, |keyspace| keyspace.id));
            let reads = workload::final_reads(&self.options.settings, &ids, used.iter());
            let reads_by_node = there.iter().flat_map(|node| {
                let of_node = reads.iter().filter(|(id, _)| *id == node.id);
                let ops: Vec<Op> = of_node.map(|(_, op)| op.clone()).collect();
                let share = ops.len().div_ceil(FINAL_READERS / 3).max(1);
                let shares: Vec<Vec<Op>> = ops.chunks(share).map(<[Op]>::to_vec).collect();
                shares.into_iter().map(move |share| (*node, share))
            });
            for (node, share) in reads_by_node {
                let worker = self.patient(Some(node), keyspace)?;
                readers.spawn(async move { read_all(worker, &share, deadline).await });
            }
        }
        let mut left = 0;
        while let Some(ended) = readers.join_next().await {
            left += ended?;
        }
        Ok(left)
    }

    /// Returns all operations that have been invoked on a keyspace so far.
    fn used(&self, keyspace: KeyspaceId) -> Vec<Op> {
        self.recorder.with_events(|events| {
            let ops = events.iter().filter_map(|event| match &event.what {
                What::Client(client)
                    if client.kind == Kind::Invoke && client.keyspace == keyspace =>
                {
                    Some(client.op.clone())
                }
                _ => None,
            });
            ops.collect()
        })
    }

    /// Returns the final state of every replica. An `absent` node gets a state that contains its error.
    pub(super) async fn states(
        &self,
        active: &ActiveFaults,
        nodes: &[Node],
        absent: &BTreeMap<NodeId, String>,
        held: &Holders,
    ) -> Vec<NodeState> {
        let mut everywhere: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
        everywhere.retain(|node| !held.forwarders.contains(node));
        let holders: Vec<(KeyspaceId, Vec<NodeId>)> = match held.keyspaces.as_slice() {
            [] => vec![(0, everywhere)],
            some => some
                .iter()
                .map(|keyspace| {
                    let holders = everywhere.iter().copied();
                    let holders = holders.filter(|node| keyspace.voters.contains(node));
                    (keyspace.id, holders.collect())
                })
                .collect(),
        };
        let observer = active.observer();
        let asked = holders.iter().map(async |(keyspace, holders)| {
            let there = holders.iter().filter(|node| !absent.contains_key(node));
            let there: Vec<NodeId> = there.copied().collect();
            observer.states(&there, *keyspace, RECOVERY_PATIENCE).await
        });
        let mut states = futures_util::future::join_all(asked).await.concat();
        states.extend(states_of_absent(absent, &holders));
        states.sort_by_key(|state| (state.keyspace, state.node));
        states
    }
}

/// Executes final reads in sequence until the deadline, or until the node has stopped answering. Returns the number of
/// reads that were not started.
async fn read_all(mut worker: Worker, reads: &[Op], deadline: Instant) -> usize {
    let mut failures = 0;
    for (done, read) in reads.iter().enumerate() {
        if Instant::now() >= deadline || failures == FINAL_FAILURES_MAX {
            return reads.len() - done;
        }
        let is_answered = worker.ask(read, true).await.kind == Kind::Ok;
        failures = if is_answered { 0 } else { failures + 1 };
    }
    0
}

/// Returns an error state for each replica on an `absent` node. A node without replicas is listed under the first
/// keyspace, because a node that does not return must always be reported.
fn states_of_absent(
    absent: &BTreeMap<NodeId, String>,
    holders: &[(KeyspaceId, Vec<NodeId>)],
) -> Vec<NodeState> {
    let mut states = Vec::new();
    for (node, why) in absent {
        let held = holders.iter().filter(|(_, nodes)| nodes.contains(node));
        let mut held: Vec<KeyspaceId> = held.map(|(keyspace, _)| *keyspace).collect();
        if held.is_empty() {
            held.extend(holders.first().map(|(keyspace, _)| *keyspace));
        }
        states.extend(held.into_iter().map(|keyspace| NodeState {
            node: *node,
            keyspace,
            revision: 0,
            hash: 0,
            compact_revision: 0,
            error: Some(why.clone()),
        }));
    }
    states
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn nodes(count: u64, zones: u64) -> Vec<Node> {
        let node = |id| Node {
            id,
            zone: format!("zone-{}", (id - 1) % zones),
            endpoint: String::new(),
            direct: String::new(),
        };
        (1..=count).map(node).collect()
    }

    #[test]
    fn every_keyspace_is_asked_from_every_zone_and_node() {
        let nodes = nodes(6, 3);
        let keyspaces = Keyspace::planned(3, &nodes);
        let workers = 18;
        let assignments =
            (0..workers).map(|number| Assignment::of(number, workers, &nodes, &keyspaces));
        let assignments: Vec<Assignment<'_>> = assignments.collect();
        let asked: BTreeSet<(KeyspaceId, NodeId)> = assignments
            .iter()
            .map(|assignment| (assignment.keyspace.unwrap().id, assignment.node.id))
            .collect();
        assert_eq!(asked.len(), 18);
        assert!(
            assignments
                .iter()
                .all(|assignment| assignment.group_size == 6)
        );
        let first_nine: BTreeSet<(KeyspaceId, &str)> = assignments[..9]
            .iter()
            .map(|assignment| {
                (
                    assignment.keyspace.unwrap().id,
                    assignment.node.zone.as_str(),
                )
            })
            .collect();
        assert_eq!(first_nine.len(), 9);
    }

    #[test]
    fn an_absent_node_is_reported_even_without_a_replica() {
        let absent = [(5, "ended".to_owned()), (6, "ended".to_owned())].into();
        let holders = [(1, vec![1, 2, 3, 4, 5]), (2, vec![2, 3, 5])];
        let states = states_of_absent(&absent, &holders);
        assert!(states.iter().all(|state| state.error.is_some()));
        let states = states.iter().map(|state| (state.node, state.keyspace));
        assert_eq!(states.collect::<Vec<_>>(), [(5, 1), (5, 2), (6, 1)]);
    }

    /// Returns a worker whose every request fails.
    fn unanswered_worker(dir: &std::path::Path) -> Worker {
        let recorder = Recorder::create(&dir.join("history.jsonl")).unwrap();
        // No server listens on this port.
        let client = holdfast_client::Client::builder().endpoints(["127.0.0.1:1"]);
        Worker {
            process: 1,
            node: 1,
            keyspace: 0,
            store: Store {
                client: client
                    .discover(false)
                    .max_attempts(1)
                    .connect_lazy()
                    .unwrap(),
                prefix: String::new(),
                repeater: None,
                shape: Default::default(),
            },
            recorder: Arc::new(recorder),
            processes: Arc::new(Processes::after(1)),
        }
    }

    #[tokio::test]
    async fn a_final_reader_gives_up_on_a_node_that_does_not_answer() {
        let dir = tempfile::tempdir().unwrap();
        let reads = vec![Op::ReadCounter { key: 1 }; 10];
        let deadline = Instant::now() + FINAL_READS_WITHIN;
        assert_eq!(
            read_all(unanswered_worker(dir.path()), &reads, deadline).await,
            8
        );
    }

    #[tokio::test]
    async fn no_final_read_begins_after_the_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let worker = unanswered_worker(dir.path());
        let recorder = worker.recorder.clone();
        let reads = [Op::ReadCounter { key: 1 }, Op::ReadCounter { key: 2 }];
        assert_eq!(read_all(worker, &reads, Instant::now()).await, 2);
        assert!(recorder.with_events(<[_]>::is_empty));
    }

    #[test]
    fn workers_of_a_keyspace_are_counted_for_themselves() {
        let nodes = nodes(3, 3);
        let keyspaces = Keyspace::planned(3, &nodes);
        let mut ranks: BTreeMap<KeyspaceId, Vec<(u64, u64)>> = BTreeMap::new();
        for number in 0..10 {
            let assignment = Assignment::of(number, 10, &nodes, &keyspaces);
            let of = ranks.entry(assignment.keyspace.unwrap().id).or_default();
            of.push((assignment.rank, assignment.group_size));
        }
        assert_eq!(ranks[&1], [(0, 4), (1, 4), (2, 4), (3, 4)]);
        assert_eq!(ranks[&3], [(0, 3), (1, 3), (2, 3)]);
        let alone = Assignment::of(4, 10, &nodes, &[]);
        assert_eq!((alone.node.id, alone.rank, alone.group_size), (2, 4, 10));
    }
}
