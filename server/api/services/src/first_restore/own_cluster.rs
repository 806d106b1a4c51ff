//! The calls of a restore, as a node makes them to its own cluster: with its own rights, and past the held client port.

use std::{sync::Arc, time::Instant};

use futures_util::future::BoxFuture;
use holdfast_access::{Change, Identity};
use holdfast_archiver::accounts_of;
use holdfast_backup::time;
use holdfast_keyspace::{ChangeError, Contents, DEFAULT_GROUP, roster::features};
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
    admin::{
        backup::{self, loading::load},
        membership,
    },
    context::ServiceContext,
    limits, status,
};

pub(super) struct OwnCluster(pub Arc<ServiceContext>);

/// The message of a status, without its code and metadata.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message())]
pub(super) struct Refusal(#[from] Status);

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
    context: &Arc<ServiceContext>,
    name: &str,
    request: &RestoreRequest,
    deadline: Instant,
) -> Result<RestoreResponse, Status> {
    if context.restores_here(Rpc::BackupsRestore, name) {
        return backup::restore(context, name, request, deadline).await;
    }
    context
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
        let (context, name) = (self.0.clone(), keyspace.to_owned());
        let is_check = request.begin.as_ref().is_some_and(|it| it.check_only);
        Box::pin(async move {
            call(is_check, |deadline| {
                restore(&context, &name, &request, deadline)
            })
            .await
        })
    }

    fn load(
        &self,
        keyspace: &str,
        request: LoadRequest,
    ) -> BoxFuture<'static, Result<(), Refusal>> {
        let (context, name) = (self.0.clone(), keyspace.to_owned());
        Box::pin(
            async move { call(true, |deadline| load(&context, &name, &request, deadline)).await },
        )
    }
}

impl OwnCluster {
    /// Keeps clients away for this reason, or lets them in.
    pub fn hold(&self, why: Option<String>) {
        if self.0.keyspaces.held_because() != why {
            let is_held = why.is_some();
            self.0.keyspaces.hold(why);
            self.0.port.hold(is_held);
        }
    }

    /// Brings the local copies of the registry and of the users up to date. Returns the registry.
    async fn catch_up(&self) -> Result<Arc<Contents>, Refusal> {
        let deadline = super::deadline();
        let contents = self.0.registry.read(deadline).await;
        let contents = contents.map_err(status::registry)?;
        self.0.access.policies.catch_up(deadline).await?;
        Ok(contents)
    }

    /// Returns whether the cluster is as it was founded: without keys, users or further keyspaces.
    pub async fn is_empty(&self) -> Result<bool, Refusal> {
        let (context, contents) = (&self.0, self.catch_up().await?);
        let has_users = !context.access.policies.known().record().users.is_empty();
        match Vec::from_iter(contents.keyspaces.values())[..] {
            [only] if only.group_id == DEFAULT_GROUP && !has_users => {
                Ok(!load::has_data(self, &only.name).await?)
            }
            _ => Ok(false),
        }
    }

    /// Returns whether a recovery has made this cluster from another one.
    pub fn is_recovered(&self) -> bool {
        !self.0.registry.members.now().former_cluster_ids.is_empty()
    }

    /// Returns whether this node still runs a keyspace that the registry has dropped, such as the empty `default`.
    pub fn runs_dropped_keyspace(&self) -> Result<bool, ChangeError> {
        let system = self.0.registry.system().ok_or(ChangeError::NotRunning)?;
        let contents = self.0.registry.local(&system)?;
        Ok(self
            .0
            .keyspaces
            .all()
            .iter()
            .any(|it| contents.dropped.contains(it.id())))
    }

    /// Returns the record and its revision, while it names this node as the runner.
    pub fn own_claim(&self) -> Option<(FirstRestoreRecord, i64)> {
        let claim = self.0.registry.first_restore().ok();
        claim.filter(|(record, _)| record.runner == self.0.config.node.id && !record.is_over)
    }

    /// Changes the record. Fails if another node has taken the restore over.
    pub async fn record(
        &self,
        change: impl FnOnce(&mut FirstRestoreRecord),
    ) -> Result<(), Failure> {
        let (registry, deadline) = (&self.0.registry, super::deadline());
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

    /// Returns what a plan must know about this cluster.
    pub async fn live(&self) -> Result<Live, Refusal> {
        let (context, contents) = (&self.0, self.catch_up().await?);
        let cluster = context.backups.archive_id(super::deadline()).await;
        let roster = context.registry.members.now();
        let mut live = Live {
            now_ms: time::now_ms(),
            cluster: Some(cluster.map_err(status::registry)?),
            accounts: accounts_of(context.access.policies.known().record()),
            voters: Some(roster.nodes().filter(|it| !it.is_reader()).count()),
            zones: context.registry.members.zones().into_values().collect(),
            ..Live::default()
        };
        for (name, record) in &contents.keyspaces {
            // A held keyspace answers no read, and a plan that replaces nothing needs no exact revision.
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

    /// Makes all additions in one write.
    pub async fn add_users(&self, additions: Vec<Addition>) -> Result<(), Refusal> {
        let (context, deadline) = (&self.0, super::deadline());
        if additions.contains(&Addition::Enable) {
            // Every version that can hold its clients knows users, so a node that is down need not confirm it.
            let (names, roster) = ([features::AUTH.to_owned()], context.registry.members.now());
            let enabled = context.membership.enable(&names, &roster, deadline);
            enabled.await.map_err(membership::refused)?;
        }
        let raise = |above| context.access.tokens.raise_above(above);
        let changes = Vec::from_iter(additions.into_iter().map(|it| change_for(it, raise)));
        let policies = &context.access.policies;
        Ok(policies.change(&Identity::Node, &changes, deadline).await?)
    }
}

/// Returns the change that makes an addition. `raise` gives the one for the auth revision.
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
