//! Checks a caller's permissions for the keys of a request. The check runs on a node with a replica, because it may
//! have to read which keys a lease has.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_access::{Grants, Mode, Policy, Refusal, Use, UsesKeys};
use holdfast_consensus::group::Group;
use holdfast_mvcc::{self as mvcc, StateError};
use tonic::{Code, Status};

use super::{Access, Caller};
use crate::{
    etcd::kv::large_reads::{self, Held, LargeReads},
    status,
};

impl Access {
    /// Succeeds if the caller may use all keys of the request. If the request attaches a key to a lease, the caller
    /// must also be allowed to write that lease's keys.
    pub(crate) async fn permit(
        &self,
        caller: &Caller,
        group: &Arc<Group>,
        request: &(impl UsesKeys + Sync),
        reads: &LargeReads,
    ) -> Result<(), Status> {
        if let (Some(log), Some(entry)) = (&self.audit, &caller.entry) {
            let entry = &mut entry.lock();
            request.uses(&mut |used| log.note(entry, used));
        }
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
    pub(crate) async fn permit_keys(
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
        caller.excuses.during(self.policies.decide(ask)).await
    }

    /// Succeeds if the caller may use each of these keys.
    pub(crate) async fn permit_each(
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
    pub(crate) fn permits_all(&self, caller: &Caller, keyspace: &str, mode: Mode) -> bool {
        let allows = |grants: &Grants| grants.allows_all(keyspace, mode);
        self.policies
            .known()
            .check(&caller.identity, allows)
            .is_ok()
    }

    /// Succeeds if the caller may use all keys that these leases have in the local replica. `None` means all leases.
    pub(crate) async fn permit_leases(
        &self,
        caller: &Caller,
        group: &Arc<Group>,
        mode: Mode,
        leases: Option<Vec<i64>>,
        reads: &LargeReads,
    ) -> Result<(), Status> {
        if leases.as_ref().is_some_and(Vec::is_empty)
            || self.permits_all(caller, group.keyspace(), mode)
        {
            return Ok(());
        }
        let (keys, _held) = Self::keys_of_leases(group, leases, reads).await?;
        self.permit_each(caller, group.keyspace(), mode, &keys)
            .await
    }

    /// Returns the keys attached to these leases in the local replica. `None` means all leases.
    pub(crate) async fn keys_of_leases(
        group: &Arc<Group>,
        leases: Option<Vec<i64>>,
        reads: &LargeReads,
    ) -> Result<(Vec<Bytes>, Held), Status> {
        let replica = group.clone();
        let read = reads.run(move |reading| {
            let (published, view, _pin) = replica.read_pinned();
            let state = reading.of(&view);
            let all = || mvcc::leases(&state).map(|lease| Ok(lease?.0)).collect();
            let mut leases = leases.map_or_else(all, Ok::<Vec<_>, StateError<_>>)?;
            leases.sort_unstable();
            leases.dedup();
            let mut keys = Vec::new();
            for id in leases {
                keys.extend(mvcc::lease_keys(&state, published.revisions, id)?);
            }
            Ok::<_, StateError<_>>(keys)
        });
        let (keys, held) = read.await?;
        Ok((
            keys.map_err(|error| large_reads::refused(&error.into()))?,
            held,
        ))
    }

    /// Returns whether the audit log needs the keys of the caller's request.
    pub(crate) fn audits_keys(&self, caller: &Caller) -> bool {
        caller.entry.is_some() && self.audit.as_ref().is_some_and(|log| log.needs_keys())
    }

    /// Adds keys to the audit line of a request that does not name them itself.
    pub(crate) fn audit_keys(&self, caller: &Caller, mode: Mode, keys: &[Bytes]) {
        if let (Some(log), Some(entry)) = (&self.audit, &caller.entry) {
            let entry = &mut entry.lock();
            for key in keys {
                log.note(entry, Use::new(mode, key, b""));
            }
        }
    }

    /// Writes the audit line of one watch of a stream.
    pub(crate) fn audit_watch(&self, caller: &Caller, watch: &impl UsesKeys, result: Code) {
        if let (Some(log), Some(entry)) = (&self.audit, &caller.entry) {
            let mut entry = entry.lock().clone();
            watch.uses(&mut |used| log.note(&mut entry, used));
            log.record(&entry, status::code_name(result));
        }
    }
}
