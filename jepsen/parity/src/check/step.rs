//! The steps of a sequence.
//!
//! Revisions in a step are relative, so a step keeps its meaning on used servers and when other steps
//! are removed. [`Position::resolve`] makes them absolute just before the request is sent.

use holdfast_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCancelRequest, WatchCreateRequest, compare::TargetUnion, request_op::Request,
};

/// In a revision field, `NOW + n` means the current revision plus `n`.
pub const NOW: i64 = 1 << 50;
/// In a revision field, `COMPACTED + n` means the compact revision plus `n`.
pub const COMPACTED: i64 = 1 << 51;
/// The largest `n` of a relative revision.
const OFFSET_MAX: u64 = 1000;

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    /// Grants a lease with a short TTL, and revokes it before its expiry can change an answer.
    GrantShort(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    KeepAlive(LeaseKeepAliveRequest),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases,
    Watch(WatchCreateRequest),
    Cancel(WatchCancelRequest),
}

impl Step {
    /// Returns whether the step leaves the store unchanged. Such steps can run concurrently.
    pub fn is_read(&self) -> bool {
        match self {
            Step::Range(_) | Step::KeepAlive(_) | Step::TimeToLive(_) | Step::Leases => true,
            Step::Txn(txn) => only_reads(txn),
            _ => false,
        }
    }
}

fn only_reads(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => only_reads(nested),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
        Some(Request::RequestRange(_)) | None => true,
    })
}

/// Returns whether one branch of a transaction puts and deletes the same key.
///
/// etcd refuses most such transactions, but not those whose delete has no upper end or is in a later nested
/// transaction.
pub fn may_change_a_key_twice(txn: &TxnRequest) -> bool {
    [&txn.success, &txn.failure].into_iter().any(|branch| {
        let (mut puts, mut deletes) = (Vec::new(), Vec::new());
        let mut ops: Vec<_> = branch.iter().collect();
        while let Some(op) = ops.pop() {
            match &op.request {
                Some(Request::RequestPut(put)) => puts.push(&put.key),
                Some(Request::RequestDeleteRange(delete)) => deletes.push(delete),
                Some(Request::RequestTxn(it)) => ops.extend(it.success.iter().chain(&it.failure)),
                _ => {}
            }
        }
        deletes.iter().any(|delete| {
            puts.iter().any(|&key| match &delete.range_end[..] {
                b"" => *key == delete.key,
                b"\0" => *key >= delete.key,
                end => *key >= delete.key && key[..] < *end,
            })
        })
    })
}

/// The current revision and the compact revision of a store.
#[derive(Clone, Copy)]
pub struct Position {
    pub now: i64,
    pub compacted: i64,
}

impl Position {
    /// Returns the step with absolute revisions.
    pub fn resolve(self, step: &Step) -> Step {
        let mut step = step.clone();
        match &mut step {
            Step::Range(range) => self.resolve_range(range),
            Step::Txn(txn) => self.resolve_txn(txn),
            Step::Compact(compact) => self.resolve_revision(&mut compact.revision),
            Step::Watch(watch) => self.resolve_revision(&mut watch.start_revision),
            _ => {}
        }
        step
    }

    fn resolve_revision(self, revision: &mut i64) {
        for (anchor, actual) in [(NOW, self.now), (COMPACTED, self.compacted)] {
            if revision.abs_diff(anchor) <= OFFSET_MAX {
                *revision += actual - anchor;
            }
        }
    }

    fn resolve_range(self, range: &mut RangeRequest) {
        self.resolve_revision(&mut range.revision);
        self.resolve_revision(&mut range.min_mod_revision);
        self.resolve_revision(&mut range.max_mod_revision);
        self.resolve_revision(&mut range.min_create_revision);
        self.resolve_revision(&mut range.max_create_revision);
    }

    fn resolve_txn(self, txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            if let Some(
                TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision),
            ) = &mut compare.target_union
            {
                self.resolve_revision(revision);
            }
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => self.resolve_range(range),
                Some(Request::RequestTxn(nested)) => self.resolve_txn(nested),
                _ => {}
            }
        }
    }
}
