//! Sends the queries of the placement controller to other nodes.

use std::time::Duration;

use holdfast_consensus::raft::{GroupId, NodeId, TransportError, transport::BoxFuture};
use holdfast_controller::placement::PlacementPeers;
use holdfast_proto::peer;

use super::{GrpcTransport, client::within};
use crate::limits;

impl PlacementPeers for GrpcTransport {
    fn placed(&self, node: NodeId) -> BoxFuture<Result<peer::PlacedResponse, TransportError>> {
        let client = self.member(node).map(|p| p.client.clone());
        let patience = self.patience_with(node, limits::PLACED_WITHIN);
        Box::pin(async move {
            let mut client = client?;
            let answer = client.placed(peer::PlacedRequest {});
            within(node, patience, answer).await
        })
    }

    fn has_called(&self, node: NodeId) -> bool {
        self.heard.ever(node)
    }

    fn change_members(
        &self,
        node: NodeId,
        request: peer::ChangeMembersRequest,
    ) -> BoxFuture<Result<peer::ChangeMembersResponse, TransportError>> {
        let client = self.member(node).map(|p| p.client.clone());
        let patience =
            limits::MEMBERS_CHANGE_MAX + self.patience_with(node, limits::PEER_PROBE_MAX);
        Box::pin(async move { within(node, patience, { client? }.change_members(request)).await })
    }

    fn members(
        &self,
        node: NodeId,
        group_id: GroupId,
    ) -> BoxFuture<Result<peer::MembersResponse, TransportError>> {
        let client = self.member(node).map(|p| p.client.clone());
        let request = peer::MembersRequest { group_id };
        let patience = self.patience(limits::READ_INDEX_MAX + limits::PEER_PROBE_MAX);
        Box::pin(async move { within(node, patience, { client? }.members(request)).await })
    }

    fn has_dropped(
        &self,
        node: NodeId,
        group_id: GroupId,
    ) -> BoxFuture<Result<peer::DroppedResponse, TransportError>> {
        let client = self.member(node).map(|p| p.client.clone());
        let request = peer::DroppedRequest { group_id };
        let patience = self.patience_with(node, limits::PLACED_WITHIN);
        Box::pin(async move { within(node, patience, { client? }.dropped(request)).await })
    }

    fn locks(
        &self,
        node: NodeId,
        request: peer::LocksRequest,
    ) -> BoxFuture<Result<peer::LocksResponse, TransportError>> {
        let client = self.member(node).map(|p| p.client.clone());
        let patience = self.patience_with(node, holdfast_keyspace::limits::LOCKS_PAGE_WAIT_MAX);
        Box::pin(async move { within(node, patience, { client? }.locks(request)).await })
    }

    fn explain(
        &self,
        node: NodeId,
        request: peer::ExplainRequest,
    ) -> BoxFuture<Result<peer::ExplainResponse, TransportError>> {
        let client = self.member(node).map(|p| p.client.clone());
        let patience = self.patience_with(node, limits::PLACED_WITHIN);
        Box::pin(async move { within(node, patience, { client? }.explain(request)).await })
    }

    fn hand_over(
        &self,
        node: NodeId,
        request: peer::HandOverRequest,
    ) -> BoxFuture<Result<peer::HandOverResponse, TransportError>> {
        let client = self.member(node).map(|p| p.client.clone());
        let transfer = self.patience(Duration::from_millis(limits::HANDOVER_MS_MAX));
        let patience = transfer + self.patience_with(node, limits::PEER_PROBE_MAX);
        Box::pin(async move { within(node, patience, { client? }.hand_over(request)).await })
    }
}
