//! Adds to an audit entry what its request has done, as the answer shows it.

use holdfast_proto::etcdserverpb::{
    TxnRequest, TxnResponse, request_op::Request, response_op::Response,
};
use serde::Serialize;

use super::{AuditLog, Entry};
use crate::{Mode, Use, UsesKeys};

/// The effects of a request. Each is `None` if it does not apply, or if the request has no answer.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Effects {
    /// The branch of a transaction that ran: `success` or `failure`.
    #[serde(skip_serializing_if = "Option::is_none")]
    branch: Option<&'static str>,
    /// The number of keys that the request's deletions have found.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<i64>,
    /// The keyspace's revision after the request's last write, or else the revision of its first read.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
}

impl Entry {
    /// Records the revision that a read has seen, or that the keyspace had after a write. A lock takes several steps,
    /// and its reads must not hide the revision of its write.
    pub fn note_revision(&mut self, mode: Mode, revision: i64) {
        if mode == Mode::Write || self.effects.revision.is_none() {
            self.effects.revision = Some(revision);
        }
    }

    /// Records how many keys a deletion has found.
    pub fn note_deleted(&mut self, keys: i64) {
        *self.effects.deleted.get_or_insert(0) += keys;
    }
}

impl AuditLog {
    /// Records what a transaction has done. The keys of the branches that did not run are left out, so a transaction
    /// whose comparison failed is no write.
    pub fn note_txn(&self, entry: &mut Entry, txn: &TxnRequest, answer: &TxnResponse) {
        let mode = self.note_branch(entry, txn, answer);
        entry.note_revision(mode, answer.header.unwrap_or_default().revision);
        // The transactions of a lock or an election are not the caller's own.
        if entry.may_write {
            entry.effects.branch = Some(if answer.succeeded {
                "success"
            } else {
                "failure"
            });
        }
    }

    /// Records the comparisons and the branch that ran. Returns [`Mode::Write`] if that branch has a write.
    fn note_branch(&self, entry: &mut Entry, txn: &TxnRequest, answer: &TxnResponse) -> Mode {
        for compare in &txn.compare {
            self.note(
                entry,
                Use::new(Mode::Read, &compare.key, &compare.range_end),
            );
        }
        let branch = if answer.succeeded {
            &txn.success
        } else {
            &txn.failure
        };
        let mut writes = false;
        for (op, done) in branch.iter().zip(&answer.responses) {
            match (&op.request, &done.response) {
                (Some(Request::RequestRange(range)), _) => {
                    range.uses(&mut |used| self.note(entry, used));
                }
                (Some(Request::RequestPut(put)), _) => {
                    put.uses(&mut |used| self.note(entry, used));
                    writes = true;
                }
                (
                    Some(Request::RequestDeleteRange(delete)),
                    Some(Response::ResponseDeleteRange(done)),
                ) => {
                    delete.uses(&mut |used| self.note(entry, used));
                    entry.note_deleted(done.deleted);
                    writes = true;
                }
                (Some(Request::RequestTxn(nested)), Some(Response::ResponseTxn(done))) => {
                    writes |= self.note_branch(entry, nested, done) == Mode::Write;
                }
                // An empty operation, or the answer to another request with the same retry id.
                _ => {}
            }
        }
        if writes { Mode::Write } else { Mode::Read }
    }
}
