//! The state that all services of a node share, and the first steps of every request.
//!
//! These steps find the request's keyspace and group, its deadline and its retry id.

mod authority;
#[cfg(test)]
mod fuzz;

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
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
use holdfast_transport::roster_exchange::Gossip;
use http::{Extensions, HeaderMap};
use parking_lot::RwLock;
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
    forward::{connections::Forwarder, no_replica::Elsewhere},
    http_api::metrics::Metrics,
    port::deadline,
};

/// What every service of a node needs.
pub struct ServiceContext {
    /// Configuration of the node.
    pub config: Config,
    /// Its data directory, which tells who it is.
    pub data: Arc<DataDir>,
    /// The keyspaces that run on it.
    pub keyspaces: Arc<Keyspaces>,
    /// Why the node stays out of its cluster, once it does.
    pub stays_out: Arc<RwLock<Option<String>>>,
    /// What the failure detector sees of the other nodes.
    pub reporter: Reporter,
    /// True once the node takes no more requests: streams without an end of their own end then.
    pub stopping: watch::Sender<bool>,
    /// Starts and drops groups; set before the node takes part.
    pub lifecycle: OnceLock<Arc<dyn Lifecycle>>,
    /// Which keyspaces there are in the cluster.
    pub registry: Arc<Registry>,
    /// Where they are, and why.
    pub placement: Arc<Reports>,
    /// Changes the members of the cluster.
    pub membership: Arc<Membership>,
    /// Exchanges rosters with peers.
    pub gossip: Arc<Gossip>,
    /// When the node was started.
    pub started: Instant,
    /// Bounds reads that may be large, whichever port they come through.
    pub reads: Arc<LargeReads>,
    /// What the node counts for `/metrics`.
    pub metrics: Metrics,
    /// Has other nodes answer for keyspaces that have no replica here.
    pub forwarder: Forwarder,
    /// Bounds watches, whichever port they come through.
    pub watches: WatchBudget,
    /// Compares replicas, and knows which of them are quarantined.
    pub integrity: Arc<Integrity>,
    /// Snapshots, the archive and restores.
    pub backups: Arc<Backups>,
    /// Its certificates.
    pub tls: Arc<NodeTls>,
    /// Users, the audit log and the limits of clients.
    pub access: Access,
    /// Load, objectives, incidents and traces.
    pub monitor: Arc<Monitor>,
}

holdfast_consensus::thread_safe! {
    ServiceContext {
        config, data, keyspaces, stays_out, reporter, stopping, lifecycle, registry, placement, membership,
        gossip, started, reads, metrics, forwarder, watches, integrity, backups, tls, access, monitor
    }
}

/// Who sends a write, for the retry table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RetryId {
    client_id: Bytes,
    seq: u64,
    retried: bool,
}

impl RetryId {
    /// The command that this request asks for.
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
    /// What an operator should change on this node.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.tls.warnings();
        warnings.extend(self.gossip.transport.trust.own_problem(self.config.node.id));
        warnings.extend(self.gossip.transport.trust.client_warning());
        if self.stays_out.read().is_none() {
            warnings.extend(self.gossip.recognition.rival());
        }
        if self.access.policies.known().is_enabled() && !self.tls.peers.is_required() {
            let warning = "authentication is on, but the peer port has no TLS, so whoever reaches it can pose as a node; see docs/security.md";
            warnings.push(warning.to_owned());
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

    /// The retry id of a write, if it carries one that was given to its caller.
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

    /// Gives the services a hand on the groups of the node. Once.
    pub fn set_lifecycle(&self, lifecycle: Arc<dyn Lifecycle>) {
        let first = self.lifecycle.set(lifecycle).is_ok();
        assert!(first, "a node has one owner of its groups");
    }

    /// The group that a request is for.
    pub(super) async fn group<T: Sync>(&self, request: &Request<T>) -> Result<Arc<Group>, Status> {
        let headers = request.metadata().as_ref();
        let name = self.named(headers, request.extensions())?;
        // The groups of a held node run, but their data may be the wrong data.
        if self.gossip.recognition.is_held.load(Ordering::Relaxed) {
            return Err(self.unknown_keyspace(name));
        }
        let group = match self.keyspaces.by_name(name) {
            Some(group) => group,
            None => {
                let deadline = deadline(request.metadata());
                // Boxed because it is rare, and every request would carry room for it.
                Box::pin(self.missing_group(name, headers, deadline)).await?
            }
        };
        // A node of etcd forgets its leader after an election timeout, so a proof of that age will do:
        // clients that send this with every request do not cost a round of the leader each.
        if wants_leader(headers)
            && !group.is_degraded()
            && !group.led_within(limits::LEADER_PROOF_AGE_MAX)
            && self.leader(&group).await.is_none()
        {
            return Err(status::no_leader());
        }
        Ok(group)
    }

    /// The keyspace that a request names: by its metadata, or else by the name of the host that it was sent to.
    /// Without either it is `default`.
    pub(super) fn named<'a>(
        &self,
        headers: &'a HeaderMap,
        extensions: &'a Extensions,
    ) -> Result<&'a str, Status> {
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
                    .filter(|name| self.keyspaces.by_name(name).is_some())
                    .unwrap_or(holdfast_keyspace::DEFAULT)));
                authority.and_then(|authority| authority.keyspace(domains))
            }
        };
        match name {
            Some(holdfast_keyspace::SYSTEM) => {
                Err(status::reserved_keyspace(holdfast_keyspace::SYSTEM))
            }
            name => Ok(name.unwrap_or(holdfast_keyspace::DEFAULT)),
        }
    }

    /// The same before the request has reached a service. It is empty if the name is refused.
    pub(super) fn named_by<B>(&self, request: &mut http::Request<B>) -> String {
        if let Some(authority) = Authority::of(request) {
            request.extensions_mut().insert(authority);
        }
        let name = self.named(request.headers(), request.extensions());
        name.unwrap_or_default().to_owned()
    }

    /// The group of a request whose caller may use all its keys.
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

    /// The group of a keyspace that does not run here at the moment: it may have been created just now, or its
    /// replicas may be on other nodes, and then [`Elsewhere`] stands beside the refusal.
    pub(super) async fn missing_group(
        &self,
        name: &str,
        headers: &HeaderMap,
        deadline: Instant,
    ) -> Result<Arc<Group>, Status> {
        if self.keyspaces.is_empty() {
            return Err(self.unknown_keyspace(name));
        }
        let me = self.config.node.id;
        let is_elsewhere = |contents: &Contents| {
            let keyspace = contents.keyspaces.get(name)?;
            let mut refusal = if !keyspace.voters.contains(&me) {
                status::not_served(format_args!(
                    "keyspace {name:?} is on nodes {:?}, and this is node {me}; ask one of them",
                    keyspace.voters
                ))
            } else if keyspace.voters.len() > 1 && self.does_not_run(name) {
                self.unknown_keyspace(name)
            } else {
                return None;
            };
            refusal.set_source(Arc::new(Elsewhere::new(name, headers.clone())));
            Some(refusal)
        };
        // What this node knows will do: whoever is asked in vain knows better.
        let known = self.registry.known();
        if let Some(refusal) = known.and_then(|contents| is_elsewhere(&contents)) {
            return Err(refusal);
        }
        if self.does_not_run(name) {
            return Err(self.unknown_keyspace(name));
        }
        let deadline = deadline.min(Instant::now() + limits::KEYSPACE_START_WAIT_MAX);
        let contents = self.registry.read(deadline).await.map_err(|e| {
            status::not_served(format_args!(
                "keyspace {name:?} does not run on this node, and whether it exists is not known: {e}"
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

    /// The group of a keyspace, as soon as it runs here: `None` if it does not by the deadline.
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

    /// The leader of a group as clients are told of it: one that a quorum follows.
    ///
    /// Where etcd's nodes forget a leader after an election timeout, those here go on naming the
    /// one of the last term until another is elected, and a leader without its quorum goes on in
    /// its term. So it has to prove itself, for as long as nothing shows that it is lost.
    pub(super) async fn leader(&self, group: &Group) -> Option<u64> {
        let deadline = Instant::now() + limits::LEADER_SILENCE_MAX;
        let proof = tokio::select! {
            proof = group.linearizable(deadline) => proof,
            () = group.leader_lost() => return None,
        };
        match proof {
            // Too much to do is no sign of a lost quorum.
            Ok(()) | Err(GroupError::Overloaded) => group.proven_leader(),
            Err(_) => None,
        }
    }

    /// Whether a keyspace exists whose group does not run on this node now.
    fn does_not_run(&self, name: &str) -> bool {
        self.keyspaces.is_awaited(name) || self.keyspaces.is_stopped(name)
    }

    pub(super) fn unknown_keyspace(&self, name: &str) -> Status {
        if let Some(why) = self.stays_out.read().as_deref() {
            return status::not_served(format_args!("this node stays out: {why}"));
        }
        let none = self.keyspaces.is_empty();
        if !none && self.keyspaces.is_awaited(name) {
            return status::not_served(format_args!(
                "keyspace {name:?} waits for its state from another node"
            ));
        }
        if self.keyspaces.is_stopped(name) {
            return status::not_served(format_args!("keyspace {name:?} is stopped on this node"));
        }
        if none {
            return status::not_served("this node does not take part in its cluster yet");
        }
        status::unknown_keyspace(name)
    }

    /// The header of a response.
    pub(super) fn header(&self, revision: i64, raft_term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.registry.members.cluster_id(),
            member_id: self.config.node.id,
            revision,
            raft_term,
        }
    }

    /// Completes the header that a response brought from the state machine.
    pub(super) fn complete(&self, header: &mut Option<ResponseHeader>, raft_term: u64) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision, raft_term));
    }

    /// Largest request, in encoded bytes.
    pub(super) fn request_bytes_max(&self) -> usize {
        self.config.limits.request_bytes_max
    }
}

/// Whether the request is to be refused when the node sees no leader. As in etcd, nothing but `true`
/// asks for that.
pub(super) fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get(HAS_LEADER).is_some_and(|value| value == "true")
}

/// When the client stops waiting, or this node loses patience.
pub(super) fn deadline(metadata: &MetadataMap) -> Instant {
    let asked = deadline::timeout(metadata.as_ref());
    Instant::now()
        + asked.map_or(REQUEST_TIMEOUT_DEFAULT, |asked| {
            asked.min(REQUEST_TIMEOUT_DEFAULT)
        })
}

/// The retry id of a write, if it carries one.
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
                "it needs holdfast-client-id beside it",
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
