//! The mock's `Sessions` service, which assigns client ids for retries.

use super::*;

#[tonic::async_trait]
impl Sessions for Service {
    async fn register(
        &self,
        _: Request<v1::RegisterRequest>,
    ) -> Result<Response<v1::RegisterResponse>, Status> {
        let mut state = self.world.state.lock();
        let client_id = format!("{:032x}", state.registered.len() + 1);
        state.registered.push(client_id.clone());
        Ok(Response::new(v1::RegisterResponse {
            client_id,
            requests_in_flight_max: 128,
        }))
    }
}
