//! Judges from a request whether its response can be large.

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{RangeRequest, TxnRequest},
    framing::PREFIX_BYTES,
};
use prost::Message;

use super::{Kind, LEASE_LEASES, LEASE_TIME_TO_LIVE, RANGE, RANGE_STREAM, SNAPSHOT, TXN};
use crate::etcd::kv::read_shape::ReadShape;

/// Returns whether a call is a read whose response can be large. A compressed message is not decoded.
pub(super) fn can_be_large(path: &str, kind: Kind, frame: &Bytes) -> bool {
    let is_plain = frame.first() == Some(&0) && frame.len() >= PREFIX_BYTES;
    let message = || is_plain.then(|| frame.slice(PREFIX_BYTES..));
    let shape = match path {
        _ if kind == Kind::Write => return false,
        RANGE => {
            message().and_then(|it| Some(ReadShape::of_range(&RangeRequest::decode(it).ok()?)))
        }
        TXN => message().and_then(|it| Some(ReadShape::of_txn(&TxnRequest::decode(it).ok()?))),
        RANGE_STREAM | SNAPSHOT | LEASE_LEASES | LEASE_TIME_TO_LIVE => None,
        _ => return false,
    };
    !shape.is_some_and(ReadShape::is_small)
}
