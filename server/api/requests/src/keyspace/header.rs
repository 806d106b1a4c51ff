//! Builds the header of a response.

use holdfast_proto::etcdserverpb::ResponseHeader;

use super::Replicas;

impl Replicas {
    /// Builds a response header with this node's cluster id and member id.
    pub fn header(&self, revision: i64, raft_term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.registry.members.cluster_id(),
            member_id: self.config.node.id,
            revision,
            raft_term,
        }
    }

    /// Adds the cluster id, member id and term to a header from the state machine, which sets only the revision.
    pub fn complete(&self, header: &mut Option<ResponseHeader>, raft_term: u64) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision, raft_term));
    }
}
