//! etcd's Auth service and Holdfast's Tokens service: users, roles, permissions and tokens. The access check (the gate)
//! has already checked that the caller may call the method.

mod restores;
mod users;

use std::{
    sync::Arc,
    time::{Instant, SystemTime},
};

use holdfast_access::{Change, Identity, Policy, ROOT, Refusal};
use holdfast_api_requests::{
    caller::{Access, Caller},
    deadline,
    features::enable_features,
    keyspace::Replicas,
    status::{self, Reply},
};
use holdfast_config::Config;
use holdfast_controller::membership::MembershipError;
use holdfast_identity::DataDir;
use holdfast_keyspace::{DEFAULT, Keyspaces, Registry, roster::features};
use holdfast_proto::{
    etcdserverpb::{self as pb, ResponseHeader, auth_server::Auth},
    registry::RoleRecord,
    v1::{
        RaiseAuthRevisionRequest, RaiseAuthRevisionResponse, RotateSecretRequest,
        RotateSecretResponse, tokens_server::Tokens,
    },
};
use holdfast_transport::roster_exchange::Gossip;
use tonic::{Request, Response, Status};

/// Serves etcd's Auth API.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct AuthService {
    pub config: Arc<Config>,
    pub data: Arc<DataDir>,
    pub keyspaces: Arc<Keyspaces>,
    pub registry: Arc<Registry>,
    pub gossip: Arc<Gossip>,
    pub access: Arc<Access>,
    pub replicas: Arc<Replicas>,
}

impl AuthService {
    /// Builds the response header. Users belong to the whole cluster, so auth calls never wait for a keyspace. The
    /// revision is 0 if the keyspace does not run on this node.
    fn header<T>(&self, request: &Request<T>) -> Option<ResponseHeader> {
        self.header_of(self.replicas.keyspace_of(request).ok())
    }

    fn header_of(&self, keyspace: Option<&str>) -> Option<ResponseHeader> {
        let group = keyspace.and_then(|name| self.keyspaces.by_name(name));
        let (revision, term) = group.map_or((0, 0), |group| {
            let (published, _) = group.read();
            (published.revisions.current, published.term)
        });
        Some(self.replicas.header(revision, term))
    }

    async fn change<T: Sync>(
        &self,
        request: &Request<T>,
        change: Change,
    ) -> Result<Option<ResponseHeader>, Status> {
        let caller = Caller::of(request.extensions());
        caller.is_about(&change);
        caller.acts_on(change.keyspace());
        self.access.audit_request(caller, &change);
        let deadline = deadline::of_step(request.metadata());
        self.access
            .policies
            .change(&caller.identity, std::slice::from_ref(&change), deadline)
            .await?;
        Ok(self.header(request))
    }

    async fn current_policy<T: Sync>(&self, request: &Request<T>) -> Result<Arc<Policy>, Status> {
        let policies = &self.access.policies;
        policies
            .catch_up(deadline::of_step(request.metadata()))
            .await?;
        Ok(policies.known())
    }

    /// Returns whether `root` has no password, as `auth.found_with_root` adds it. `user add` may then replace it, so
    /// that the usual steps to switch authentication on work in such a cluster too.
    fn has_root_of_founding(&self) -> bool {
        let policy = self.access.policies.known();
        let root = policy.record().users.get(ROOT);
        self.config.auth.found_with_root && root.is_some_and(|it| it.password_hash.is_empty())
    }

    /// Enables the cluster's auth feature. This ensures that no node runs an older version, which would admit every
    /// caller.
    async fn enable_feature(&self, deadline: Instant) -> Result<(), Status> {
        let roster = self.registry.members.now();
        if roster.has_feature(features::AUTH) {
            return Ok(());
        }
        if !roster.has_feature(features::MEMBERS) {
            return Err(status::membership(MembershipError::NotEnabled));
        }
        let names = [features::AUTH.to_owned()];
        enable_features(&self.gossip, &self.data, &names, deadline).await
    }
}

/// Checks that the caller may read a user or a role. Root may read all. Another user passes if `is_own` returns true
/// for that user's name.
fn check_reader(
    policy: &Policy,
    identity: &Identity,
    is_own: impl FnOnce(&str) -> bool,
) -> Result<(), Status> {
    if identity.user().is_some_and(|user| is_own(user)) {
        return Ok(());
    }
    policy.check_root(identity).map_err(status::refused)
}

/// Returns a role, if the caller has it or is root.
fn read_role<'a>(
    policy: &'a Policy,
    caller: &Caller,
    name: &str,
) -> Result<&'a RoleRecord, Status> {
    caller.is_about(format_args!("role {name}"));
    let record = policy.record();
    let has_role = |own: &str| {
        let user = record.users.get(own);
        user.is_some_and(|user| user.roles.iter().any(|role| role == name))
    };
    check_reader(policy, &caller.identity, has_role)?;
    let role = record.roles.get(name);
    role.ok_or_else(|| status::refused(Refusal::RoleNotFound))
}

#[tonic::async_trait]
impl Tokens for AuthService {
    async fn rotate_secret(
        &self,
        request: Request<RotateSecretRequest>,
    ) -> Reply<RotateSecretResponse> {
        self.change(&request, Change::RotateSecret).await?;
        Ok(Response::new(RotateSecretResponse {}))
    }

    async fn raise_auth_revision(
        &self,
        request: Request<RaiseAuthRevisionRequest>,
    ) -> Reply<RaiseAuthRevisionResponse> {
        let change = self.access.tokens.raise_above(request.get_ref().above);
        self.change(&request, change).await?;
        Ok(Response::new(RaiseAuthRevisionResponse {}))
    }
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Reply<pb::AuthEnableResponse> {
        // Try the change on a copy of the policy first, so that a request that will fail does not enable the auth
        // feature.
        let mut trial = self.current_policy(&request).await?.record().clone();
        Change::Enable.apply(&mut trial).map_err(status::refused)?;
        self.enable_feature(deadline::of_step(request.metadata()))
            .await?;
        let header = self.change(&request, Change::Enable).await?;
        restores::note_authentication(&self.registry, deadline::of_step(request.metadata())).await;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Reply<pb::AuthStatusResponse> {
        let policy = self.access.policies.newest_or_known().await?;
        Ok(Response::new(pb::AuthStatusResponse {
            header: self.header(&request),
            enabled: policy.is_enabled(),
            auth_revision: policy.record().revision,
        }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Reply<pb::AuthenticateResponse> {
        let (access, pb::AuthenticateRequest { name, password }) =
            (&self.access, request.get_ref());
        Caller::of(request.extensions()).is_about(format_args!("user {name}"));
        let policy = access.policies.newest_or_known().await?;
        if !policy.is_enabled() {
            // After exactly this error, an etcd client that has a user name continues without a token.
            return Err(status::refused(Refusal::NotEnabled));
        }
        let stored = policy
            .record()
            .users
            .get(name)
            .map(|user| user.password_hash.clone());
        let verified = access.passwords.verify(password.clone(), stored).await;
        verified.map_err(status::refused)?;
        let token = access.tokens.issue(&policy, name, SystemTime::now());
        // Use the header of the keyspace that the token will select. Patroni discards every response whose Raft term is
        // lower than the highest that it has seen.
        let keyspace = if Caller::of(request.extensions()).implied_keyspace.is_some() {
            let user = Identity::User {
                name: name.as_str().into(),
                signed_in_at: None,
            };
            policy.default_keyspace(&user).or(Some(DEFAULT))
        } else {
            self.replicas.keyspace_of(&request).ok()
        };
        Ok(Response::new(pb::AuthenticateResponse {
            header: self.header_of(keyspace),
            token: token.ok_or_else(|| {
                status::not_served("tokens are not issued here, because auth.token has no priv-key")
            })?,
        }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Reply<pb::AuthUserAddResponse> {
        let asked = request.get_ref();
        let password_hash = if asked.options.is_some_and(|options| options.no_password) {
            String::new()
        } else {
            let hash = self
                .access
                .passwords
                .hash(asked.password.clone(), &asked.hashed_password);
            hash.await.map_err(status::refused)?
        };
        let user = asked.name.clone();
        let change = if user == ROOT && self.has_root_of_founding() {
            Change::ResetRootPassword { password_hash }
        } else {
            Change::AddUser {
                user,
                password_hash,
            }
        };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Reply<pb::AuthUserChangePasswordResponse> {
        let asked = request.get_ref();
        let hash = self
            .access
            .passwords
            .hash(asked.password.clone(), &asked.hashed_password);
        let (user, password_hash) = (asked.name.clone(), hash.await.map_err(status::refused)?);
        let change = Change::SetPassword {
            user,
            password_hash,
        };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Reply<pb::AuthUserGetResponse> {
        let policy = self.current_policy(&request).await?;
        let name = &request.get_ref().name;
        let caller = Caller::of(request.extensions());
        caller.is_about(format_args!("user {name}"));
        check_reader(&policy, &caller.identity, |own| own == name)?;
        let user = policy.record().users.get(name);
        let user = user.ok_or_else(|| status::refused(Refusal::UserNotFound))?;
        Ok(Response::new(pb::AuthUserGetResponse {
            header: self.header(&request),
            roles: user.roles.clone(),
        }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Reply<pb::AuthUserListResponse> {
        let policy = self.current_policy(&request).await?;
        let users = policy.record().users.keys().cloned().collect();
        let header = self.header(&request);
        Ok(Response::new(pb::AuthUserListResponse { header, users }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Reply<pb::AuthRoleGetResponse> {
        let policy = self.current_policy(&request).await?;
        let name = &request.get_ref().role;
        let role = read_role(&policy, Caller::of(request.extensions()), name)?;
        let keyspace = self.replicas.keyspace_of(&request)?;
        let here = role
            .permissions
            .iter()
            .filter(|held| held.keyspace == keyspace);
        Ok(Response::new(pb::AuthRoleGetResponse {
            header: self.header(&request),
            perm: here.filter_map(|held| held.perm.clone()).collect(),
            holdfast_permissions: role.permissions.clone(),
        }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Reply<pb::AuthRoleListResponse> {
        let policy = self.current_policy(&request).await?;
        let roles = policy.record().roles.keys().cloned().collect();
        let header = self.header(&request);
        Ok(Response::new(pb::AuthRoleListResponse { header, roles }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Reply<pb::AuthRoleGrantPermissionResponse> {
        let (asked, keyspace) = (request.get_ref(), self.replicas.keyspace_of(&request)?);
        // Check only the syntax of the name, because the keyspace may be created later.
        holdfast_keyspace::name::check(keyspace).map_err(|why| {
            status::bad_metadata(holdfast_proto::metadata::KEYSPACE, &why.to_string())
        })?;
        let change = Change::GrantPermission {
            role: asked.name.clone(),
            keyspace: keyspace.to_owned(),
            permission: asked
                .perm
                .clone()
                .ok_or_else(|| status::refused(Refusal::PermissionNotGiven))?,
        };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse {
            header,
        }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Reply<pb::AuthRoleRevokePermissionResponse> {
        let asked = request.get_ref();
        let change = Change::RevokePermission {
            role: asked.role.clone(),
            keyspace: self.replicas.keyspace_of(&request)?.to_owned(),
            key: asked.key.clone(),
            end: asked.range_end.clone(),
        };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse {
            header,
        }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Reply<pb::AuthDisableResponse> {
        let header = self.change(&request, Change::Disable).await?;
        let lifted = self
            .registry
            .lift_protections(deadline::of_step(request.metadata()));
        lifted.await.map_err(status::registry)?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Reply<pb::AuthUserDeleteResponse> {
        let user = request.get_ref().name.clone();
        let header = self.change(&request, Change::DeleteUser { user }).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Reply<pb::AuthUserGrantRoleResponse> {
        let pb::AuthUserGrantRoleRequest { user, role } = request.get_ref().clone();
        let change = Change::GrantRole { user, role };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Reply<pb::AuthUserRevokeRoleResponse> {
        let pb::AuthUserRevokeRoleRequest { name, role } = request.get_ref().clone();
        let change = Change::RevokeRole { user: name, role };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Reply<pb::AuthRoleAddResponse> {
        let role = request.get_ref().name.clone();
        let header = self.change(&request, Change::AddRole { role }).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Reply<pb::AuthRoleDeleteResponse> {
        let role = request.get_ref().role.clone();
        let header = self.change(&request, Change::DeleteRole { role }).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }
}
