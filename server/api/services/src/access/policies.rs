//! This node's copy of the policy, and how old it may be.
//!
//! - A refusal is checked again on the newest policy. So a grant works everywhere as soon as it is acknowledged.
//! - A request for data is allowed only on a copy that is at most `auth.staleness_max_ms` old. That bounds the time for
//!   which a revoked permission can work.
//! - A cluster that has never used authentication pays nothing, and needs no quorum of `system` for its requests.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_access::{Change, Identity, Policy, Refusal, limits::POLICY_BYTES_MAX};
use holdfast_consensus::group::Group;
use holdfast_keyspace::{ChangeError, Registry, roster::features};
use holdfast_proto::metadata::CALLER;
use http::{HeaderMap, HeaderValue};
use prost::Message;
use tokio::sync::watch;
use tonic::Status;

use crate::{limits, status};

/// A policy, and the revision of `system` at which it was written; 0 if it never was.
#[derive(Clone, Default)]
pub struct Stored {
    policy: Arc<Policy>,
    written_at: i64,
}

/// The policy as this node knows it. It never goes back, even while the replica of `system` is rebuilt.
pub struct Policies {
    registry: Arc<Registry>,
    staleness_max: Duration,
    stored: watch::Sender<Stored>,
    /// `stored` has all changes up to this revision of `system`.
    read_at: AtomicI64,
    /// The copy has been current at some time since the node started.
    was_current: AtomicBool,
}

fn unknown(why: impl std::fmt::Display) -> Status {
    status::not_served(format_args!(
        "this node cannot confirm its permissions: {why}"
    ))
}

impl Policies {
    pub(super) fn new(registry: Arc<Registry>, staleness_max_ms: u64) -> Self {
        Self {
            registry,
            staleness_max: Duration::from_millis(staleness_max_ms),
            stored: watch::Sender::default(),
            read_at: AtomicI64::new(0),
            was_current: AtomicBool::new(false),
        }
    }

    /// The copy, however old it is.
    pub(crate) fn known(&self) -> Arc<Policy> {
        self.stored.borrow().policy.clone()
    }

    /// Told of each new policy.
    pub(crate) fn changes(&self) -> watch::Receiver<Stored> {
        self.stored.subscribe()
    }

    /// Whether authentication is on, or may be.
    pub(crate) fn may_be_enabled(&self) -> bool {
        let is_enabled = self.stored.borrow().policy.is_enabled();
        is_enabled
            || (self.registry.members.now().has_feature(features::AUTH)
                && !self.was_current.load(Ordering::Acquire))
    }

    fn system(&self) -> Result<Arc<Group>, Status> {
        self.registry
            .system()
            .ok_or_else(|| unknown(ChangeError::NotRunning))
    }

    /// Brings the copy up to the local replica.
    fn refresh(&self, system: &Group) -> Result<(), Status> {
        let revision = system.read().0.revisions.current;
        if self.read_at.load(Ordering::Acquire) >= revision {
            return Ok(());
        }
        let known_at = self.stored.borrow().written_at;
        if let Some((record, written_at)) =
            Registry::policy_after(system, known_at).map_err(unknown)?
        {
            let policy = Arc::new(Policy::new(record));
            self.stored.send_if_modified(|stored| {
                let is_newer = written_at > stored.written_at;
                if is_newer {
                    *stored = Stored { policy, written_at };
                }
                is_newer
            });
        }
        self.read_at.fetch_max(revision, Ordering::AcqRel);
        Ok(())
    }

    /// Keeps the copy up to date. It never ends.
    pub async fn follow(&self) {
        loop {
            if let Ok(system) = self.system() {
                let (mut published, revision) = (
                    system.raft().shared().watch(),
                    system.read().0.revisions.current,
                );
                // A request that needs the copy reports the error.
                let _ = self.refresh(&system);
                drop(system);
                // The group may be replaced meanwhile.
                let changed = published.until(|now| now.revisions.current > revision);
                if !matches!(
                    tokio::time::timeout(limits::LEADER_SILENCE_MAX, changed).await,
                    Ok(Err(_))
                ) {
                    continue;
                }
            }
            tokio::time::sleep(limits::PASSED_AGAIN_AFTER).await;
        }
    }

    /// Succeeds if the copy is new enough to allow a request for data.
    pub(crate) async fn confirm(&self) -> Result<(), Status> {
        if !self.may_be_enabled() {
            return Ok(());
        }
        let (system, deadline) = (self.system()?, Instant::now() + limits::LEADER_SILENCE_MAX);
        let confirmed = Box::pin(system.no_staler_than(self.staleness_max, deadline)).await;
        confirmed.map_err(|refused| unknown(refused.why))?;
        self.refresh(&system)?;
        if self.stored.borrow().policy.is_enabled() {
            return Ok(());
        }
        // An old copy can say "off" just before the change that the feature has announced.
        self.catch_up(deadline).await
    }

    /// Succeeds if there is any copy. That is enough to tell how the cluster is, which must work without a quorum.
    pub(super) async fn confirm_any(&self) -> Result<(), Status> {
        if self.stored.borrow().written_at > 0 {
            return Ok(());
        }
        self.confirm().await
    }

    /// Waits until the copy has every change that was acknowledged before this call.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<(), Status> {
        let system = self.system()?;
        let confirmed = system.linearizable(deadline).await;
        confirmed.map_err(|error| status::group(&error))?;
        self.refresh(&system)?;
        self.was_current.store(true, Ordering::Release);
        Ok(())
    }

    /// Asks the copy. A refusal stands if the newest policy gives it too, or cannot be had soon.
    pub(crate) async fn decide<T>(
        &self,
        mut ask: impl FnMut(&Policy) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if let Ok(allowed) = ask(&self.known()) {
            return Ok(allowed);
        }
        let _ = Box::pin(self.catch_up(Instant::now() + limits::LEADER_SILENCE_MAX)).await;
        ask(&self.known())
    }

    /// Adds to a request for another node who its caller is.
    pub(crate) fn sign(&self, identity: &Identity, headers: &mut HeaderMap) {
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

    /// Makes a change. The caller must be `root` in the very version that is changed.
    pub(crate) async fn change(
        &self,
        identity: &Identity,
        change: &Change,
        deadline: Instant,
    ) -> Result<(), Status> {
        loop {
            self.catch_up(deadline).await?;
            let Stored { policy, written_at } = self.stored.borrow().clone();
            policy.check_root(identity).map_err(status::refused)?;
            let (before, mut record) = (policy.record(), policy.record().clone());
            change.apply(&mut record).map_err(status::refused)?;
            if (record.revision, record.is_enabled) == (before.revision, before.is_enabled) {
                return Ok(());
            }
            // Taking a right away must always work.
            let adds = matches!(
                change,
                Change::AddUser { .. }
                    | Change::AddRole { .. }
                    | Change::GrantRole { .. }
                    | Change::GrantPermission { .. }
            );
            if adds && record.encoded_len() > POLICY_BYTES_MAX {
                return Err(status::refused(Refusal::PolicyTooLarge));
            }
            let written = self.registry.write_policy(&record, written_at, deadline);
            if written.await.map_err(status::registry)? {
                // The change has taken effect, whatever becomes of this read.
                let _ = self.catch_up(deadline).await;
                return Ok(());
            }
        }
    }
}
