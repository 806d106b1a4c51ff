//! The Sessions service: registers clients, so that they can retry writes safely.

use std::sync::Arc;

use holdfast_api_requests::{
    caller::{Access, Caller},
    deadline,
    keyspace::Replicas,
    status::{self, Reply},
};
use holdfast_mvcc::{REGISTRATION, SLOTS_PER_CLIENT};
use holdfast_proto::{
    command::{Command, Register, answer::Result as Outcome, command::Op},
    v1::{RegisterRequest, RegisterResponse, sessions_server::Sessions},
};
use tonic::{Request, Response, Status};

/// Implements the gRPC service `Sessions`, which issues client ids for retry-safe writes.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct SessionsService {
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
}

#[tonic::async_trait]
impl Sessions for SessionsService {
    async fn register(&self, request: Request<RegisterRequest>) -> Reply<RegisterResponse> {
        let deadline = deadline::of_step(request.metadata());
        let group = self.replicas.group(&request).await?;
        if let Err(why) = group.members().raised_to(REGISTRATION, deadline).await {
            // The state machine version cannot be raised without a leader. Report that as a temporary error.
            return Err(match group.leadership().borrow().leader {
                None => status::no_leader(),
                Some(_) => status::not_raised(&why),
            });
        }
        let command = Command {
            op: Some(Op::Register(Register {
                nonce: rand::random(),
            })),
            ..Default::default()
        };
        let proposed = group
            .propose(command, deadline)
            .await
            .map_err(|e| status::group(&e))?;
        match proposed.answer.result {
            Some(Outcome::Register(registered)) => {
                let client_id = std::str::from_utf8(&registered.client_id);
                let client_id = client_id
                    .map_err(|_| Status::internal("holdfast: the client id is not text"))?;
                let identity = &Caller::of(request.extensions()).identity;
                Ok(Response::new(RegisterResponse {
                    client_id: self
                        .access
                        .policies
                        .known()
                        .sign_client_id(client_id, identity),
                    requests_in_flight_max: SLOTS_PER_CLIENT,
                }))
            }
            Some(Outcome::Error(error)) => Err(status::answered(&error)),
            _ => Err(Status::internal("holdfast: the registration has no answer")),
        }
    }
}
