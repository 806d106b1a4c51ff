//! Finds the keyspace that a request names, and its replica on this node.
//!
//! ```text
//!   metadata or host name ─▶ name ─┬─ runs here ───────────▶ the group
//!                                  ├─ was just created ────▶ the group, after a short wait
//!                                  ├─ runs on other nodes ─▶ a refusal with `Elsewhere`, which `forward` follows
//!                                  └─ is unknown ──────────▶ a refusal
//! ```

pub mod alarms;
mod authority;
mod header;
pub mod no_replica;

use std::{sync::Arc, time::Instant};

use futures_util::future::BoxFuture;
use holdfast_config::Config;
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::GroupId,
};
use holdfast_detector::Reporter;
use holdfast_keyspace::{Contents, Keyspaces, Registry, replacement::skip_former_revisions};
use holdfast_planted::planted;
use holdfast_proto::metadata::{HAS_LEADER, KEYSPACE};
use holdfast_transport::{Forwarded, Participation};
use http::{Extensions, HeaderMap};
use tonic::{Request, Status};

use self::no_replica::{AnsweredHere, Elsewhere};
use crate::{deadline, limits, status};

pub use self::authority::Authority;

/// The replicas on this node, and what the node knows about the keyspaces that run elsewhere.
#[expect(missing_docs, reason = "each type explains its field")]
pub struct Replicas {
    pub config: Arc<Config>,
    pub keyspaces: Arc<Keyspaces>,
    pub registry: Arc<Registry>,
    pub standing: Arc<Participation>,
    pub reporter: Reporter,
}

impl Replicas {
    /// Returns the local group of the keyspace that a request names.
    pub async fn group<T: Sync>(&self, request: &Request<T>) -> Result<Arc<Group>, Status> {
        let headers = request.metadata().as_ref();
        let name = self.named(headers, request.extensions())?;
        // While this node neither votes nor serves because of a conflict, its groups still run. But their data may be
        // wrong.
        if self.standing.outward().stays_out() {
            return Err(self.unknown_keyspace(name));
        }
        let group = self.keyspaces.by_name(name);
        let group = match group.or_else(|| self.demoted(name, request.extensions())) {
            Some(group) => group,
            None => {
                let deadline = deadline::of_step(request.metadata());
                self.missing_group(name, headers, deadline).await?
            }
        };
        // Refuse a forwarded request on a degraded replica, which may not reach the leader and must not forward again.
        // The sender then tries the next replica.
        if request.extensions().get::<Forwarded>().is_some() && group.is_degraded() {
            return Err(status::degraded());
        }
        // An etcd node forgets its leader after an election timeout, so a quorum confirmation of that age suffices.
        // Clients that require a leader on every request then do not cause a read-index round each time.
        if wants_leader(headers)
            && !group.is_degraded()
            && !group.reads().led_within(limits::LEADER_PROOF_AGE_MAX)
            && self.leader(&group).await.is_none()
        {
            return Err(status::no_leader());
        }
        if group.raft().shared().is_unwritten() && !group.is_degraded() {
            let deadline = deadline::of_step(request.metadata());
            let skipped = Box::pin(skip_former_revisions(&self.registry, &group, deadline));
            skipped.await.map_err(|error| status::group(&error))?;
        }
        Ok(group)
    }

    /// Like [`Self::group`]. If the replicas are on other nodes, the inner `Err` has the keyspace's name.
    pub async fn replica<T: Sync>(
        &self,
        request: &Request<T>,
    ) -> Result<Result<Arc<Group>, String>, Status> {
        match self.group(request).await {
            Ok(group) => Ok(Ok(group)),
            Err(refusal) => match Elsewhere::of(&refusal) {
                Some(elsewhere) => Ok(Err(elsewhere.keyspace().to_owned())),
                None => Err(refusal),
            },
        }
    }

    /// Returns the keyspace of a request that has passed the access check.
    pub fn named<'a>(
        &self,
        headers: &'a HeaderMap,
        extensions: &'a Extensions,
    ) -> Result<&'a str, Status> {
        let name = self.name_in(headers, extensions)?;
        Ok(name.unwrap_or(holdfast_keyspace::DEFAULT))
    }

    /// Like [`Self::named`], for a request that has reached its service.
    pub fn keyspace_of<'a, T>(&self, request: &'a Request<T>) -> Result<&'a str, Status> {
        self.named(request.metadata().as_ref(), request.extensions())
    }

    /// Returns the keyspace that a request names in its metadata, or else in its host name.
    pub fn name_in<'a>(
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

    /// Returns the client URL of a member, as a list in the answer to `request` shows it. Many clients replace their
    /// endpoints with that list. So if a host name selects the request's keyspace, the URL selects it too.
    pub fn listed_url<T>(&self, request: &Request<T>, url: &str) -> String {
        let node = &self.config.node;
        let authority = request.extensions().get::<Authority>();
        let authority = authority.filter(|_| !request.metadata().contains_key(KEYSPACE));
        let in_keyspace = authority.and_then(|authority| {
            let roster = self.registry.members.now();
            let own = roster
                .member(node.id)
                .and_then(|it| it.reported_client_url());
            authority.url_of(url, own.unwrap_or_default(), &node.keyspace_domains)
        });
        in_keyspace.unwrap_or_else(|| url.to_owned())
    }

    /// Returns the keyspace name of an HTTP request that has not reached a service yet. Returns an empty string if the
    /// name is refused.
    pub fn named_by<B>(&self, request: &mut http::Request<B>) -> Option<String> {
        Authority::attach(request);
        let name = self.name_in(request.headers(), request.extensions());
        name.unwrap_or(Some("")).map(str::to_owned)
    }

    /// Finds the group of a keyspace that does not currently run on this node. Waits briefly if the keyspace was just
    /// created. If the replicas are on other nodes, the error carries [`Elsewhere`], so that the request can be
    /// forwarded.
    // Boxed, so that this rare path does not enlarge the future of every request.
    pub fn missing_group<'a>(
        &'a self,
        name: &'a str,
        headers: &'a HeaderMap,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Arc<Group>, Status>> {
        Box::pin(self.look_for_group(name, headers, deadline))
    }

    async fn look_for_group(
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
        // Refuse at once. A request that waited could be served with the rights that it had without authentication.
        if self
            .keyspaces
            .awaits_authentication(contents.keyspaces[name].group_id)
        {
            return Err(status::not_served(format_args!(
                "keyspace {name:?} is from a backup with authentication, and serves once that is on; finish its \
                 restore, or run `auth enable`; `auth disable` opens it to every client"
            )));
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
    pub async fn started_group(&self, name: &str, deadline: Instant) -> Option<Arc<Group>> {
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
    pub async fn leader(&self, group: &Group) -> Option<u64> {
        let deadline = self.reporter.deadline(limits::LEADER_SILENCE_MAX);
        let proof = tokio::select! {
            proof = group.linearizable(deadline) => proof,
            () = group.reads().leader_lost() => return None,
        };
        match proof {
            // An overloaded group has not necessarily lost its quorum.
            Ok(()) | Err(GroupError::Overloaded) => group.reads().proven_leader(),
            Err(_) => None,
        }
    }

    /// Returns the leader that another node has lately confirmed for a group.
    pub fn remote_leader(&self, id: GroupId) -> Option<u64> {
        let (leader, age) = self.keyspaces.led.leader(id)?;
        (age <= self.reporter.patience(limits::PEER_LOST_AFTER)).then_some(leader)
    }

    /// Returns the local replica if it became a learner while the request was arriving. It is then too late to forward.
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

    /// Returns the refusal for a keyspace that has no running group here, with the most exact reason.
    pub fn unknown_keyspace(&self, name: &str) -> Status {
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
}

/// Returns the id of a keyspace's group, as far as this node knows.
pub fn group_id(replicas: &Replicas, keyspace: &str) -> Option<GroupId> {
    Some(replicas.registry.known()?.keyspaces.get(keyspace)?.group_id)
}

/// Counts a request against the rate limit of its keyspace.
pub fn admit_request(group: &Group) -> Result<(), Status> {
    group.quota().admit_request().map_err(|e| status::group(&e))
}

/// Waits until the local replica has all writes that were acknowledged before this call.
pub async fn linearizable(group: &Group, deadline: Instant) -> Result<(), Status> {
    let confirmed = group.linearizable(deadline).await;
    confirmed.map_err(|e| status::group(&e))
}

/// Returns whether the request must be refused if the node sees no leader. As in etcd, only the metadata value `true`
/// asks for this.
pub fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get(HAS_LEADER).is_some_and(|value| value == "true")
}
