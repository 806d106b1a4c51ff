//! The two calls of etcd's Auth service with which clients find out that authentication is off.
//!
//! A client that was given a user name goes on without a token after this exact refusal.

use std::sync::Arc;

use holdfast_proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
    auth_server::Auth,
};
use tonic::{Request, Response, Status};

use super::{context::ServiceContext, elsewhere::Elsewhere};

/// Says that authentication is off.
pub(super) struct AuthService(pub(super) Arc<ServiceContext>);

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_status(
        &self,
        request: Request<AuthStatusRequest>,
    ) -> Result<Response<AuthStatusResponse>, Status> {
        let header = match self.0.group(&request).await {
            Ok(group) => {
                let term = group.leadership().borrow().term;
                self.0.header(group.read().0.revisions.current, term)
            }
            Err(refusal) => match Elsewhere::of(&refusal) {
                Some(elsewhere) => self.0.header_if_known(elsewhere.keyspace()).await,
                None => return Err(refusal),
            },
        };
        Ok(Response::new(AuthStatusResponse {
            header: Some(header),
            enabled: false,
            // As in an etcd whose users and roles were never changed.
            auth_revision: 1,
        }))
    }

    async fn authenticate(
        &self,
        _: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        Err(Status::failed_precondition(
            "etcdserver: authentication is not enabled",
        ))
    }
}
