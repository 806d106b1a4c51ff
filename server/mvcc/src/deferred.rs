//! The records of a large range deletion, produced in steps of bounded size.
//!
//! A deletion writes two records for each key, and millions of them do not fit in memory. So the
//! command only counts its keys and reserves their sub-revisions. The steps then walk the range
//! again, at the revision before the command.
//!
//! All records of the steps belong to a revision that is not published yet, so no reader sees them.
//! After a crash between two steps the command is applied again and writes the same records.

use std::{collections::VecDeque, ops::ControlFlow};

use crate::{
    Reader, StateError, Write,
    key::{self, Revision, Span},
    live,
    pending::Pending,
    record,
};

/// Records of a command that must be written before its [`crate::Applied::writes`].
#[derive(Debug, Default)]
pub struct Deferred(pub(crate) VecDeque<Deletion>);

/// The part of a range deletion that is not written yet.
#[derive(Debug)]
pub(crate) struct Deletion {
    /// Records of the transaction's earlier operations. Stores need the versions of a key in order.
    pub preceding: Vec<Write>,
    /// The keys that are left.
    pub span: Span,
    /// What the transaction had changed in the span before the deletion.
    pub pending: Option<Pending>,
    /// The revision of the next tombstone.
    pub next: Revision,
}

impl Deferred {
    /// Whether all records have been produced.
    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// Produces the next records: about `bytes_max` of tombstones, and at least one.
    ///
    /// It does not matter whether `reader` shows the records of earlier steps. After an error the
    /// machine must be stopped.
    pub fn step<R: Reader>(
        &mut self,
        reader: &R,
        bytes_max: usize,
    ) -> Result<Vec<Write>, StateError<R::Error>> {
        let Some(deletion) = self.0.front_mut() else {
            return Ok(Vec::new());
        };
        let mut writes = std::mem::take(&mut deletion.preceding);
        let (mut bytes, mut resume_at) = (0, None);
        let (before, pending) = (deletion.next.main - 1, deletion.pending.as_ref());
        live::walk(reader, &deletion.span, before, pending, |live| {
            let (prefix, _) = live.read()?;
            if bytes > bytes_max {
                resume_at = Some(prefix);
                return Ok(ControlFlow::Break(()));
            }
            let records = record::deletion(&key::user_key(&prefix), deletion.next);
            deletion.next.sub += 1;
            bytes += records.iter().map(Write::bytes).sum::<usize>();
            writes.extend(records);
            Ok(ControlFlow::Continue(()))
        })?;
        match resume_at {
            Some(prefix) => deletion.span.start = prefix,
            None => drop(self.0.pop_front()),
        }
        Ok(writes)
    }
}
