//! The mock's `Maintenance` service, which reports the leader and a hash.

use super::*;

#[tonic::async_trait]
impl Maintenance for Service {
    async fn status(
        &self,
        _: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let (leader, raft_term) = *self.world.leader.lock();
        Ok(Response::new(pb::StatusResponse {
            header: self.header(),
            leader,
            raft_term,
            ..Default::default()
        }))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        let revision = request.into_inner().revision;
        Ok(Response::new(pb::HashKvResponse {
            header: self.header(),
            hash: 0xabc0 + revision as u32,
            ..Default::default()
        }))
    }
}
