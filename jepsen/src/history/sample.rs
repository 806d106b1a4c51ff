//! Constructors of events and histories for tests.

use super::{ClientEvent, Event, FaultEvent, History, Kind, NodeId, Op, Phase, Reply, What};

impl ClientEvent {
    /// Creates an event of the load phase, on node 1 and in the default keyspace, without an error message.
    pub(crate) fn new(process: u64, kind: Kind, op: Op, reply: Option<Reply>) -> Self {
        Self {
            process,
            node: 1,
            keyspace: 0,
            kind,
            op,
            reply,
            error: None,
            last: false,
        }
    }

    /// Like [`Self::new`], but an *ok* event gets an empty reply and other events get none.
    pub(crate) fn plain(process: u64, kind: Kind, op: Op) -> Self {
        Self::new(process, kind, op, (kind == Kind::Ok).then(Reply::default))
    }
}

impl History {
    /// Builds a history from pairs of time and event, and numbers the events in the given order.
    pub(crate) fn timed(events: impl IntoIterator<Item = (u64, What)>) -> Self {
        let event = |(index, (time, what))| Event { index, time, what };
        let events = (0..).zip(events).map(event).collect();
        Self { events }
    }
}

impl FaultEvent {
    /// Creates a fault event without a description.
    pub(crate) fn new(nemesis: &str, fault: u64, phase: Phase, nodes: &[NodeId]) -> Self {
        Self {
            nemesis: nemesis.to_owned(),
            fault,
            phase,
            nodes: nodes.to_vec(),
            detail: String::new(),
        }
    }
}
