//! The mock's `Cluster` service, which returns etcd's member list.

use super::*;

#[tonic::async_trait]
impl Cluster for Service {
    async fn member_list(
        &self,
        _: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        self.world.travel(self.id).await;
        let nodes = self.world.nodes.lock().clone();
        let members = nodes.into_iter().map(|node| pb::Member {
            id: node.id,
            name: format!("n{}", node.id),
            client_ur_ls: vec![node.client_url],
            ..Default::default()
        });
        let members = members.collect();
        Ok(Response::new(pb::MemberListResponse {
            header: self.header(),
            members,
        }))
    }
}
