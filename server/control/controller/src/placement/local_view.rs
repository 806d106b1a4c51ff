//! Answers other nodes' questions about placement: which groups this node leads, and how far away its peers are.
//!
//! While the controller runs on this node, it also explains why a keyspace is where it is.

use std::{sync::Arc, time::Duration};

use holdfast_consensus::raft::NodeId;
use holdfast_placement::{KeyspaceId, Memory, Observed, explain};
use holdfast_proto::{peer, v1};
use parking_lot::Mutex;

use super::{placed_here, topology};
use holdfast_keyspace::Keyspaces;

/// What this node can tell. It belongs to the node and outlives each time that the controller works on it.
pub struct LocalView {
    node: NodeId,
    keyspaces: Arc<Keyspaces>,
    reporter: holdfast_detector::Reporter,
    /// What the controller looked at last; nothing while it does not work here.
    latest: Mutex<Option<Latest>>,
}

/// What the controller decided from last, and what it remembers.
struct Latest {
    observed: Arc<Observed>,
    memory: Arc<Mutex<Memory>>,
}

/// The controller works on this node for as long as this is there.
pub(super) struct Deciding<'a>(&'a LocalView);

impl Drop for Deciding<'_> {
    fn drop(&mut self) {
        *self.0.latest.lock() = None;
    }
}

impl Deciding<'_> {
    /// Takes note of a look.
    pub(super) fn looked(&self, observed: &Arc<Observed>, memory: &Arc<Mutex<Memory>>) {
        *self.0.latest.lock() = Some(Latest {
            observed: observed.clone(),
            memory: memory.clone(),
        });
    }
}

impl LocalView {
    /// Tells of the groups of a node and of what its failure detector measured.
    pub fn new(
        node: NodeId,
        keyspaces: Arc<Keyspaces>,
        reporter: holdfast_detector::Reporter,
    ) -> Self {
        Self {
            node,
            keyspaces,
            reporter,
            latest: Mutex::default(),
        }
    }

    /// The groups of this node.
    pub fn keyspaces(&self) -> &Arc<Keyspaces> {
        &self.keyspaces
    }

    /// Says that the controller works here from now on.
    pub(super) fn decides(&self) -> Deciding<'_> {
        Deciding(self)
    }

    /// What this node leads, and how far away the others are.
    pub fn placed(&self) -> peer::PlacedResponse {
        let reports = self.reporter.report();
        let round_trips = reports.iter().filter_map(|report| {
            Some(peer::RoundTrip {
                node_id: report.node,
                round_trip_us: micros(report.round_trip?),
            })
        });
        peer::PlacedResponse {
            round_trips: round_trips.collect(),
            outages: Some(topology::outages(&reports)),
            ..placed_here(&self.keyspaces)
        }
    }

    /// Why a keyspace is where it is, or why this node does not know.
    pub fn explain(&self, request: &peer::ExplainRequest) -> peer::ExplainResponse {
        let me = self.node;
        let unknown = |why: String| peer::ExplainResponse {
            explanation: None,
            unknown_because: why,
        };
        let latest = self.latest.lock();
        let Some(Latest { observed, memory }) = &*latest else {
            return unknown(format!("node {me} has not looked at any keyspace yet"));
        };
        let (observed, memory) = (observed.clone(), memory.clone());
        drop(latest);
        match explanation(&observed, &memory.lock(), request.group_id) {
            Some(explanation) => peer::ExplainResponse {
                explanation: Some(v1::Explanation {
                    decided_by: me,
                    ..explanation
                }),
                unknown_because: String::new(),
            },
            None => unknown(format!("node {me} has not looked at that keyspace yet")),
        }
    }
}

/// Microseconds, as far as they are counted.
pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// An explanation in the words of the API, without what only the registry knows.
pub(super) fn explanation(
    observed: &Observed,
    memory: &Memory,
    keyspace: KeyspaceId,
) -> Option<v1::Explanation> {
    let explained = explain(observed, memory, keyspace)?;
    let voters = |placed: Vec<holdfast_placement::Placed>| {
        let voters = placed.into_iter().map(|voter| v1::ExplainedVoter {
            node_id: voter.node,
            zone: voter.zone,
            reason: voter.reason,
        });
        voters.collect()
    };
    Some(v1::Explanation {
        keyspace: explained.name,
        group_id: explained.keyspace,
        owner: String::new(),
        home: explained.home.unwrap_or_default(),
        home_saw: explained.saw.unwrap_or_default(),
        leader: explained.leader.unwrap_or(0),
        wanted_leader: explained.wanted_leader.unwrap_or(0),
        leader_reason: explained.leader_reason,
        voters: voters(explained.voters),
        joining: voters(explained.joining),
        next: explained.next.unwrap_or_default(),
        waits: explained.waits,
        risks: explained.risks,
        decided_by: 0,
    })
}
