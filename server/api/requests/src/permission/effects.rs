//! Completes the audit line of a request with its effects.
//!
//! The permission check records all keys that a request can use, so a line without an answer has them all. The answer
//! then narrows a transaction to the branch that ran, and adds the revision.

use std::sync::Arc;

use holdfast_access::{
    Mode,
    audit::{AuditLog, Entry},
};
use holdfast_proto::etcdserverpb::{ResponseHeader, TxnRequest, TxnResponse};
use parking_lot::Mutex;

use crate::caller::{Access, Caller};

/// The audit line of a request that has no answer yet. It is empty if the request is not audited.
pub struct Line(Option<Arc<Mutex<Entry>>>);

/// Like [`Line`], for a transaction. Boxed, so that the future of a request stays small.
pub struct TxnLine(Option<Box<RunningTxn>>);

struct RunningTxn {
    log: Arc<AuditLog>,
    entry: Arc<Mutex<Entry>>,
    /// The entry without the keys of this transaction.
    before: Entry,
    txn: TxnRequest,
}

impl Line {
    /// Returns the audit line of a request.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        Self(Caller::of(request.extensions()).entry.clone())
    }

    /// Records the revision of a read. `asked` is the revision in the request, or 0 for the present one.
    pub fn read(&self, asked: i64, header: Option<ResponseHeader>) {
        if let Some(entry) = &self.0 {
            let present = header.unwrap_or_default().revision;
            let revision = if asked > 0 { asked } else { present };
            entry.lock().note_revision(Mode::Read, revision);
        }
    }

    /// Records the revision after a write.
    pub fn wrote(&self, header: Option<ResponseHeader>) {
        if let Some(entry) = &self.0 {
            let revision = header.unwrap_or_default().revision;
            entry.lock().note_revision(Mode::Write, revision);
        }
    }

    /// Records how many keys a deletion has found.
    pub fn deleted(&self, keys: i64) {
        if let Some(entry) = &self.0 {
            entry.lock().note_deleted(keys);
        }
    }
}

impl TxnLine {
    /// Returns the audit line of a transaction. Must be called before its permissions are checked.
    pub fn of(access: &Access, caller: &Caller, txn: &TxnRequest) -> Self {
        let audited = access.audit.as_ref().zip(caller.entry.as_ref());
        Self(audited.map(|(log, entry)| {
            Box::new(RunningTxn {
                log: log.clone(),
                entry: entry.clone(),
                before: entry.lock().clone(),
                txn: txn.clone(),
            })
        }))
    }

    /// Replaces what the transaction could have done with what it has done.
    pub fn ran(self, answer: &TxnResponse) {
        if let Some(running) = self.0 {
            let mut entry = running.before;
            running.log.note_txn(&mut entry, &running.txn, answer);
            *running.entry.lock() = entry;
        }
    }
}
