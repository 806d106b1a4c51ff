//! Holdfast's Users service: the default keyspace of a user.

use holdfast_access::{Change, Refusal};
use holdfast_keyspace::{SYSTEM, name, roster::features::USER_KEYSPACES};
use holdfast_proto::v1::{
    GetDefaultKeyspaceRequest, GetDefaultKeyspaceResponse, SetDefaultKeyspaceRequest,
    SetDefaultKeyspaceResponse, users_server::Users,
};
use tonic::{Request, Response, Status};

use super::{AuthService, check_reader};
use crate::{
    access::Caller,
    admin::keyspaces,
    status::{self, Reply},
};

impl AuthService {
    /// Checks that a user may get this default keyspace. The keyspace need not exist, as for a permission.
    fn check_default(&self, keyspace: &str) -> Result<(), Status> {
        if keyspace == SYSTEM {
            return Err(status::reserved_keyspace(SYSTEM));
        }
        name::check(keyspace).map_err(keyspaces::invalid)?;
        if self.0.registry.members.now().has_feature(USER_KEYSPACES) {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "holdfast: older nodes do not know default keyspaces; upgrade all nodes, and run \
             `holdfastctl feature enable {USER_KEYSPACES}`"
        )))
    }
}

#[tonic::async_trait]
impl Users for AuthService {
    async fn set_default_keyspace(
        &self,
        request: Request<SetDefaultKeyspaceRequest>,
    ) -> Reply<SetDefaultKeyspaceResponse> {
        let SetDefaultKeyspaceRequest { user, keyspace } = request.get_ref().clone();
        if !keyspace.is_empty() {
            self.check_default(&keyspace)?;
        }
        let change = Change::SetDefaultKeyspace { user, keyspace };
        self.change(&request, change).await?;
        Ok(Response::new(SetDefaultKeyspaceResponse {}))
    }

    async fn get_default_keyspace(
        &self,
        request: Request<GetDefaultKeyspaceRequest>,
    ) -> Reply<GetDefaultKeyspaceResponse> {
        let (caller, name) = (Caller::of(request.extensions()), &request.get_ref().user);
        let keyspace = if name.is_empty() {
            let policy = self.0.access.policies.known();
            let own = policy.default_keyspace(&caller.identity);
            own.unwrap_or_default().to_owned()
        } else {
            caller.is_about(format_args!("user {name}"));
            let policy = self.current_policy(&request).await?;
            check_reader(&policy, &caller.identity, |own| own == name)?;
            let user = policy.record().users.get(name);
            let user = user.ok_or_else(|| status::refused(Refusal::UserNotFound))?;
            user.default_keyspace.clone()
        };
        Ok(Response::new(GetDefaultKeyspaceResponse { keyspace }))
    }
}
