//! Which voters reach each other, as far as this node knows.
//!
//! A link is broken if one of its ends suspects the other, or has found that it drops large messages. Leadership goes
//! only to a voter that reaches a quorum, and best to one that reaches all.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_detector::Suspicions;

use super::Group;
use crate::raft::{NodeId, Voters};

/// The links that carry heartbeats, but no large messages. Each pair has the node that found it first.
pub(super) type Blocked = Arc<BTreeSet<(NodeId, NodeId)>>;

fn is_blocked(blocked: &Blocked, one: NodeId, other: NodeId) -> bool {
    blocked.contains(&(one, other)) || blocked.contains(&(other, one))
}

/// The links between the voters of one group. A link of which nothing is known counts as working.
#[derive(Clone, Copy)]
pub(super) struct Links<'a> {
    suspicions: &'a Suspicions,
    blocked: &'a Blocked,
    voters: &'a Voters,
}

impl<'a> Links<'a> {
    pub(super) fn new(
        suspicions: &'a Suspicions,
        blocked: &'a Blocked,
        voters: &'a Voters,
    ) -> Self {
        Self {
            suspicions,
            blocked,
            voters,
        }
    }

    /// Returns whether two nodes exchange messages of every size.
    pub(super) fn works(self, one: NodeId, other: NodeId) -> bool {
        self.suspicions.suspicion(one, other).is_none()
            && self.suspicions.suspicion(other, one).is_none()
            && !is_blocked(self.blocked, one, other)
    }

    /// Returns the number of voters that `node` reaches, itself included.
    pub(super) fn reach(self, node: NodeId) -> usize {
        let voters = self.voters.iter();
        voters.filter(|voter| self.works(node, **voter)).count()
    }

    pub(super) fn reaches_quorum(self, node: NodeId) -> bool {
        self.voters.is_quorum(|voter| self.works(node, voter))
    }

    /// Returns whether this node hears a voter that reaches both a quorum and the voter `target`.
    pub(super) fn has_detour(self, target: NodeId) -> bool {
        let me = self.suspicions.me();
        let leads_there = |via: NodeId| {
            self.suspicions.hears(via)
                && self.works(me, via)
                && self.works(via, target)
                && self.reaches_quorum(via)
        };
        self.voters.contains(&target) && self.voters.iter().any(|via| leads_there(*via))
    }

    /// Returns whether `node` reaches no quorum, although its heartbeats may show one.
    pub(super) fn is_blocked_off(self, node: NodeId) -> bool {
        let mut voters = self.voters.iter();
        voters.any(|voter| is_blocked(self.blocked, node, *voter)) && !self.reaches_quorum(node)
    }
}

impl Group {
    /// Returns the peers that answer this node's heartbeats, but not its large messages. All groups of a node agree.
    pub fn blocked_peers(&self) -> Vec<NodeId> {
        let blocked = self.blocked_links.read();
        let own = blocked.iter().filter(|(from, _)| *from == self.node_id);
        own.map(|(_, peer)| *peer).collect()
    }

    /// Returns whether either end has found that the link to `peer` drops large messages.
    pub fn is_blocked_from(&self, peer: NodeId) -> bool {
        is_blocked(&self.blocked_links.read(), self.node_id, peer)
    }

    /// Returns whether this node exchanges messages of every size with a quorum of the voters.
    pub(super) fn reaches_quorum(&self) -> bool {
        let suspicions = self.suspicions.borrow().clone();
        let (blocked, voters) = (self.blocked_links(), self.raft.voters());
        Links::new(&suspicions, &blocked, &voters).reaches_quorum(self.node_id)
    }

    pub(super) fn blocked_links(&self) -> Blocked {
        self.blocked_links.read().clone()
    }

    pub(super) fn set_blocked_links(&self, blocked: &Blocked) {
        self.blocked_links.write().clone_from(blocked);
    }
}
