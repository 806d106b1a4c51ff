//! Predicts the keys that a command writes, so that their previous versions can be read ahead.

use bytes::Bytes;
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::{DeleteRangeRequest, RequestOp, request_op::Request},
};

use crate::key;

/// Returns the record key prefixes of the single keys that a command is likely to write. A transaction is assumed to
/// succeed.
pub fn likely_written(command: &Command) -> impl Iterator<Item = Bytes> {
    let (own, steps) = match &command.op {
        Some(Op::Put(put)) => (Some(&put.key), &[][..]),
        Some(Op::DeleteRange(delete)) => (single_key(delete), &[][..]),
        Some(Op::Txn(txn)) => (None, &txn.success[..]),
        _ => (None, &[][..]),
    };
    let keys = own.into_iter().chain(steps.iter().filter_map(written_by));
    keys.map(|key| key::prefix(key).freeze())
}

fn written_by(step: &RequestOp) -> Option<&Bytes> {
    match step.request.as_ref()? {
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestDeleteRange(delete) => single_key(delete),
        _ => None,
    }
}

fn single_key(delete: &DeleteRangeRequest) -> Option<&Bytes> {
    delete.range_end.is_empty().then_some(&delete.key)
}
