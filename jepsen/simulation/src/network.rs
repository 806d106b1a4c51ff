//! The links between the simulated nodes, and the processes at their ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use holdfast_consensus::{
    group::{Failover, Group},
    raft::NodeId,
};
use parking_lot::Mutex;

/// One start of a node. After a crash, its tasks may still run, but it sends and receives nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ProcessId {
    pub node: NodeId,
    pub session: u64,
}

/// The parts of a running node that answer messages.
#[derive(Clone)]
pub struct Process {
    pub id: ProcessId,
    pub group: Arc<Group>,
    pub failover: Arc<Failover>,
}

/// The current faults of the links. A link is a pair of sender and receiver.
#[derive(Default)]
pub struct LinkFaults {
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// The longest random time that is added to each message.
    pub jitter_ms: u64,
    /// The probability that a message is lost. A loss also ends its stream, as with TCP.
    pub loss: f64,
}

/// Where the nodes are.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The zone of each node, from node 1 on, as one of the letters a, b and c.
    pub zones: &'static str,
    /// The round trips between a and b, a and c, and b and c.
    pub round_trips_ms: [u64; 3],
}

impl Layout {
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + Clone + use<> {
        1..=self.zones.len() as NodeId
    }

    pub fn zone(&self, node: NodeId) -> char {
        self.zones.as_bytes()[node as usize - 1].into()
    }

    pub fn round_trip(&self, from: NodeId, to: NodeId) -> Duration {
        let (from, to) = (self.zone(from), self.zone(to));
        Duration::from_millis(match (from.min(to), from.max(to)) {
            ('a', 'b') => self.round_trips_ms[0],
            ('a', 'c') => self.round_trips_ms[1],
            ('b', 'c') => self.round_trips_ms[2],
            _ => 0,
        })
    }
}

pub struct Network {
    pub layout: Layout,
    pub faults: Mutex<LinkFaults>,
    pub processes: Mutex<BTreeMap<NodeId, Process>>,
}

impl Network {
    pub fn new(layout: Layout) -> Arc<Self> {
        Arc::new(Self {
            layout,
            faults: Mutex::default(),
            processes: Mutex::default(),
        })
    }

    pub fn process(&self, node: NodeId) -> Option<Process> {
        self.processes.lock().get(&node).cloned()
    }

    pub fn runs(&self, id: ProcessId) -> bool {
        let processes = self.processes.lock();
        processes.get(&id.node).is_some_and(|it| it.id == id)
    }

    /// Returns the running node that leads in the highest term.
    pub fn leader(&self) -> Option<Process> {
        let processes = self.processes.lock();
        let leads = |it: &&Process| it.group.leadership().borrow().leader == Some(it.id.node);
        let leaders = processes.values().filter(leads);
        leaders
            .max_by_key(|it| it.group.leadership().borrow().term)
            .cloned()
    }

    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.faults.lock().cut.contains(&(from, to))
    }

    /// Returns how long a message takes that is sent now, or `None` if it is lost.
    pub fn delay(&self, from: ProcessId, to: NodeId) -> Option<Duration> {
        let is_sent = self.runs(from) && !self.is_cut(from.node, to);
        let faults = self.faults.lock();
        let jitter = Duration::from_millis(rand::random_range(0..=faults.jitter_ms));
        let delay = self.layout.round_trip(from.node, to) / 2 + jitter;
        (is_sent && !rand::random_bool(faults.loss)).then_some(delay)
    }
}
