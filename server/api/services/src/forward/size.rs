//! Judges from a request whether its response can be large.

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{RangeRequest, TxnRequest},
    framing::PREFIX_BYTES,
};
use holdfast_rpcs::{Answer, Rpc, declared};
use prost::Message;

use super::Kind;
use crate::etcd::kv::read_shape::ReadShape;

/// Returns whether a call is a read whose response can be large. A compressed message is not decoded.
pub(super) fn can_be_large(rpc: Rpc, kind: Kind, frame: &Bytes) -> bool {
    let is_plain = frame.first() == Some(&0) && frame.len() >= PREFIX_BYTES;
    let message = || is_plain.then(|| frame.slice(PREFIX_BYTES..));
    let forwarding = declared(rpc).forwarding;
    if kind == Kind::Write || forwarding.answer == Answer::Small {
        return false;
    }
    if forwarding.answer == Answer::Stream {
        return true;
    }
    let shape = match rpc {
        Rpc::KvRange => {
            message().and_then(|it| Some(ReadShape::of_range(&RangeRequest::decode(it).ok()?)))
        }
        Rpc::KvTxn => {
            message().and_then(|it| Some(ReadShape::of_txn(&TxnRequest::decode(it).ok()?)))
        }
        _ => None,
    };
    !shape.is_some_and(ReadShape::is_small)
}
