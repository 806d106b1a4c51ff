//! This node's copy of the auth policy (users, roles and permissions), and the bounds on its staleness.
//!
//! - A refusal is checked again against the latest policy. So a grant works on every node as soon as it is
//!   acknowledged.
//! - A request for data is allowed only by a copy that is at most `auth.staleness_max_ms` old. This bounds how long a
//!   revoked permission can still work. The snapshots of the user `root` are exempt, and so is a keyspace that has
//!   chosen to serve with last-known rights (`last_known.rs`).
//! - A restart does not restore a right if this node has already enforced its revocation (`floor.rs`).
//! - A node that has been without a quorum for some time does not wait for one.
//! - A cluster that has never used authentication has no overhead, and its requests need no quorum of `system`.

mod floor;
mod last_known;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use holdfast_access::{Change, Identity, Policy, ROOT, Refusal, is_revocation};
use holdfast_config::Config;
use holdfast_consensus::group::{Group, GroupError};
use holdfast_keyspace::{ChangeError, Registry, roster::features};
use holdfast_proto::metadata::CALLER;
use holdfast_standing::{Outward, Users};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;

use self::floor::Floor;
use crate::{limits, status};

/// An auth policy, and the revision of the `system` keyspace that wrote it. The revision is 0 if no policy was ever
/// written.
#[derive(Clone, Default)]
pub struct Stored {
    pub(super) policy: Arc<Policy>,
    written_at: i64,
}

/// This node's copy of the auth policy. It never reverts to an older version, even while the replica of `system` is
/// rebuilt.
pub struct Policies {
    registry: Arc<Registry>,
    /// Tells a node that has no member list of its own whether its cluster has users.
    standing: watch::Receiver<Outward>,
    staleness_max: Duration,
    stored: watch::Sender<Stored>,
    /// The revision of the `system` keyspace up to which the local copy of the policy has all changes.
    read_at: AtomicI64,
    /// Whether the local auth policy has been confirmed as current at least once since the node started.
    was_current: AtomicBool,
    /// Whether any user in the local policy has a default keyspace. Requests read it without a lock.
    has_default_keyspaces: AtomicBool,
    started: Instant,
    /// When a wait for the quorum of `system` last ended because the quorum was lost.
    gave_up_at: Mutex<Option<Instant>>,
    /// When a data request last began to wait for a confirmation of the auth policy, and did not get one.
    unconfirmed_at: Mutex<Option<Instant>>,
    /// The revision of the latest revocation in the local copy of the policy, or 0.
    revoked_at: watch::Sender<i64>,
    floor: Floor,
}

fn unknown(why: impl std::fmt::Display) -> Status {
    status::not_served(format_args!(
        "this node cannot confirm its permissions: {why}"
    ))
}

impl Policies {
    pub(super) fn new(
        registry: Arc<Registry>,
        standing: watch::Receiver<Outward>,
        config: &Config,
    ) -> Self {
        Self {
            registry,
            standing,
            staleness_max: Duration::from_millis(config.auth.staleness_max_ms),
            stored: watch::Sender::default(),
            read_at: AtomicI64::new(0),
            was_current: AtomicBool::new(false),
            has_default_keyspaces: AtomicBool::new(false),
            started: Instant::now(),
            gave_up_at: Mutex::default(),
            unconfirmed_at: Mutex::default(),
            revoked_at: watch::Sender::new(0),
            floor: Floor::open(&config.node.data_dir),
        }
    }

    /// Returns the local copy of the policy, which may be stale.
    pub fn known(&self) -> Arc<Policy> {
        self.stored.borrow().policy.clone()
    }

    /// Returns whether any user has a default keyspace in the local copy of the policy.
    pub(super) fn has_default_keyspaces(&self) -> bool {
        self.has_default_keyspaces.load(Ordering::Relaxed)
    }

    /// Returns a receiver that is notified of each new policy.
    pub fn changes(&self) -> watch::Receiver<Stored> {
        self.stored.subscribe()
    }

    /// Returns true if authentication is on, or if this node cannot yet confirm that it is off.
    pub fn may_be_enabled(&self) -> bool {
        let is_enabled = self.stored.borrow().policy.is_enabled();
        let roster = self.registry.members.now();
        let has_used_auth = match roster.cluster_id {
            0 => self.standing.borrow().users == Users::Required,
            _ => roster.has_feature(features::AUTH),
        };
        is_enabled || (has_used_auth && !self.was_current.load(Ordering::Acquire))
    }

    /// Fails while the node is a founder that has no data and has not found its cluster yet. It may have lost its disk,
    /// so it cannot tell whether the cluster has a user `root`.
    pub(super) fn check_knows_cluster(&self) -> Result<(), Status> {
        let standing = self.standing.borrow();
        if standing.users != Users::Unknown {
            return Ok(());
        }
        Err(match standing.stays_out_because() {
            Some(why) => status::not_served(format_args!("this node stays out: {why}")),
            None => status::not_served("this node does not take part in its cluster yet"),
        })
    }

    fn system(&self) -> Result<Arc<Group>, Status> {
        let not_running = || match self.standing.borrow().stays_out_because() {
            Some(why) => unknown(format_args!("it stays out: {why}")),
            None => unknown(ChangeError::NotRunning),
        };
        self.registry.system().ok_or_else(not_running)
    }

    fn read_revision(&self) -> i64 {
        self.read_at.load(Ordering::Acquire)
    }

    fn floor_revision(&self) -> Option<i64> {
        self.floor.revision(self.registry.members.cluster_id())
    }

    /// Returns whether the local policy may lack a revocation that this node enforced before it restarted.
    fn has_forgotten(&self) -> bool {
        self.floor_revision()
            .is_some_and(|floor| self.read_revision() < floor)
    }

    /// Updates the copy of the policy from the local replica of `system`. Waits for the disk after a revocation.
    async fn refresh(&self, system: &Group) -> Result<(), Status> {
        let revision = system.read().0.revisions.current;
        if self.read_revision() >= revision {
            return Ok(());
        }
        Box::pin(self.read_again(system, revision)).await
    }

    async fn read_again(&self, system: &Group, revision: i64) -> Result<(), Status> {
        let known_at = self.stored.borrow().written_at;
        let found = Registry::policy_changes(system, known_at).map_err(unknown)?;
        let revoked_at = found.revoked_at;
        if revoked_at > *self.revoked_at.borrow() {
            let raised = self
                .floor
                .raise(self.registry.members.cluster_id(), revoked_at);
            let raised = tokio::time::timeout(limits::REQUEST_TIMEOUT_DEFAULT, raised).await;
            let raised = raised.map_err(|_| unknown("its disk has stalled"))?;
            raised.map_err(unknown)?;
        }
        if let Some((record, written_at)) = found.record {
            let policy = Arc::new(Policy::new(record));
            let has_defaults = policy.has_default_keyspaces();
            self.stored.send_if_modified(|stored| {
                let is_newer = written_at > stored.written_at;
                if is_newer {
                    *stored = Stored { policy, written_at };
                    self.has_default_keyspaces
                        .store(has_defaults, Ordering::Relaxed);
                }
                is_newer
            });
            // The borrow keeps a concurrent refresh from reporting a newer policy first.
            let stored = self.stored.borrow();
            self.registry.set_authenticating(stored.policy.is_enabled());
        }
        self.read_at
            .fetch_max(revision.max(revoked_at), Ordering::AcqRel);
        self.revoked_at.send_if_modified(|known| {
            let is_newer = revoked_at > *known;
            *known = revoked_at.max(*known);
            is_newer
        });
        Ok(())
    }

    /// Updates the copy of the policy with all that the local replica of `system` has applied.
    pub async fn refresh_from_replica(&self) -> Result<(), Status> {
        self.refresh(&*self.system()?).await
    }

    /// Keeps the copy of the policy up to date with the `system` keyspace, and on disk. Never returns.
    pub(super) fn follow(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { tokio::join!(self.follow_system(), self.keep_on_disk()).0 })
    }

    async fn follow_system(&self) {
        loop {
            let changed = self.next_change_of_system();
            if let Ok(system) = self.system() {
                // Ignore the error here. The next request that needs the policy reports it.
                let _ = self.refresh(&system).await;
            }
            changed.await;
        }
    }

    /// Returns a future that ends when the local replica of `system` may have changed since this call.
    pub fn next_change_of_system(&self) -> impl Future<Output = ()> + use<> {
        let watched = self.system().map(|system| {
            let published = system.raft().shared().watch();
            (published, system.read().0.revisions.current)
        });
        async move {
            if let Ok((mut published, revision)) = watched {
                // The `system` group may be replaced meanwhile, so wait with a timeout.
                let changed = published.until(|now| now.revisions.current > revision);
                let waited = tokio::time::timeout(limits::LEADER_SILENCE_MAX, changed).await;
                if !matches!(waited, Ok(Err(_))) {
                    return;
                }
            }
            tokio::time::sleep(limits::PASSED_AGAIN_AFTER).await;
        }
    }

    /// Succeeds if the copy of the policy is at most `auth.staleness_max_ms` old.
    pub(super) async fn confirm(&self) -> Result<(), Status> {
        if !self.may_be_enabled() {
            return Ok(());
        }
        let system = self.system()?;
        let deadline = Instant::now() + system.reads().leader_silence_max();
        let confirmed = Box::pin(async {
            tokio::select! {
                biased;
                confirmed = system.reads().no_staler_than(self.staleness_max, deadline) => {
                    confirmed.map(drop).map_err(|refused| refused.why)
                }
                () = self.quorum_lost(&system) => Err(GroupError::NoLeader),
            }
        });
        confirmed.await.map_err(|why| {
            unknown(format_args!(
                "{why}; no quorum has confirmed them within auth.staleness_max_ms ({:?}); restore the quorum; only \
                 keyspaces with `--stale-rights serve` serve their data without one",
                self.staleness_max
            ))
        })?;
        self.refresh(&system).await?;
        if self.stored.borrow().policy.is_enabled() {
            return Ok(());
        }
        // The auth feature is enabled just before authentication. So a stale policy may wrongly show authentication
        // off.
        Box::pin(self.catch_up_soon()).await
    }

    /// Waits until `system` has been without a quorum for longer than a failover takes.
    async fn quorum_lost(&self, system: &Group) {
        let unconfirmed = system
            .reads()
            .staleness()
            .unwrap_or_else(|| self.started.elapsed());
        if unconfirmed < limits::QUORUM_LOST_AFTER {
            return std::future::pending().await;
        }
        // Let an occasional request wait briefly for a leader, so that a node that was only paused can find it again.
        let gave_up_at = *self.gave_up_at.lock();
        let has_just_waited =
            gave_up_at.is_some_and(|at| at.elapsed() < limits::LEADER_SILENCE_MAX);
        if !(has_just_waited && system.reads().leader_is_lost()) {
            system.reads().leader_lost().await;
            *self.gave_up_at.lock() = Some(Instant::now());
        }
    }

    /// Like [`Self::confirm`], but without a quorum it accepts a stale copy that has authentication on.
    pub(super) async fn confirm_if_possible(&self) -> Result<(), Status> {
        let confirmed = self.confirm().await;
        if confirmed.is_err() && self.is_known_to_be_enabled().await {
            return Ok(());
        }
        confirmed
    }

    /// Like [`Self::confirm`], but needs no quorum for the user `root`. No change that this node has missed can have
    /// deleted that user, or taken its role.
    pub(crate) async fn confirm_unless_root(&self, identity: &Identity) -> Result<(), Status> {
        match identity.user() {
            Some(user) if **user != *ROOT && self.known().is_enabled() => self.confirm().await,
            _ => Ok(()),
        }
    }

    async fn is_known_to_be_enabled(&self) -> bool {
        // Refresh the local auth policy first, because the replica may have started only a moment ago.
        let refreshed = self.refresh_from_replica().await;
        refreshed.is_ok() && self.known().is_enabled() && !self.has_forgotten()
    }

    /// Returns the latest policy if a quorum answers soon, and otherwise the local copy. Operators must be able to sign
    /// in to a cluster without a quorum.
    pub async fn newest_or_known(&self) -> Result<Arc<Policy>, Status> {
        if !self.may_be_enabled() && self.registry.system().is_none() {
            return Ok(self.known());
        }
        if let Err(status) = self.catch_up_soon().await {
            let is_in_doubt = if self.known().is_enabled() {
                self.has_forgotten()
            } else {
                self.may_be_enabled()
            };
            if is_in_doubt && !self.has_last_known().await {
                return Err(status);
            }
        }
        Ok(self.known())
    }

    /// Succeeds if the node has a copy of the policy, however stale. This suffices for status requests, which must work
    /// without a quorum.
    pub(super) async fn confirm_any(&self) -> Result<(), Status> {
        if self.stored.borrow().written_at > 0 && !self.has_forgotten() {
            return Ok(());
        }
        self.confirm().await
    }

    /// Waits until the copy of the policy has every change that was acknowledged before this call.
    pub async fn catch_up(&self, deadline: Instant) -> Result<(), Status> {
        let system = self.system()?;
        let confirmed = system.linearizable(deadline).await;
        confirmed.map_err(|error| status::group(&error))?;
        let refreshed = tokio::time::timeout_at(deadline.into(), self.refresh(&system)).await;
        refreshed.map_err(|_| unknown("its disk has stalled"))??;
        self.was_current.store(true, Ordering::Release);
        Ok(())
    }

    /// Like [`Self::catch_up`], but waits no longer than an election takes.
    pub(crate) async fn catch_up_soon(&self) -> Result<(), Status> {
        let system = self.system()?;
        tokio::select! {
            biased;
            caught_up = self.catch_up(Instant::now() + system.reads().leader_silence_max()) => caught_up,
            () = self.quorum_lost(&system) => Err(status::no_leader()),
        }
    }

    /// Runs the permission check `ask` on the local policy. After a refusal, fetches the latest policy and checks
    /// again. The refusal stands if the latest policy cannot be fetched in time.
    pub async fn decide<T>(
        &self,
        mut ask: impl FnMut(&Policy) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if let Ok(allowed) = ask(&self.known()) {
            return Ok(allowed);
        }
        let _ = Box::pin(self.catch_up_soon()).await;
        ask(&self.known())
    }

    /// Adds the caller's signed identity to the headers of a request for another node.
    pub fn sign(&self, identity: &Identity, headers: &mut HeaderMap) {
        let policy = self.known();
        let signed = policy.is_enabled().then(|| policy.sign_caller(identity));
        match signed
            .flatten()
            .and_then(|text| HeaderValue::try_from(text).ok())
        {
            Some(signed) => headers.insert(CALLER, signed),
            None => headers.remove(CALLER),
        };
    }

    /// Fails unless the cluster has a feature. `what` names the part of the policy that needs it.
    pub fn check_feature(&self, feature: &str, what: &str) -> Result<(), Status> {
        if self.registry.members.now().has_feature(feature) {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "holdfast: older nodes do not know {what}; upgrade all nodes, and run \
             `holdfastctl feature enable {feature}`"
        )))
    }

    /// Changes the policy with a compare-and-swap. The caller must be `root` in the policy version that is replaced.
    pub async fn change(
        &self,
        identity: &Identity,
        changes: &[Change],
        deadline: Instant,
    ) -> Result<(), Status> {
        loop {
            self.catch_up(deadline).await?;
            let Stored { policy, written_at } = self.stored.borrow().clone();
            policy.check_root(identity).map_err(status::refused)?;
            if changes
                .iter()
                .any(|it| matches!(it, Change::GrantRight { .. }))
            {
                self.check_feature(features::RIGHTS, "rights of roles")?;
            }
            let (before, mut record) = (policy.record(), policy.record().clone());
            Change::apply_all(changes, &mut record).map_err(|(_, why)| status::refused(why))?;
            if (record.revision, record.is_enabled) == (before.revision, before.is_enabled) {
                return Ok(());
            }
            let revokes = is_revocation(before, &record);
            let written = self
                .registry
                .write_policy(&record, written_at, revokes, deadline);
            if written.await.map_err(status::registry)? {
                // Ignore the error: the change has taken effect even if the local policy cannot catch up.
                let _ = self.catch_up(deadline).await;
                return Ok(());
            }
        }
    }
}
