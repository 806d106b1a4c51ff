//! The requests that the controller, the reconciler and deletions send to other nodes.
//!
//! The node's transport implements them, so this crate does not depend on the network.

use holdfast_consensus::raft::{GroupId, NodeId, TransportError, transport::BoxFuture};
use holdfast_proto::peer;

/// Sends placement requests to other nodes.
pub trait PlacementPeers: Send + Sync {
    /// Asks a node for the state of its groups and for its counts of client writes.
    fn placed(&self, node: NodeId) -> BoxFuture<Result<peer::PlacedResponse, TransportError>>;

    /// Returns whether a request of `node` has reached this process at its peer address.
    fn has_called(&self, node: NodeId) -> bool;

    /// Asks a node to transfer the leadership of a group.
    fn hand_over(
        &self,
        node: NodeId,
        request: peer::HandOverRequest,
    ) -> BoxFuture<Result<peer::HandOverResponse, TransportError>>;

    /// Asks a node to change the members of a group that it leads.
    fn change_members(
        &self,
        node: NodeId,
        request: peer::ChangeMembersRequest,
    ) -> BoxFuture<Result<peer::ChangeMembersResponse, TransportError>>;

    /// Asks a node for the members of a group. Only a confirmed leader returns them.
    fn members(
        &self,
        node: NodeId,
        group: GroupId,
    ) -> BoxFuture<Result<peer::MembersResponse, TransportError>>;

    /// Asks a node whether it has permanently dropped a group.
    fn has_dropped(
        &self,
        node: NodeId,
        group: GroupId,
    ) -> BoxFuture<Result<peer::DroppedResponse, TransportError>>;

    /// Asks a node for some of the locks of a sealed group.
    fn locks(
        &self,
        node: NodeId,
        request: peer::LocksRequest,
    ) -> BoxFuture<Result<peer::LocksResponse, TransportError>>;

    /// Asks the node that runs the placement controller to explain the placement of a keyspace.
    fn explain(
        &self,
        node: NodeId,
        request: peer::ExplainRequest,
    ) -> BoxFuture<Result<peer::ExplainResponse, TransportError>>;
}
