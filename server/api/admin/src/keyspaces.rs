//! The Keyspaces service: lets operators read and change the replicated list of keyspaces (the registry).

use std::{sync::Arc, time::Instant};

use holdfast_api_requests::{
    caller::Caller,
    deadline::{self, before},
    forward::Forwarder,
    keyspace::{Replicas, linearizable},
    read_shape::staleness_ms,
    status::{self, Reply, bad_argument},
};
use holdfast_config::Config;
use holdfast_consensus::raft::NodeId;
use holdfast_controller::placement::reports::Reports;
use holdfast_detector::Reporter;
use holdfast_keyspace::{
    ChangeError, Contents, Registry, name, placement_spec, replacement::skip_former_revisions,
    revisions, stale_rights,
};
use holdfast_proto::v1::{
    AlterKeyspaceRequest, AlterKeyspaceResponse, CreateKeyspaceRequest, CreateKeyspaceResponse,
    DescribeKeyspaceRequest, DescribeKeyspaceResponse, DropKeyspaceRequest, DropKeyspaceResponse,
    Keyspace, KeyspaceSettings, ListKeyspacesRequest, ListKeyspacesResponse,
    PlacementHistoryRequest, PlacementHistoryResponse, Replica, keyspaces_server::Keyspaces,
};
use tonic::{Request, Response, Status};

use crate::limits;

/// Implements the gRPC service `Keyspaces`, which creates, lists, alters and drops keyspaces.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct KeyspacesService {
    pub config: Arc<Config>,
    pub keyspaces: Arc<holdfast_keyspace::Keyspaces>,
    pub reporter: Reporter,
    pub registry: Arc<Registry>,
    pub placement: Arc<Reports>,
    pub forwarder: Arc<Forwarder>,
    pub replicas: Arc<Replicas>,
}

impl KeyspacesService {
    /// Returns this node's current view of the cluster's nodes.
    pub(crate) fn cluster(&self) -> holdfast_placement::Cluster {
        self.placement.observer.cluster()
    }

    /// Returns whether this node is a voter of the keyspace. The local replica may not run yet.
    fn is_here(&self, keyspace: &Keyspace) -> bool {
        keyspace.voters.contains(&self.config.node.id)
    }

    /// Waits until a dropped keyspace has stopped serving, then frees its name. On timeout, returns the nodes that may
    /// still serve it. On success, returns an empty list.
    pub(crate) async fn until_free(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Vec<NodeId>, ChangeError> {
        let registry = &self.registry;
        let contents = registry.read(deadline).await?;
        let Some(ending) = contents.ending.get(name) else {
            return Ok(Vec::new());
        };
        let roster = registry.members.now();
        let is_member = |node| roster.node(node).is_some();
        let (keyspaces, peers) = (self.keyspaces.clone(), self.placement.peers.clone());
        let has_dropped =
            holdfast_keyspace::drop_query(self.config.node.id, keyspaces, peers, ending.group);
        let wait = before(deadline).min(self.reporter.deadline(limits::KEYSPACE_START_WAIT_MAX));
        match ending.until_over(is_member, has_dropped, wait).await {
            Ok(()) => {
                registry.free(name, ending, deadline).await?;
                Ok(Vec::new())
            }
            Err(nodes) => Ok(nodes),
        }
    }

    /// Waits until the keyspace answers a linearizable read. Returns false if it does not by the deadline.
    async fn serves(&self, keyspace: &Keyspace, deadline: Instant) -> bool {
        if !self.is_here(keyspace) {
            let revision = self.forwarder.revision_elsewhere(&keyspace.name, deadline);
            return revision.await.is_ok();
        }
        match self.replicas.started_group(&keyspace.name, deadline).await {
            Some(group) => {
                let skipped = skip_former_revisions(&self.registry, &group, deadline).await;
                skipped.is_ok() && group.linearizable(deadline).await.is_ok()
            }
            None => false,
        }
    }
}

/// Copies the settings named in `fields` from `given` to `settings`. Fails for an unknown name.
fn take(
    settings: &mut KeyspaceSettings,
    given: &KeyspaceSettings,
    fields: &[String],
) -> Result<(), String> {
    for field in fields {
        match field.as_str() {
            "home" => settings.home.clone_from(&given.home),
            "failover" => settings.failover.clone_from(&given.failover),
            "zones" => settings.zones.clone_from(&given.zones),
            "survive" => settings.survive = given.survive,
            "replicas" => settings.replicas = given.replicas,
            "owner" => settings.owner.clone_from(&given.owner),
            "rto_ms" => settings.rto_ms = given.rto_ms,
            "bytes_max" => settings.bytes_max = given.bytes_max,
            "requests_per_second_max" => {
                settings.requests_per_second_max = given.requests_per_second_max;
            }
            "rpo_ms" => settings.rpo_ms = given.rpo_ms,
            "availability_ppm" => settings.availability_ppm = given.availability_ppm,
            "latency" => settings.latency = given.latency,
            "auto_compaction" => settings.auto_compaction = given.auto_compaction,
            "stale_rights" => settings.stale_rights = given.stale_rights,
            other => {
                let other = placement_spec::beginning(other);
                return Err(format!(
                    "fields: {other} is not one of home, failover, survive, replicas, owner, rto_ms, rpo_ms, \
                     availability_ppm, latency, bytes_max, requests_per_second_max, auto_compaction, zones, stale_rights"
                ));
            }
        }
    }
    Ok(())
}

#[tonic::async_trait]
impl Keyspaces for KeyspacesService {
    async fn create(
        &self,
        request: Request<CreateKeyspaceRequest>,
    ) -> Reply<CreateKeyspaceResponse> {
        Caller::of(request.extensions()).is_about_keyspace(&request.get_ref().name);
        let deadline = deadline::of_step(request.metadata());
        let request = request.into_inner();
        let settings = request.settings.unwrap_or_default();
        name::check(&request.name).map_err(bad_argument)?;
        placement_spec::check(&settings).map_err(bad_argument)?;
        let cluster = self.cluster();
        let registry = &self.registry;
        let place = |contents: &Contents| {
            let (mut settings, roster) = (settings.clone(), registry.members.now());
            let all_serve = self.config.auth.serve_stale_rights;
            stale_rights::choose_for_new(&mut settings, &roster, all_serve)?;
            placement_spec::check_feature(&settings, &roster)?;
            placement_spec::place(&request.name, &settings, &cluster, contents)
        };
        let mut created = registry.create(&request.name, place, deadline).await;
        if matches!(created, Err(ChangeError::Deletion(_))) {
            let left = self.until_free(&request.name, deadline).await;
            if left.map_err(status::registry)?.is_empty() {
                created = registry.create(&request.name, place, deadline).await;
            }
        }
        let keyspace = created.map_err(status::registry)?;
        tracing::info!(
            keyspace = keyspace.name,
            group = keyspace.group_id,
            voters = ?keyspace.voters,
            "keyspace created"
        );
        let serves = self.serves(&keyspace, before(deadline)).await;
        Ok(Response::new(CreateKeyspaceResponse {
            keyspace: Some(keyspace),
            serves,
        }))
    }

    async fn list(&self, request: Request<ListKeyspacesRequest>) -> Reply<ListKeyspacesResponse> {
        let deadline = deadline::of_step(request.metadata());
        let contents = self.registry.read(deadline).await;
        let contents = contents.map_err(status::registry)?;
        Ok(Response::new(ListKeyspacesResponse {
            keyspaces: contents.keyspaces.values().cloned().collect(),
        }))
    }

    async fn describe(
        &self,
        request: Request<DescribeKeyspaceRequest>,
    ) -> Reply<DescribeKeyspaceResponse> {
        Caller::of(request.extensions()).is_about_keyspace(&request.get_ref().name);
        let deadline = deadline::of_step(request.metadata());
        let name = request.into_inner().name;
        name::check(&name).map_err(bad_argument)?;
        let described = self.registry.describe(&name, deadline).await;
        let keyspace = described.map_err(status::registry)?;
        let replica = self.keyspaces.by_name(&name).map(|group| {
            // Read the staleness first, so that it also bounds the age of the revision that is read next.
            let staleness = group.reads().staleness();
            Replica {
                node_id: self.config.node.id,
                revision: group.read().0.revisions.current,
                staleness_ms: staleness.map(staleness_ms),
            }
        });
        Ok(Response::new(DescribeKeyspaceResponse {
            keyspace: Some(keyspace),
            replica,
        }))
    }

    async fn alter(&self, request: Request<AlterKeyspaceRequest>) -> Reply<AlterKeyspaceResponse> {
        Caller::of(request.extensions()).is_about_keyspace(&request.get_ref().name);
        let deadline = deadline::of_step(request.metadata());
        let request = request.into_inner();
        let given = request.settings.unwrap_or_default();
        // Validate the request before reading the registry.
        name::check(&request.name).map_err(bad_argument)?;
        take(&mut KeyspaceSettings::default(), &given, &request.fields).map_err(bad_argument)?;
        placement_spec::check(&given).map_err(bad_argument)?;
        let cluster = self.cluster();
        let alter = |contents: &Contents, keyspace: &mut Keyspace| {
            let settings = keyspace.settings.get_or_insert_default();
            let (before, roster) = (settings.clone(), self.registry.members.now());
            take(settings, &given, &request.fields).map_err(ChangeError::Refused)?;
            stale_rights::choose_for_altered(&before, settings, &request.fields, &roster)?;
            placement_spec::check_feature(settings, &roster)?;
            placement_spec::check_altered(keyspace, &request.fields, &cluster, contents)
        };
        let altered = self.registry.alter(&request.name, alter, deadline).await;
        let keyspace = altered.map_err(status::registry)?;
        tracing::info!(keyspace = keyspace.name, fields = ?request.fields, "keyspace altered");
        Ok(Response::new(AlterKeyspaceResponse {
            keyspace: Some(keyspace),
        }))
    }

    async fn drop(&self, request: Request<DropKeyspaceRequest>) -> Reply<DropKeyspaceResponse> {
        Caller::of(request.extensions()).is_about_keyspace(&request.get_ref().name);
        let deadline = deadline::of_step(request.metadata());
        let DropKeyspaceRequest {
            name,
            confirm,
            force,
            keep_rights,
        } = request.into_inner();
        if name == holdfast_keyspace::SYSTEM {
            return Err(status::reserved_keyspace(&name));
        }
        name::check(&name).map_err(bad_argument)?;
        if confirm != name {
            let confirm = placement_spec::beginning(&confirm);
            return Err(bad_argument(format_args!(
                "confirm = {confirm}: must be the name of the keyspace that is to be dropped with all its \
                 data, {name:?}"
            )));
        }
        if !force {
            self.check_unused(&name, deadline).await?;
        }
        let dropped = if keep_rights {
            self.registry.drop_keyspace(&name, deadline).await
        } else {
            self.registry.drop_with_rights(&name, deadline).await
        };
        let keyspace = dropped.map_err(status::registry)?;
        tracing::info!(
            keyspace = name,
            group = keyspace.group_id,
            "keyspace dropped"
        );
        // If waiting for the replicas to stop fails, report that no voter has confirmed the drop.
        let left = self.until_free(&name, deadline).await;
        Ok(Response::new(DropKeyspaceResponse {
            not_heard_by: left.unwrap_or(keyspace.voters),
        }))
    }

    async fn history(
        &self,
        request: Request<PlacementHistoryRequest>,
    ) -> Reply<PlacementHistoryResponse> {
        let deadline = deadline::of_step(request.metadata());
        let keyspace = request.into_inner().keyspace;
        let keyspace = Some(keyspace.as_str()).filter(|name| !name.is_empty());
        let records = self.registry.placement_decisions(keyspace, deadline).await;
        Ok(Response::new(PlacementHistoryResponse {
            records: records.map_err(status::registry)?,
        }))
    }
}

impl KeyspacesService {
    /// Refuses to drop a keyspace that was ever written to.
    async fn check_unused(&self, name: &str, deadline: Instant) -> Result<(), Status> {
        let described = self.registry.describe(name, deadline).await;
        let described = described.map_err(status::registry)?;
        let is_here = self.is_here(&described);
        let owner = described.settings.clone().unwrap_or_default().owner;
        let owner = match owner.as_str() {
            "" => String::new(),
            owner => format!(" (owner: {owner})"),
        };
        let revision = if is_here {
            let Some(group) = self.replicas.started_group(name, deadline).await else {
                return Err(Status::failed_precondition(format!(
                    "holdfast: keyspace {name:?}{owner} does not run on this node, which cannot check whether it is \
                     in use; ask another node, or force the drop"
                )));
            };
            linearizable(&group, deadline).await?;
            group.read().0.revisions.current
        } else {
            self.forwarder.revision_elsewhere(name, deadline).await?
        };
        if !revisions::is_empty(&described, revision) {
            return Err(Status::failed_precondition(format!(
                "holdfast: keyspace {name:?}{owner} is in use: it is at revision {revision}; force the drop to \
                 delete it anyway"
            )));
        }
        Ok(())
    }
}
