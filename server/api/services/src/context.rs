//! The state that all services of a node share, and the first steps of every request.
//!
//! These steps find the request's keyspace and group, its deadline and its retry id.

mod authority;
#[cfg(test)]
mod fuzz;

use std::{
    sync::{Arc, OnceLock},
    time::{Instant, SystemTime},
};

use bytes::Bytes;
use holdfast_access::{UsesKeys, audit::AuditLog};
use holdfast_archiver::Backups;
use holdfast_config::Config;
use holdfast_consensus::group::{Group, GroupError};
use holdfast_controller::{membership::Membership, placement::reports::Reports};
use holdfast_detector::Reporter;
use holdfast_identity::DataDir;
use holdfast_integrity::Integrity;
use holdfast_keyspace::{Contents, Keyspaces, Lifecycle, Registry};
use holdfast_monitor::Monitor;
use holdfast_net::tls::NodeTls;
use holdfast_planted::planted;
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::ResponseHeader,
    metadata::{CLIENT_ID, HAS_LEADER, KEYSPACE, REQUEST_SEQ, RETRY},
};
use holdfast_standing::Standing;
use holdfast_transport::{Forwarded, Participation, roster_exchange::Gossip};
use http::{Extensions, HeaderMap};
use tokio::sync::watch;
use tonic::{Request, Status, metadata::MetadataMap};

pub(super) use self::authority::Authority;
use super::{
    access::{Access, Caller},
    status,
};
use crate::{
    build,
    limits::{self, REQUEST_TIMEOUT_DEFAULT},
};
use crate::{
    etcd::{kv::large_reads::LargeReads, watch::budget::WatchBudget},
    forward::{
        connections::Forwarder,
        no_replica::{AnsweredHere, Elsewhere},
    },
    http_api::metrics::Metrics,
    port::{deadline, phase::PortState},
};

/// The state that all gRPC and HTTP services of a node share.
pub struct ServiceContext {
    /// The node's configuration.
    pub config: Config,
    /// The node's data directory, which stores its identity.
    pub data: Arc<DataDir>,
    /// The keyspaces whose groups run on this node.
    pub keyspaces: Arc<Keyspaces>,
    /// Whether this node votes and serves, and why not.
    pub standing: Arc<Participation>,
    /// Reports the failure detector's state of each peer.
    pub reporter: Reporter,
    /// Whether the client port takes new work.
    pub port: Arc<PortState>,
    /// Becomes true when the node begins to shut down. Long-lived streams then end.
    pub stopping: watch::Sender<bool>,
    /// Starts and drops Raft groups. It is set before the node takes part in the cluster.
    pub lifecycle: OnceLock<Arc<dyn Lifecycle>>,
    /// The replicated list of the cluster's keyspaces.
    pub registry: Arc<Registry>,
    /// Reports where the replicas of keyspaces are placed, and why.
    pub placement: Arc<Reports>,
    /// Changes the members of the cluster.
    pub membership: Arc<Membership>,
    /// Exchanges the member list (the roster) with peers.
    pub gossip: Arc<Gossip>,
    /// When the node was started.
    pub started: Instant,
    /// Limits the concurrency and memory of large reads, on both the client port and the peer port.
    pub reads: Arc<LargeReads>,
    /// The counters that `/metrics` exports.
    pub metrics: Metrics,
    /// Forwards requests for keyspaces that have no replica on this node.
    pub forwarder: Forwarder,
    /// Limits the number of watches, on both the client port and the peer port.
    pub watches: WatchBudget,
    /// Compares replicas, and knows which of them are quarantined.
    pub integrity: Arc<Integrity>,
    /// Takes snapshots, and runs continuous backups and restores.
    pub backups: Arc<Backups>,
    /// The node's TLS certificates and settings.
    pub tls: Arc<NodeTls>,
    /// Authentication, the audit log and client quotas.
    pub access: Access,
    /// Records load, service level objectives, incidents and traces.
    pub monitor: Arc<Monitor>,
}

holdfast_consensus::thread_safe! {
    ServiceContext {
        config, data, keyspaces, standing, reporter, port, stopping, lifecycle, registry, placement, membership,
        gossip, started, reads, metrics, forwarder, watches, integrity, backups, tls, access, monitor
    }
}

/// The client id and sequence number that let the state machine detect a retried write.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RetryId {
    client_id: Bytes,
    seq: u64,
    retried: bool,
}

impl RetryId {
    /// Builds the log command for `op` with this retry id.
    pub(super) fn command(self, op: Op) -> Command {
        Command {
            client_id: self.client_id,
            request_seq: self.seq,
            retried: self.retried,
            op: Some(op),
            ..Default::default()
        }
    }
}

impl ServiceContext {
    /// Returns this node's warnings for operators, such as an expiring certificate or an old build.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.tls.warnings();
        warnings.extend(self.gossip.transport.trust.own_problem(self.config.node.id));
        warnings.extend(self.gossip.transport.trust.client_warning());
        warnings.extend(self.gossip.transport.warnings());
        warnings.extend(self.standing.read(Standing::warnings));
        if self.access.policies.known().is_enabled() && !self.tls.peers.is_required() {
            let warning = "authentication is on, but the peer port has no TLS, so anyone who can reach it can pose as a node; see docs/security.md";
            warnings.push(warning.to_owned());
        }
        if self.access.policies.known().is_enabled() {
            warnings.extend(self.gossip.transport.trust.weak_rule_warning());
            warnings.extend(self.registry.stale_rights_warning());
        }
        warnings.extend(self.backups.warnings());
        let dropped = self.access.audit.as_deref().map_or(0, AuditLog::dropped);
        warnings.extend((dropped > 0).then(|| format!("the audit log has lost {dropped} lines")));
        warnings.extend(
            build::COMMIT
                .get()
                .and_then(|it| it.age_warning(SystemTime::now())),
        );
        warnings
    }

    /// Returns the retry id of a write, which is empty if the request has none. Fails if the client id was issued to
    /// another user.
    pub(super) fn own_retry_id<T>(&self, request: &Request<T>) -> Result<RetryId, Status> {
        let mut id = retry_id(request.metadata())?;
        if !id.client_id.is_empty() {
            let given = String::from_utf8_lossy(&id.client_id);
            let identity = &Caller::of(request.extensions()).identity;
            let own = self
                .access
                .policies
                .known()
                .verify_client_id(&given, identity)
                .map(str::len);
            id.client_id
                .truncate(own.ok_or_else(status::foreign_client_id)?);
        }
        Ok(id)
    }

    /// Gives the services the handle that starts and drops groups. Panics if it is called twice.
    pub fn set_lifecycle(&self, lifecycle: Arc<dyn Lifecycle>) {
        let first = self.lifecycle.set(lifecycle).is_ok();
        assert!(first, "a node has one owner of its groups");
    }

    /// Returns the local group of the keyspace that a request names.
    pub(super) async fn group<T: Sync>(&self, request: &Request<T>) -> Result<Arc<Group>, Status> {
        let headers = request.metadata().as_ref();
        let name = self.named(headers, request.extensions())?;
        // During a conflict the groups still run, but their data may be wrong.
        if self.standing.outward().stays_out() {
            return Err(self.unknown_keyspace(name));
        }
        let group = self.keyspaces.by_name(name);
        let group = match group.or_else(|| self.demoted(name, request.extensions())) {
            Some(group) => group,
            None => {
                let deadline = deadline(request.metadata());
                // Boxed, so that this rare path does not enlarge the future of every request.
                Box::pin(self.missing_group(name, headers, deadline)).await?
            }
        };
        // This node may have no way to the leader either, and it must not forward again. The sender tries the next one.
        if request.extensions().get::<Forwarded>().is_some() && group.is_degraded() {
            return Err(status::degraded());
        }
        // An etcd node forgets its leader after an election timeout, so a quorum confirmation of that age suffices.
        // Clients that require a leader on every request then do not cause a read-index round each time.
        if wants_leader(headers)
            && !group.is_degraded()
            && !group.led_within(limits::LEADER_PROOF_AGE_MAX)
            && self.leader(&group).await.is_none()
        {
            return Err(status::no_leader());
        }
        Ok(group)
    }

    /// Returns the keyspace of a request that has passed the access check.
    pub(super) fn named<'a>(
        &self,
        headers: &'a HeaderMap,
        extensions: &'a Extensions,
    ) -> Result<&'a str, Status> {
        let name = self.name_in(headers, extensions)?;
        Ok(name.unwrap_or(holdfast_keyspace::DEFAULT))
    }

    /// Returns the keyspace that a request names in its metadata, or else in its host name.
    pub(super) fn name_in<'a>(
        &self,
        headers: &'a HeaderMap,
        extensions: &'a Extensions,
    ) -> Result<Option<&'a str>, Status> {
        let name = match headers.get(KEYSPACE) {
            Some(name) => {
                let name = name.to_str();
                Some(name.map_err(|_| status::bad_metadata(KEYSPACE, "it is not ASCII"))?)
            }
            None => {
                let authority = extensions.get::<Authority>();
                let domains = &self.config.node.keyspace_domains;
                planted!(AuthorityFallsBack => return Ok(authority
                    .and_then(|authority| authority.keyspace(domains))
                    .filter(|name| self.keyspaces.by_name(name).is_some())));
                authority.and_then(|authority| authority.keyspace(domains))
            }
        };
        match name {
            Some(holdfast_keyspace::SYSTEM) => {
                Err(status::reserved_keyspace(holdfast_keyspace::SYSTEM))
            }
            name => Ok(name),
        }
    }

    /// Returns the keyspace name of an HTTP request that has not reached a service yet. Returns an empty string if the
    /// name is refused.
    pub(super) fn named_by<B>(&self, request: &mut http::Request<B>) -> Option<String> {
        if let Some(authority) = Authority::of(request) {
            request.extensions_mut().insert(authority);
        }
        let name = self.name_in(request.headers(), request.extensions());
        name.unwrap_or(Some("")).map(str::to_owned)
    }

    /// Returns the group of a request after checking that the caller may use all keys of the request.
    pub(super) async fn permitted_group<T: UsesKeys + Sync>(
        &self,
        request: &Request<T>,
    ) -> Result<Arc<Group>, Status> {
        let (group, caller) = (self.group(request).await?, Caller::of(request.extensions()));
        self.access
            .permit(caller, &group, request.get_ref(), &self.reads)
            .await?;
        Ok(group)
    }

    /// Finds the group of a keyspace that does not currently run on this node. Waits briefly if the keyspace was just
    /// created. If the replicas are on other nodes, the error carries [`Elsewhere`], so that the request can be
    /// forwarded.
    pub(super) async fn missing_group(
        &self,
        name: &str,
        headers: &HeaderMap,
        deadline: Instant,
    ) -> Result<Arc<Group>, Status> {
        if self.keyspaces.is_empty() || self.keyspaces.held_because().is_some() {
            return Err(self.unknown_keyspace(name));
        }
        let me = self.config.node.id;
        let is_elsewhere = |contents: &Contents| {
            let keyspace = contents.keyspaces.get(name)?;
            let mut refusal = if !keyspace.is_served_by(me) {
                status::not_served(format_args!(
                    "keyspace {name:?} is on nodes {:?}, and this is node {me}; ask one of them",
                    keyspace.voters
                ))
            } else if keyspace.voters != [me] && self.does_not_run(name) {
                self.unknown_keyspace(name)
            } else {
                return None;
            };
            refusal.set_source(Arc::new(Elsewhere::new(name, headers.clone())));
            Some(refusal)
        };
        // The local copy of the registry suffices. If it is stale, the node that gets the forwarded request refuses it.
        let known = self.registry.known();
        if let Some(refusal) = known.and_then(|contents| is_elsewhere(&contents)) {
            return Err(refusal);
        }
        if self.does_not_run(name) {
            return Err(self.unknown_keyspace(name));
        }
        let deadline = deadline.min(self.reporter.deadline(limits::KEYSPACE_START_WAIT_MAX));
        let contents = self.registry.read(deadline).await.map_err(|e| {
            status::not_served(format_args!(
                "keyspace {name:?} does not run on this node, and it is unknown whether it exists: {e}"
            ))
        })?;
        if !contents.keyspaces.contains_key(name) {
            return Err(status::unknown_keyspace(name));
        }
        if let Some(refusal) = is_elsewhere(&contents) {
            return Err(refusal);
        }
        let started = self.started_group(name, deadline).await;
        started.ok_or_else(|| {
            if contents.keyspaces[name].restored_revision > 0 {
                return status::not_served(format_args!(
                    "keyspace {name:?} is being restored; if the restore was interrupted, run it again"
                ));
            }
            status::not_served(format_args!(
                "keyspace {name:?} exists and does not run on this node yet"
            ))
        })
    }

    /// Waits until the keyspace's group runs on this node. Returns `None` at the deadline.
    pub(super) async fn started_group(&self, name: &str, deadline: Instant) -> Option<Arc<Group>> {
        let mut changes = self.keyspaces.changes();
        let started = async {
            loop {
                if let Some(group) = self.keyspaces.by_name(name) {
                    return group;
                }
                if changes.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        tokio::time::timeout_at(deadline.into(), started).await.ok()
    }

    /// Returns the leader to report to clients. A quorum must confirm it.
    ///
    /// etcd nodes forget a leader after an election timeout. Holdfast nodes keep the last leader until another is
    /// elected, and a leader that has lost its quorum keeps its term. So this function waits for a linearizable
    /// read, unless the leader is known to be lost. That read asks the leader itself whenever it is in doubt.
    pub(super) async fn leader(&self, group: &Group) -> Option<u64> {
        let deadline = self.reporter.deadline(limits::LEADER_SILENCE_MAX);
        let proof = tokio::select! {
            proof = group.linearizable(deadline) => proof,
            () = group.leader_lost() => return None,
        };
        match proof {
            // Overload does not mean that the quorum is lost.
            Ok(()) | Err(GroupError::Overloaded) => group.proven_leader(),
            Err(_) => None,
        }
    }

    /// Returns the local replica if it became a learner while the request arrived, too late to forward the request.
    fn demoted(&self, name: &str, extensions: &Extensions) -> Option<Arc<Group>> {
        extensions.get::<AnsweredHere>()?;
        let known = self.registry.known().filter(|_| !self.does_not_run(name))?;
        let keyspace = known.keyspaces.get(name)?;
        let group = self.keyspaces.by_id(keyspace.group_id);
        group.filter(|_| keyspace.learners.contains(&self.config.node.id))
    }

    /// Returns whether the keyspace's local replica is stopped or still starting.
    fn does_not_run(&self, name: &str) -> bool {
        self.keyspaces.is_awaited(name) || self.keyspaces.is_stopped(name)
    }

    pub(super) fn unknown_keyspace(&self, name: &str) -> Status {
        if let Some(why) = self.standing.outward().stays_out_because() {
            return status::not_served(format_args!("this node stays out: {why}"));
        }
        if let Some(why) = self.keyspaces.held_because() {
            return status::not_served(why);
        }
        let none = self.keyspaces.is_empty();
        if !none && self.keyspaces.is_awaited(name) {
            return status::not_served(format_args!("keyspace {name:?} is starting on this node"));
        }
        if self.keyspaces.is_stopped(name) {
            return status::not_served(format_args!("keyspace {name:?} is stopped on this node"));
        }
        if none {
            return status::not_served("this node does not take part in its cluster yet");
        }
        status::unknown_keyspace(name)
    }

    /// Builds a response header with this node's cluster id and member id.
    pub(super) fn header(&self, revision: i64, raft_term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.registry.members.cluster_id(),
            member_id: self.config.node.id,
            revision,
            raft_term,
        }
    }

    /// Adds the cluster id, member id and term to a header from the state machine, which sets only the revision.
    pub(super) fn complete(&self, header: &mut Option<ResponseHeader>, raft_term: u64) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision, raft_term));
    }

    /// Returns the size limit of an encoded request, in bytes.
    pub(super) fn request_bytes_max(&self) -> usize {
        self.config.limits.request_bytes_max
    }
}

/// Returns whether the request must be refused if the node sees no leader. As in etcd, only the metadata value `true`
/// asks for this.
pub(super) fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get(HAS_LEADER).is_some_and(|value| value == "true")
}

/// Returns the request's deadline: the client's timeout, capped at the node's default request timeout.
pub(super) fn deadline(metadata: &MetadataMap) -> Instant {
    let asked = deadline::timeout(metadata.as_ref());
    Instant::now()
        + asked.map_or(REQUEST_TIMEOUT_DEFAULT, |asked| {
            asked.min(REQUEST_TIMEOUT_DEFAULT)
        })
}

/// Parses the retry id in a write's metadata. The id is empty if the metadata has none.
fn retry_id(metadata: &MetadataMap) -> Result<RetryId, Status> {
    let text = |name: &'static str| -> Result<Option<&str>, Status> {
        metadata
            .get(name)
            .map(|value| value.to_str())
            .transpose()
            .map_err(|_| status::bad_metadata(name, "it is not ASCII"))
    };
    let Some(client_id) = text(CLIENT_ID)? else {
        return match text(REQUEST_SEQ)? {
            None => Ok(RetryId::default()),
            Some(_) => Err(status::bad_metadata(
                REQUEST_SEQ,
                "it also needs holdfast-client-id",
            )),
        };
    };
    if client_id.is_empty() {
        return Err(status::bad_metadata(CLIENT_ID, "it is empty"));
    }
    let seq = text(REQUEST_SEQ)?
        .ok_or_else(|| status::bad_metadata(REQUEST_SEQ, "it is missing"))?
        .parse()
        .map_err(|_| status::bad_metadata(REQUEST_SEQ, "it is not a decimal number"))?;
    holdfast_mvcc::validate::retry_id(client_id.as_bytes(), seq).map_err(status::invalid)?;
    Ok(RetryId {
        client_id: Bytes::copy_from_slice(client_id.as_bytes()),
        seq,
        retried: text(RETRY)?.is_some_and(|value| value == "1"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_id_is_complete_or_refused() {
        let mut metadata = MetadataMap::new();
        assert_eq!(retry_id(&metadata).unwrap(), RetryId::default());
        metadata.insert(CLIENT_ID, "abc".parse().unwrap());
        assert!(retry_id(&metadata).is_err(), "no number");
        metadata.insert(REQUEST_SEQ, "0".parse().unwrap());
        assert!(retry_id(&metadata).is_err(), "clients count from 1");
        metadata.insert(REQUEST_SEQ, "seven".parse().unwrap());
        assert!(retry_id(&metadata).is_err());
        metadata.insert(REQUEST_SEQ, "7".parse().unwrap());
        let id = retry_id(&metadata).unwrap();
        assert_eq!((id.seq, id.retried), (7, false));
        metadata.insert(RETRY, "1".parse().unwrap());
        assert!(retry_id(&metadata).unwrap().retried);
        metadata.remove(CLIENT_ID);
        assert!(retry_id(&metadata).is_err(), "a number without a client");
    }
}
