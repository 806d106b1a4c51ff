//! Keeps a caller from using a lease that has a key which it may not write.
//!
//! The node checks that before it proposes a command. But another caller can attach a key until the command is applied.
//! So the command carries the ranges that its caller may write, and each replica checks them again.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_proto::{
    command::{LeaseGuard, command::Op},
    etcdserverpb::{TxnRequest, request_op::Request},
};

use crate::{
    Reader, Revisions,
    attachment::lease_is_within,
    error::{Fail, Refusal},
};

/// Returns the leases that an operation revokes, or to which it can attach a key in any branch.
pub fn leases_used(op: &Op) -> BTreeSet<i64> {
    let mut leases = BTreeSet::new();
    match op {
        Op::LeaseRevoke(revoke) => add(&mut leases, revoke.id),
        Op::Put(put) => add(&mut leases, put.lease),
        Op::Txn(txn) => add_of_txn(&mut leases, txn),
        _ => {}
    }
    leases
}

fn add(leases: &mut BTreeSet<i64>, lease: i64) {
    if lease != 0 {
        leases.insert(lease);
    }
}

/// The protobuf decoder limits the depth of the recursion.
fn add_of_txn(leases: &mut BTreeSet<i64>, txn: &TxnRequest) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => add(leases, put.lease),
            Some(Request::RequestTxn(nested)) => add_of_txn(leases, nested),
            _ => {}
        }
    }
}

/// Refuses an operation if a lease that it uses has a key outside the ranges of `guard`.
pub(crate) fn check<R: Reader>(
    reader: &R,
    revisions: Revisions,
    guard: &LeaseGuard,
    op: &Op,
) -> Result<(), Fail<R::Error>> {
    let ranges = guard.ranges.iter();
    let ranges = Vec::from_iter(ranges.map(|range| (range.start.clone(), range.end.clone())));
    let is_before = |end: &Option<Bytes>, key: &Bytes| end.as_ref().is_some_and(|end| end < key);
    let are_apart = ranges
        .array_windows()
        .all(|[(_, end), (next, _)]| is_before(end, next));
    if !are_apart || ranges.iter().any(|(start, end)| is_before(end, start)) {
        return Err(Refusal::Malformed("the ranges of a lease guard are not in order").into());
    }
    for lease in leases_used(op) {
        if !lease_is_within(reader, revisions, lease, &ranges)? {
            return Err(Refusal::ForbiddenKey { lease }.into());
        }
    }
    Ok(())
}
