//! Namespaces: a prefix that is added to every key of a request and removed from every key of a response.
//!
//! A request through a namespace cannot read or write a key outside of it, whatever its range.

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
        LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
    },
    mvccpb::KeyValue,
};

use crate::{key_range::prefix_end, rpc::Rpc};

/// The key prefix of a client handle. An empty prefix changes no key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Namespace(Bytes);

impl Namespace {
    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn nested(&self, prefix: &[u8]) -> Self {
        Self(self.join(prefix))
    }

    fn join(&self, key: &[u8]) -> Bytes {
        [&self.0[..], key].concat().into()
    }

    pub(crate) fn prefix_range(&self, key: &mut Bytes, range_end: &mut Bytes) {
        if key.is_empty() {
            // Leave an empty key without the prefix, so that the server refuses it as it would without a namespace.
            return range_end.clear();
        }
        *key = self.join(key);
        match &range_end[..] {
            [] => {}
            [0] => *range_end = prefix_end(&self.0),
            end => *range_end = self.join(end),
        }
    }

    pub(crate) fn strip<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for kv in kvs {
            self.strip_key(&mut kv.key);
        }
    }

    /// Removes the namespace prefix from a key. Returns whether the key had the prefix.
    fn strip_key(&self, key: &mut Bytes) -> bool {
        let is_inside = key.starts_with(&self.0);
        if is_inside {
            *key = key.slice(self.0.len()..);
        }
        is_inside
    }
}

/// A request whose keys get the namespace prefix. The default methods do nothing, for messages without keys.
pub(crate) trait Namespaced: Rpc {
    fn add_prefix(&mut self, _: &Namespace) {}

    fn strip_prefix(_: &mut Self::Response, _: &Namespace) {}
}

impl Namespaced for CompactionRequest {}

impl Namespaced for LeaseGrantRequest {}

impl Namespaced for LeaseTimeToLiveRequest {
    fn strip_prefix(response: &mut LeaseTimeToLiveResponse, namespace: &Namespace) {
        response.keys.retain_mut(|key| namespace.strip_key(key));
    }
}

impl Namespaced for RangeRequest {
    fn add_prefix(&mut self, namespace: &Namespace) {
        namespace.prefix_range(&mut self.key, &mut self.range_end);
    }

    fn strip_prefix(response: &mut RangeResponse, namespace: &Namespace) {
        namespace.strip(&mut response.kvs);
    }
}

impl Namespaced for PutRequest {
    fn add_prefix(&mut self, namespace: &Namespace) {
        namespace.prefix_range(&mut self.key, &mut Bytes::new());
    }

    fn strip_prefix(response: &mut PutResponse, namespace: &Namespace) {
        namespace.strip(&mut response.prev_kv);
    }
}

impl Namespaced for DeleteRangeRequest {
    fn add_prefix(&mut self, namespace: &Namespace) {
        namespace.prefix_range(&mut self.key, &mut self.range_end);
    }

    fn strip_prefix(response: &mut DeleteRangeResponse, namespace: &Namespace) {
        namespace.strip(&mut response.prev_kvs);
    }
}

impl Namespaced for TxnRequest {
    fn add_prefix(&mut self, namespace: &Namespace) {
        for compare in &mut self.compare {
            namespace.prefix_range(&mut compare.key, &mut compare.range_end);
        }
        for op in self.success.iter_mut().chain(&mut self.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => range.add_prefix(namespace),
                Some(Request::RequestPut(put)) => put.add_prefix(namespace),
                Some(Request::RequestDeleteRange(delete)) => delete.add_prefix(namespace),
                Some(Request::RequestTxn(txn)) => txn.add_prefix(namespace),
                None => {}
            }
        }
    }

    fn strip_prefix(response: &mut TxnResponse, namespace: &Namespace) {
        for op in &mut response.responses {
            match &mut op.response {
                Some(Response::ResponseRange(range)) => namespace.strip(&mut range.kvs),
                Some(Response::ResponsePut(put)) => namespace.strip(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => {
                    namespace.strip(&mut delete.prev_kvs);
                }
                Some(Response::ResponseTxn(txn)) => Self::strip_prefix(txn, namespace),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixed(prefix: &[u8], key: &'static [u8], end: &'static [u8]) -> [Vec<u8>; 2] {
        let (mut key, mut end) = (Bytes::from(key), Bytes::from(end));
        let namespace = Namespace::default().nested(prefix);
        namespace.prefix_range(&mut key, &mut end);
        [key.to_vec(), end.to_vec()]
    }

    #[test]
    fn ranges_stay_inside_the_namespace() {
        assert_eq!(prefixed(b"a/", b"k", b""), [&b"a/k"[..], b""]);
        assert_eq!(prefixed(b"a/", b"k", b"m"), [b"a/k", b"a/m"]);
        assert_eq!(prefixed(b"a/", b"\0", b"\0"), [&b"a/\0"[..], b"a0"]);
        assert_eq!(prefixed(b"\xff", b"k", b"\0"), [&b"\xffk"[..], b"\0"]);
        assert_eq!(prefixed(b"a/", b"", b"\0"), [b"", b""]);
    }

    #[test]
    fn the_root_changes_no_range() {
        assert_eq!(prefixed(b"", b"k", b"\0"), [b"k", b"\0"]);
        assert_eq!(prefixed(b"", b"k", b"m"), [b"k", b"m"]);
    }
}
