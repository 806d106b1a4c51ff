//! Finds the links that are down between nodes that are up.
//!
//! Leaders move around such a link, so nothing else shows it. And a node at one of its ends takes the other end for
//! dead, so its overview must not send an operator to a recovery.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::v1::{ActivityResponse, Finding};

use crate::{Kind, limits};

/// Each node that does not hear a peer, with that peer.
#[derive(Default)]
pub(crate) struct DeadLinks(BTreeSet<(u64, u64)>);

impl DeadLinks {
    pub(crate) fn of(activity: &ActivityResponse) -> Self {
        let members = activity
            .nodes
            .iter()
            .filter_map(|it| Some((it.member.as_ref()?.id, it)));
        let members = BTreeMap::from_iter(members);
        let unheard_by = Vec::from_iter(
            members
                .iter()
                .filter_map(|(id, it)| Some((*id, &it.condition.as_ref()?.unheard_peers_ms))),
        );
        // A node that has sent a report is its own witness.
        let has_witness = |peer| unheard_by.iter().any(|(_, it)| !it.contains_key(peer));
        let mut links = BTreeSet::new();
        for (id, unheard) in &unheard_by {
            for (peer, ms) in *unheard {
                if *ms > limits::LINK_DOWN_MS_MAX && members.contains_key(peer) && has_witness(peer)
                {
                    links.insert((*id, *peer));
                }
            }
        }
        Self(links)
    }

    /// Returns whether a dead link has this node at one of its ends. The node is then known to be up.
    pub(crate) fn end_at(&self, node: u64) -> bool {
        self.0
            .iter()
            .any(|(one, other)| node == *one || node == *other)
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.0.iter().map(|(id, peer)| {
            let text = format!(
                "it does not hear node {peer}, which is up; check the network between them"
            );
            Kind::LinkDown.of_node(*id, text)
        })
    }
}
