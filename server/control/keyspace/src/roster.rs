//! The members of the cluster, as this node knows them.
//!
//! ```text
//!   registry/members in the system keyspace ─┐              ┌─▶ connections, failure detector
//!   identity.json, at the start ─────────────┼─▶ Members ───┼─▶ placement, member lists
//!   peers that have a newer roster ──────────┘              └─▶ identity.json
//! ```
//!
//! The record in the system keyspace is the truth, and [`changes`] has its rules. Every other source is a copy of a
//! committed record, so the highest version wins. Peers are a source because a node that was away may not know the
//! present leader, and would refuse its entries.
//!
//! A cluster that an older program founded has no record until the feature `members` is enabled. Until then, each node
//! takes the members from its configuration.

pub mod changes;
pub mod features;

use std::{collections::BTreeMap, sync::Arc};

use holdfast_config::Config;
use holdfast_consensus::raft::NodeId;
use holdfast_proto::v1::{Member, Roster};
use tokio::sync::watch;

/// The newest roster that this node has seen.
pub struct Members(watch::Sender<Arc<Roster>>);

impl Members {
    /// Starts with this roster.
    pub fn new(roster: Roster) -> Self {
        Self(watch::Sender::new(Arc::new(roster)))
    }

    /// The roster now.
    pub fn now(&self) -> Arc<Roster> {
        self.0.borrow().clone()
    }

    /// Follows the roster.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Roster>> {
        self.0.subscribe()
    }

    /// The id that clients see. 0 until this node knows its cluster.
    pub fn cluster_id(&self) -> u64 {
        self.0.borrow().cluster_id
    }

    /// The zone of each member that has started.
    pub fn zones(&self) -> BTreeMap<NodeId, String> {
        let roster = self.now();
        let started = roster.members.iter().filter(|member| member.has_started());
        started
            .map(|member| (member.id, member.zone.clone()))
            .collect()
    }

    /// Sets the roster that the founders have agreed on.
    pub fn found(&self, roster: Roster) {
        self.0.send_replace(Arc::new(roster));
    }

    /// Takes a committed roster if it is of this cluster and newer.
    pub fn adopt(&self, roster: &Roster) {
        self.0.send_if_modified(|known| {
            let is_newer = roster.cluster_id == known.cluster_id && roster.version > known.version;
            if is_newer {
                *known = Arc::new(roster.clone());
            }
            is_newer
        });
    }

    /// Uses a member's new address until the next version. The record cannot change while no quorum can connect.
    pub fn has_moved(&self, id: NodeId, peer_url: &str) {
        self.0.send_if_modified(|known| {
            if holdfast_config::url_problem(peer_url).is_some() {
                return false;
            }
            let is_stale = |member: &Member| member.id == id && member.peer_url != peer_url;
            let Some(at) = known.members.iter().position(is_stale) else {
                return false;
            };
            Arc::make_mut(known).members[at].peer_url = peer_url.to_owned();
            true
        });
    }
}

/// The initial members of a configuration.
pub fn initial_roster(config: &Config, cluster_id: u64) -> Roster {
    let members = config.cluster.members.iter().map(|member| Member {
        id: member.id,
        name: changes::default_name(member.id),
        zone: member.zone.clone(),
        peer_url: member.peer_url.clone(),
        client_url: member.client_url.clone(),
        first_id: member.id,
        ..Member::default()
    });
    let mut members: Vec<Member> = members.collect();
    members.sort_by_key(|member| member.id);
    Roster {
        cluster_id,
        next_id: members.last().map_or(1, |last| last.id.saturating_add(1)),
        founders: members.iter().map(|member| member.id).collect(),
        members,
        ..Roster::default()
    }
}
