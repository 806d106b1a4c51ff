//! Questions about the members of a cluster that servers and clients share.

use crate::v1::{Member, MemberState, Roster};

impl Roster {
    /// The member with this id.
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The members that have started and still use their id. Only these exchange messages.
    pub fn nodes(&self) -> impl Iterator<Item = &Member> {
        let started = self.members.iter().filter(|member| member.has_started());
        started.filter(|member| member.state() != MemberState::Replaced)
    }

    /// One of [`Self::nodes`].
    pub fn node(&self, id: u64) -> Option<&Member> {
        self.nodes().find(|member| member.id == id)
    }

    /// Whether this is the cluster with that id, or was recovered from it.
    pub fn continues(&self, cluster_id: u64) -> bool {
        self.cluster_id == cluster_id || self.former_cluster_ids.contains(&cluster_id)
    }

    /// Whether a feature is enabled.
    pub fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|feature| feature == name)
    }
}

impl Member {
    /// False for an id that is reserved for a node that has not joined yet.
    pub fn has_started(&self) -> bool {
        !self.client_url.is_empty()
    }

    /// Whether the member has this peer URL. The scheme does not count, because it changes when a node gets a certificate.
    pub fn is_at(&self, peer_url: &str) -> bool {
        self.peer_url.rsplit("://").next() == peer_url.rsplit("://").next()
    }

    /// Whether the id is about to be removed from the roster.
    pub fn is_departing(&self) -> bool {
        matches!(self.state(), MemberState::Leaving | MemberState::Replaced)
    }
}
