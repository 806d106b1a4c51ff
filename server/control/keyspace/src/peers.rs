//! The requests that the controller, the reconciler and deletions send to other nodes.
//!
//! The node's transport implements them, so this crate does not know the network.

use holdfast_consensus::raft::{GroupId, NodeId, TransportError, transport::BoxFuture};
use holdfast_proto::peer;

/// How the controller reaches the other nodes.
pub trait PlacementPeers: Send + Sync {
    /// What a node knows of the groups that it leads, and what it took from clients.
    fn placed(&self, node: NodeId) -> BoxFuture<Result<peer::PlacedResponse, TransportError>>;

    /// Has a node hand over the leadership of a group.
    fn hand_over(
        &self,
        node: NodeId,
        request: peer::HandOverRequest,
    ) -> BoxFuture<Result<peer::HandOverResponse, TransportError>>;

    /// Has a node change the members of a group that it leads.
    fn change_members(
        &self,
        node: NodeId,
        request: peer::ChangeMembersRequest,
    ) -> BoxFuture<Result<peer::ChangeMembersResponse, TransportError>>;

    /// Who the members of a group are, if a node leads it.
    fn members(
        &self,
        node: NodeId,
        group: GroupId,
    ) -> BoxFuture<Result<peer::MembersResponse, TransportError>>;

    /// Whether a node has dropped a group for good.
    fn has_dropped(
        &self,
        node: NodeId,
        group: GroupId,
    ) -> BoxFuture<Result<peer::DroppedResponse, TransportError>>;

    /// Asks a node that decides about placement why a keyspace is where it is.
    fn explain(
        &self,
        node: NodeId,
        request: peer::ExplainRequest,
    ) -> BoxFuture<Result<peer::ExplainResponse, TransportError>>;
}
