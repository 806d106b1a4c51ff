//! Checks a caller's permissions for the keys of a request. The check runs on a node with a replica, because it may
//! have to read which keys a lease has.
//!
//! The check of a lease looks only for keys outside the caller's permissions. So its cost does not grow with the keys
//! that the caller may use, and it does not queue behind large reads.

pub mod backup;
pub mod effects;

use std::sync::Arc;

use bytes::Bytes;
use holdfast_access::{Grants, Identity, Mode, Policy, Refusal, Use, UsesKeys};
use holdfast_consensus::group::Group;
use holdfast_mvcc::{self as mvcc, StateError};
use holdfast_proto::command::{LeaseGuard, command::Op, lease_guard::Range};
use tonic::{Code, Request, Status};

use crate::{
    caller::{Access, Caller},
    large_reads::{self, Held, LargeReads, Reading, WalkError},
    limits, status,
};

/// A check that a caller may use all keys of some leases.
#[derive(Clone)]
struct LeaseCheck {
    identity: Identity,
    group: Arc<Group>,
    mode: Mode,
    /// The ids of the leases to check. `None` means all leases.
    leases: Option<Vec<i64>>,
}

type Decision = Result<(), Refusal>;

impl LeaseCheck {
    fn read(&self, policy: &Policy, reading: &Reading) -> Result<Decision, StateError<WalkError>> {
        let ranges = match policy.grants(&self.identity) {
            Ok(grants) => grants.ranges(self.group.keyspace(), self.mode),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let (published, view, _pin) = self.group.read_pinned();
        let state = reading.of(&view);
        let named = self.leases.iter().flatten().map(|id| Ok(*id));
        let all = self.leases.is_none().then(|| mvcc::leases(&state));
        let all = all
            .into_iter()
            .flatten()
            .map(|lease| lease.map(|(id, _)| id));
        for id in named.chain(all) {
            if !mvcc::lease_is_within(&state, published.revisions, id?, ranges)? {
                return Ok(Err(Refusal::PermissionDenied));
            }
        }
        Ok(Ok(()))
    }

    async fn decide(&self, policy: Arc<Policy>, reads: &LargeReads) -> Result<Decision, Status> {
        let are_few = |leases: &Vec<i64>| leases.len() <= limits::SMALL_READ_KEYS_MAX;
        let at_once = self.leases.as_ref().is_some_and(are_few).then(|| {
            // Try a small read first. After any error, the check is repeated as a large read, which reports errors.
            self.read(&policy, &Reading::small_or_none(reads)).ok()
        });
        if let Some(decision) = at_once.flatten() {
            return Ok(decision);
        }
        let check = self.clone();
        let read = reads.run_promptly(move |reading| check.read(&policy, reading));
        let (decision, _held) = read.await?;
        decision.map_err(|error| large_reads::refused(&error.into()))
    }
}

impl Access {
    /// Like [`Self::permit`], for the caller and the message of a request.
    pub async fn permit_request<T: UsesKeys + Sync>(
        &self,
        request: &Request<T>,
        group: &Arc<Group>,
        reads: &LargeReads,
    ) -> Result<(), Status> {
        let caller = Caller::of(request.extensions());
        self.permit(caller, group, request.get_ref(), reads).await
    }

    /// Succeeds if the caller may use all keys of the request. If the request attaches a key to a lease, the caller
    /// must also be allowed to write that lease's keys.
    pub async fn permit(
        &self,
        caller: &Caller,
        group: &Arc<Group>,
        request: &(impl UsesKeys + Sync),
        reads: &LargeReads,
    ) -> Result<(), Status> {
        self.audit_request(caller, request);
        if !self.policies.known().is_enabled() {
            return Ok(());
        }
        // Boxed, so that the future of a request stays small when authentication is off.
        Box::pin(async {
            let permitted = self.permit_keys(caller, group.keyspace(), request).await;
            permitted.map_err(status::refused)?;
            let mut leases = Vec::new();
            request.uses(&mut |used| leases.extend(Some(used.lease).filter(|id| *id != 0)));
            self.permit_leases(caller, group, Mode::Write, Some(leases), reads)
                .await
        })
        .await
    }

    /// Succeeds if the caller may use the keys that a request names.
    pub async fn permit_keys(
        &self,
        caller: &Caller,
        keyspace: &str,
        request: &(impl UsesKeys + Sync),
    ) -> Result<(), Refusal> {
        let allows_all = |grants: &Grants| {
            let mut are_allowed = true;
            request.uses(&mut |used| are_allowed &= grants.allows(keyspace, used));
            are_allowed
        };
        let ask = |policy: &Policy| policy.check(&caller.identity, allows_all);
        if ask(&self.policies.known()).is_ok() {
            return Ok(());
        }
        // A newer auth policy may give the user another default keyspace. In that case, refuse this request.
        let ask = |policy: &Policy| ask(policy).and_then(|()| caller.check_keyspace(policy));
        caller.excuses.during(self.policies.decide(ask)).await
    }

    /// Succeeds if the caller may use each of these keys.
    pub async fn permit_each(
        &self,
        caller: &Caller,
        keyspace: &str,
        mode: Mode,
        keys: &[Bytes],
    ) -> Result<(), Status> {
        let allows = |grants: &Grants| {
            keys.iter()
                .all(|key| grants.allows(keyspace, Use::new(mode, key, b"")))
        };
        let decided = self
            .policies
            .decide(|policy| policy.check(&caller.identity, allows));
        decided.await.map_err(status::refused)
    }

    /// Returns whether the caller may use every key of the keyspace. The keys of leases then need no check.
    pub fn permits_all(&self, caller: &Caller, keyspace: &str, mode: Mode) -> bool {
        let allows = |grants: &Grants| grants.allows_all(keyspace, mode);
        self.policies
            .known()
            .check(&caller.identity, allows)
            .is_ok()
    }

    /// Succeeds if the caller may use all keys that these leases have in the local replica. `None` means all leases.
    pub async fn permit_leases(
        &self,
        caller: &Caller,
        group: &Arc<Group>,
        mode: Mode,
        mut leases: Option<Vec<i64>>,
        reads: &LargeReads,
    ) -> Result<(), Status> {
        if leases.as_ref().is_some_and(Vec::is_empty)
            || self.permits_all(caller, group.keyspace(), mode)
        {
            return Ok(());
        }
        if let Some(leases) = &mut leases {
            leases.sort_unstable();
            leases.dedup();
        }
        let check = LeaseCheck {
            identity: caller.identity.clone(),
            group: group.clone(),
            mode,
            leases,
        };
        if check.decide(self.policies.known(), reads).await?.is_ok() {
            return Ok(());
        }
        // As in `Policies::decide`, a refusal is checked again against the latest policy.
        let _ = Box::pin(self.policies.catch_up_soon()).await;
        let decision = check.decide(self.policies.known(), reads).await?;
        decision.map_err(status::refused)
    }

    /// Returns the guard with which the state machine repeats [`Self::permit_leases`], if `op` needs one. Another caller
    /// can attach a key to a lease until `op` is applied.
    pub fn lease_guard(
        &self,
        caller: &Caller,
        group: &Group,
        op: &Op,
    ) -> Result<Option<LeaseGuard>, Status> {
        if mvcc::leases_used(op).is_empty() || group.version() < mvcc::LEASE_GUARDS {
            return Ok(None);
        }
        let policy = self.policies.known();
        let grants = policy.grants(&caller.identity).map_err(status::refused)?;
        if grants.allows_all(group.keyspace(), Mode::Write) {
            return Ok(None);
        }
        let ranges = grants.ranges(group.keyspace(), Mode::Write).iter().cloned();
        let ranges = ranges.map(|(start, end)| Range { start, end }).collect();
        Ok(Some(LeaseGuard { ranges }))
    }

    /// Returns the keys attached to a lease in the local replica.
    pub async fn keys_of_lease(
        group: &Arc<Group>,
        lease: i64,
        reads: &LargeReads,
    ) -> Result<(Vec<Bytes>, Held), Status> {
        let replica = group.clone();
        let read = reads.run_promptly(move |reading| {
            let (published, view, _pin) = replica.read_pinned();
            mvcc::lease_keys(&reading.of(&view), published.revisions, lease)
        });
        let (keys, held) = read.await?;
        Ok((
            keys.map_err(|error| large_reads::refused(&error.into()))?,
            held,
        ))
    }

    /// Returns whether the audit log needs the keys of the caller's request.
    pub fn audits_keys(&self, caller: &Caller) -> bool {
        caller.entry.is_some() && self.audit.as_ref().is_some_and(|log| log.needs_keys())
    }

    /// Adds the keys of a request to its audit line.
    pub fn audit_request(&self, caller: &Caller, request: &impl UsesKeys) {
        if let (Some(log), Some(entry)) = (&self.audit, &caller.entry) {
            let entry = &mut entry.lock();
            request.uses(&mut |used| log.note(entry, used));
        }
    }

    /// Adds keys to the audit line of a request that does not name them itself.
    pub fn audit_keys(&self, caller: &Caller, mode: Mode, keys: &[Bytes]) {
        if let (Some(log), Some(entry)) = (&self.audit, &caller.entry) {
            let entry = &mut entry.lock();
            for key in keys {
                log.note(entry, Use::new(mode, key, b""));
            }
        }
    }

    /// Writes the audit line of one watch of a stream.
    pub fn audit_watch(&self, caller: &Caller, watch: &impl UsesKeys, result: Code) {
        if let (Some(log), Some(entry)) = (&self.audit, &caller.entry) {
            let mut entry = entry.lock().clone();
            watch.uses(&mut |used| log.note(&mut entry, used));
            log.record(&entry, status::code_name(result));
        }
    }
}
