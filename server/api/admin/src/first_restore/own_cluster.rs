//! The calls that a node makes to its own cluster for a restore. They use the node's rights, and bypass the client
//! port.

use std::{sync::Arc, time::Instant};

use futures_util::future::BoxFuture;
use holdfast_access::{Change, Identity, ROOT};
use holdfast_api_requests::{caller::Access, phase::PortState, status};
use holdfast_archiver::{Backups, accounts_of};
use holdfast_backup::time;
use holdfast_config::Config;
use holdfast_controller::membership::Membership;
use holdfast_keyspace::{
    ChangeError, Contents, DEFAULT_GROUP, Keyspaces, Registry, roster::features,
};
use holdfast_proto::{
    registry::FirstRestoreRecord,
    v1::{LoadRequest, RestoreRequest, RestoreResponse},
};
use holdfast_restore::{
    Addition, Live, LiveKeyspace,
    limits::REQUEST_TIME_MAX,
    load::{self, Cluster},
};
use holdfast_rpcs::Rpc;
use tonic::{Code, Status};

use super::Failure;
use crate::{
    backup::{self, BackupsService, loading::load},
    limits,
};

/// The parts of this node that the first restore uses to access its own cluster.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct OwnCluster {
    pub config: Arc<Config>,
    pub keyspaces: Arc<Keyspaces>,
    pub port: Arc<PortState>,
    pub registry: Arc<Registry>,
    pub membership: Arc<Membership>,
    pub backups: Arc<Backups>,
    pub access: Arc<Access>,
    pub reporter: holdfast_detector::Reporter,
    pub service: Arc<BackupsService>,
}

/// The message of a status, without its code and metadata.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message())]
pub struct Refusal(#[from] Status);

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        Self(status::registry(error))
    }
}

/// Makes a call. If it `may_repeat`, it is made again while its keyspace is not available.
async fn call<T, F>(may_repeat: bool, attempt: impl Fn(Instant) -> F) -> Result<T, Refusal>
where
    F: Future<Output = Result<T, Status>>,
{
    let give_up_at = Instant::now() + REQUEST_TIME_MAX;
    loop {
        match attempt(Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT).await {
            Err(status)
                if may_repeat
                    && status.code() == Code::Unavailable
                    && Instant::now() < give_up_at =>
            {
                tokio::time::sleep(limits::PASSED_AGAIN_AFTER).await;
            }
            answer => return Ok(answer?),
        }
    }
}

async fn restore(
    service: &BackupsService,
    name: &str,
    request: &RestoreRequest,
    deadline: Instant,
) -> Result<RestoreResponse, Status> {
    if service.forwarder.restores_here(Rpc::BackupsRestore, name) {
        return backup::restore(service, name, request, deadline).await;
    }
    service
        .forwarder
        .call_elsewhere(Rpc::BackupsRestore, name, request, deadline)
        .await
}

impl Cluster for OwnCluster {
    type Error = Refusal;

    fn restore(
        &self,
        keyspace: &str,
        request: RestoreRequest,
    ) -> BoxFuture<'static, Result<RestoreResponse, Refusal>> {
        let (service, name) = (self.service.clone(), keyspace.to_owned());
        let is_check = request.begin.as_ref().is_some_and(|it| it.check_only);
        Box::pin(async move {
            call(is_check, |deadline| {
                restore(&service, &name, &request, deadline)
            })
            .await
        })
    }

    fn load(
        &self,
        keyspace: &str,
        request: LoadRequest,
    ) -> BoxFuture<'static, Result<(), Refusal>> {
        let (service, name) = (self.service.clone(), keyspace.to_owned());
        Box::pin(
            async move { call(true, |deadline| load(&service, &name, &request, deadline)).await },
        )
    }
}

impl OwnCluster {
    /// Refuses clients with the given reason, or admits them if it is `None`.
    pub fn hold(&self, why: Option<String>) {
        if self.keyspaces.held_because() != why {
            let is_held = why.is_some();
            self.keyspaces.hold(why);
            self.port.hold(is_held);
        }
    }

    /// Brings the local copies of the registry and of the users up to date. Returns the registry.
    pub(super) async fn catch_up(&self) -> Result<Arc<Contents>, Refusal> {
        let deadline = super::deadline();
        let contents = self.registry.read(deadline).await?;
        self.access.policies.catch_up(deadline).await?;
        Ok(contents)
    }

    /// Returns whether the cluster is as it was founded: without keys, further keyspaces, or users besides a `root`
    /// that has no password.
    pub async fn is_empty(&self) -> Result<bool, Refusal> {
        let contents = self.catch_up().await?;
        let policy = self.access.policies.known();
        let mut users = policy.record().users.iter();
        let has_users = users.any(|(name, user)| name != ROOT || !user.password_hash.is_empty());
        match Vec::from_iter(contents.keyspaces.values())[..] {
            [only] if only.group_id == DEFAULT_GROUP && !has_users => {
                Ok(!load::has_data(self, &only.name).await?)
            }
            _ => Ok(false),
        }
    }

    /// Returns whether this cluster was created by recovering another cluster.
    pub fn is_recovered(&self) -> bool {
        !self.registry.members.now().former_cluster_ids.is_empty()
    }

    /// Returns whether this node still runs a keyspace that the registry has dropped, such as the empty `default`.
    pub fn runs_dropped_keyspace(&self) -> Result<bool, ChangeError> {
        let system = self.registry.system().ok_or(ChangeError::NotRunning)?;
        let contents = self.registry.local(&system)?;
        Ok(self
            .keyspaces
            .all()
            .iter()
            .any(|it| contents.dropped.contains(it.id())))
    }

    /// Returns the record of the first restore and its revision, if it says that this node is running the restore.
    pub fn own_claim(&self) -> Option<(FirstRestoreRecord, i64)> {
        let claim = self.registry.first_restore().ok();
        claim.filter(|(record, _)| record.runner == self.config.node.id && !record.is_over)
    }

    /// Changes the record of the first restore. Fails if another node has taken the restore over.
    pub async fn record(
        &self,
        change: impl FnOnce(&mut FirstRestoreRecord),
    ) -> Result<(), Failure> {
        let (registry, deadline) = (&self.registry, super::deadline());
        registry.read(deadline).await?;
        if let Some((mut record, read_at)) = self.own_claim() {
            change(&mut record);
            if registry
                .write_first_restore(&record, read_at, deadline)
                .await?
            {
                return Ok(());
            }
        }
        Err("another node has taken the restore over".into())
    }

    /// Returns the current state of this cluster, as far as it is needed to plan a restore.
    pub async fn live(&self) -> Result<Live, Refusal> {
        let contents = self.catch_up().await?;
        let cluster = self.backups.archive_id(super::deadline()).await?;
        let roster = self.registry.members.now();
        let mut live = Live {
            now_ms: time::now_ms(),
            cluster: Some(cluster),
            accounts: accounts_of(self.access.policies.known().record()),
            voters: Some(roster.nodes().filter(|it| !it.is_reader()).count()),
            zones: self.registry.members.zones().into_values().collect(),
            ..Live::default()
        };
        for (name, record) in &contents.keyspaces {
            // A keyspace answers no read before the first restore. A restore that replaces nothing needs no exact
            // revision, so use 1.
            let revision = (!load::has_data(self, name).await?).then_some(1);
            let keyspace = LiveKeyspace {
                record: record.clone(),
                revision,
                history: None,
            };
            live.keyspaces.insert(name.clone(), keyspace);
        }
        Ok(live)
    }

    /// Applies all additions of users, roles and permissions in one write.
    pub async fn add_users(&self, additions: Vec<Addition>) -> Result<(), Refusal> {
        let deadline = super::deadline();
        if additions.contains(&Addition::Enable) {
            // Every version that supports a first restore also supports users. So a node that is down need not confirm
            // the auth feature.
            let (names, roster) = ([features::AUTH.to_owned()], self.registry.members.now());
            let enabled = self.membership.enable(&names, &roster, deadline);
            enabled.await.map_err(status::membership)?;
        }
        let raise = |above| self.access.tokens.raise_above(above);
        let changes = Vec::from_iter(additions.into_iter().map(|it| change_for(it, raise)));
        let policies = &self.access.policies;
        Ok(policies.change(&Identity::Node, &changes, deadline).await?)
    }
}

/// Converts an item that the restore adds into a change of the auth policy. `raise` builds the change that raises the
/// auth revision.
pub(super) fn change_for(addition: Addition, raise: impl Fn(u64) -> Change) -> Change {
    match addition {
        Addition::Revision { above } => raise(above),
        Addition::Right { role, right } => Change::GrantRight { role, right },
        Addition::Role { role } => Change::AddRole { role },
        Addition::Permission {
            role,
            keyspace,
            permission,
        } => Change::GrantPermission {
            role,
            keyspace,
            permission,
        },
        Addition::User {
            user,
            password_hash,
        } => Change::AddUser {
            user,
            password_hash: String::from_utf8_lossy(&password_hash).into_owned(),
        },
        Addition::DefaultKeyspace { user, keyspace } => {
            Change::SetDefaultKeyspace { user, keyspace }
        }
        Addition::Grant { user, role } => Change::GrantRole { user, role },
        Addition::Enable => Change::Enable,
    }
}
