//! The keys that a request uses. Permissions and the audit log both look at these.

use holdfast_planted::planted;
use holdfast_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, TxnRequest, WatchCreateRequest, request_op::Request,
};

/// What is done with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They are read, compared or watched.
    Read,
    /// They are written or deleted.
    Write,
}

/// One use of a key or a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Use<'a> {
    /// What is done.
    pub mode: Mode,
    /// The key, or the start of the range.
    pub key: &'a [u8],
    /// As in etcd: empty for one key, and a zero byte for no end.
    pub end: &'a [u8],
    /// The lease to which the key is attached, or 0.
    pub lease: i64,
}

impl<'a> Use<'a> {
    /// A use without a lease.
    pub fn new(mode: Mode, key: &'a [u8], end: &'a [u8]) -> Self {
        Self {
            mode,
            key,
            end,
            lease: 0,
        }
    }

    /// Whether it can touch a key with this prefix.
    pub(crate) fn overlaps_prefix(&self, prefix: &[u8]) -> bool {
        let reaches = !self.end.is_empty() && (self.end == b"\0" || self.end > prefix);
        self.key.starts_with(prefix) || (self.key < prefix && reaches)
    }

    /// Whether it can touch only keys with this prefix, which is text.
    pub(crate) fn is_within_prefix(&self, prefix: &[u8]) -> bool {
        let mut after = prefix.to_vec();
        // No byte of UTF-8 is 0xff.
        after.last_mut().into_iter().for_each(|last| *last += 1);
        self.key.starts_with(prefix) && self.end != b"\0" && self.end <= &after[..]
    }
}

/// A request that uses keys.
pub trait UsesKeys {
    /// Visits every use that the request can make.
    fn uses<'a>(&'a self, visit: &mut dyn FnMut(Use<'a>));
}

impl UsesKeys for RangeRequest {
    fn uses<'a>(&'a self, visit: &mut dyn FnMut(Use<'a>)) {
        visit(Use::new(Mode::Read, &self.key, &self.range_end));
    }
}

impl UsesKeys for WatchCreateRequest {
    fn uses<'a>(&'a self, visit: &mut dyn FnMut(Use<'a>)) {
        let key: &[u8] = if self.key.is_empty() {
            b"\0"
        } else {
            &self.key
        };
        visit(Use::new(Mode::Read, key, &self.range_end));
    }
}

impl UsesKeys for PutRequest {
    fn uses<'a>(&'a self, visit: &mut dyn FnMut(Use<'a>)) {
        visit(Use {
            lease: self.lease,
            ..Use::new(Mode::Write, &self.key, b"")
        });
        if self.prev_kv {
            visit(Use::new(Mode::Read, &self.key, b""));
        }
    }
}

impl UsesKeys for DeleteRangeRequest {
    fn uses<'a>(&'a self, visit: &mut dyn FnMut(Use<'a>)) {
        visit(Use::new(Mode::Write, &self.key, &self.range_end));
        if self.prev_kv {
            visit(Use::new(Mode::Read, &self.key, &self.range_end));
        }
    }
}

/// Both branches count, as in etcd. The decoder bounds the depth.
impl UsesKeys for TxnRequest {
    fn uses<'a>(&'a self, visit: &mut dyn FnMut(Use<'a>)) {
        for compare in &self.compare {
            visit(Use::new(Mode::Read, &compare.key, &compare.range_end));
        }
        for op in self.success.iter().chain(&self.failure) {
            match &op.request {
                Some(Request::RequestRange(range)) => range.uses(visit),
                Some(Request::RequestPut(put)) => put.uses(visit),
                Some(Request::RequestDeleteRange(delete)) => delete.uses(visit),
                Some(Request::RequestTxn(txn)) => txn.uses(visit),
                None => {}
            }
            planted!(OnlyFirstOperationChecked => return);
        }
    }
}

/// Only `root` compacts.
impl UsesKeys for CompactionRequest {
    fn uses<'a>(&'a self, _: &mut dyn FnMut(Use<'a>)) {}
}

impl UsesKeys for LeaseGrantRequest {
    fn uses<'a>(&'a self, _: &mut dyn FnMut(Use<'a>)) {}
}

/// The keys of a lease are in the state, so its service checks them.
impl UsesKeys for LeaseRevokeRequest {
    fn uses<'a>(&'a self, _: &mut dyn FnMut(Use<'a>)) {}
}
