//! Writes the source's revisions to the destination, and checks any other revisions that appear there.
//!
//! A revision that [`super::replay`] cannot send becomes an ordinary transaction, which cannot compare the revision of
//! a store. So the mirror compares the keys that it writes, which makes a repeated request harmless and never
//! overwrites another client's write to them. The response then shows which revision the request got.

use std::collections::VecDeque;

use holdfast_client::{
    Compare, ErrorKind, EventType,
    proto::etcdserverpb::{ResponseOp, response_op::Response},
};

use super::{
    Lockstep, START_AGAIN, compare,
    history::{Revision, Revisions},
    is_compacted,
    plan::{self, Deletions, Step, operation},
    read::{current_revision, find_ranges},
    stop,
};
use crate::exit::Failure;

impl Lockstep<'_> {
    /// Writes one or more revisions from the front of `waiting` to the destination, and removes them from the queue.
    pub(super) async fn apply(&mut self, waiting: &mut VecDeque<Revision>) -> Result<(), Failure> {
        // Skip the revisions that `check_destination` has already found in the destination.
        waiting.drain(..waiting.partition_point(|it| it.number <= self.revision));
        let Some(first) = waiting.front() else {
            return Ok(());
        };
        let number = first.number;
        if number != self.revision + 1 {
            return Err(stop(format!(
                "the source has jumped from revision {} to {number}. {START_AGAIN}",
                self.revision
            )));
        }
        let proven = match self.replay(waiting).await? {
            Some(proven) => proven,
            None => usize::from(self.write(first).await?),
        };
        for revision in waiting.drain(..proven) {
            self.changes += revision.events.len() as u64;
            self.advance(revision);
        }
        if proven > 0 {
            return Ok(());
        }
        self.check_destination().await?;
        if self.revision < number {
            return Err(stop(format!(
                "revision {number} does not fit the keys of the destination, so the source may have gone back. \
                 {START_AGAIN}"
            )));
        }
        Ok(())
    }

    fn advance(&mut self, revision: Revision) {
        self.revision = revision.number;
        let mut events = revision.events.into_iter();
        if let Some(put) = events.rfind(|event| event.r#type() == EventType::Put) {
            self.witness = put.kv;
        }
    }

    /// Advances the mirror to the destination's current revision. Fails if a new revision there differs from the
    /// source's.
    pub(super) async fn check_destination(&mut self) -> Result<(), Failure> {
        let reached = current_revision(&self.destination).await?;
        if reached == self.revision {
            return Ok(());
        }
        if reached < self.revision {
            return Err(stop(format!(
                "the destination has gone back from revision {} to {reached}; run the command again",
                self.revision
            )));
        }
        self.read_source_revision().await?;
        let mut expected = Revisions::after(&self.source, self.revision).await?;
        let mut found = Revisions::after(&self.destination, self.revision).await?;
        while self.revision < reached {
            let found = match found.next().await {
                Err(Failure::Request(error)) if is_compacted(&error) => {
                    return Err(stop(format!(
                        "the destination was restored or compacted by another client. {START_AGAIN}"
                    )));
                }
                found => found?,
            };
            let is_in_source = found.number <= self.latest_revision
                && compare::is_same_revision(&expected.next().await?, &found);
            if !is_in_source {
                self.has_diverged = true;
                return Err(foreign_write(&found));
            }
            self.advance(found);
        }
        Ok(())
    }

    /// Sends a revision to the destination. Returns whether the response proves that the revision has the same number
    /// there.
    async fn write(&mut self, revision: &Revision) -> Result<bool, Failure> {
        let mut steps = plan::steps(&revision.events);
        if steps.len() > self.args.max_txn_ops as usize {
            let mut deletions = Deletions::of(&revision.events);
            if deletions.keys().len() == steps.len()
                && let Some(lease) = self.lease_of_exactly(&deletions).await?
            {
                // Revoke the lease, because its keys may be too scattered for the range deletes of one transaction.
                return Ok(self.leases.revoke(lease).await? == Some(revision.number));
            }
            find_ranges(&self.destination, &mut deletions).await?;
            steps = deletions.join(steps);
        }
        let mut puts = 0;
        for step in &steps {
            if let Step::Put(kv) = step {
                self.leases.provide([kv.lease].into()).await?;
                puts += 1;
            }
        }
        let guards = steps.iter().filter_map(|step| guard(step, revision.number));
        let txn = self.destination.txn().when(guards);
        let error = match txn.and_then(steps.iter().map(operation)).await {
            Ok(response) => {
                let deleted: i64 = response.responses.iter().map(deleted_keys).sum();
                return Ok(response.succeeded
                    && response.header.map(|header| header.revision) == Some(revision.number)
                    && puts + deleted == revision.events.len() as i64);
            }
            Err(error) => error,
        };
        let remedy = match error.kind() {
            ErrorKind::TooManyOperations => "Raise its --max-txn-ops, and run the command again",
            ErrorKind::TooLarge => "Raise its --max-request-bytes, and run the command again",
            ErrorKind::DuplicateKey => START_AGAIN,
            ErrorKind::LeaseNotFound => {
                self.leases.check_again().await?;
                return Err(error.into());
            }
            _ => return Err(error.into()),
        };
        Err(stop(format!(
            "the destination refuses revision {}, which needs {} operations and cannot be split: {error}. {remedy}",
            revision.number,
            steps.len()
        )))
    }

    /// Returns the destination's lease whose keys are exactly the deleted keys, if there is one.
    async fn lease_of_exactly(&self, deletions: &Deletions) -> Result<Option<i64>, Failure> {
        let Some(first) = deletions.keys().first() else {
            return Ok(None);
        };
        let read = self.destination.get(first.clone()).keys_only();
        let Some(kv) = read.first().await?.filter(|kv| kv.lease != 0) else {
            return Ok(None);
        };
        let lease = self.destination.lease_time_to_live(kv.lease);
        let mut attached = lease.keys().await?.keys;
        attached.sort();
        Ok(attached.iter().eq(deletions.keys()).then_some(kv.lease))
    }
}

/// Returns a comparison that is true if the operation's key is unchanged since before `revision`.
pub(super) fn guard(step: &Step, revision: i64) -> Option<Compare> {
    match step {
        Step::Put(kv) => Some(Compare::version(kv.key.clone()).equal(kv.version - 1)),
        Step::Delete { first, last } if first == last => {
            Some(Compare::mod_revision(first.clone()).less(revision))
        }
        // A range delete gets no comparison, because etcd would load all its values. Its delete count is checked
        // instead.
        Step::Delete { .. } => None,
    }
}

fn deleted_keys(response: &ResponseOp) -> i64 {
    match &response.response {
        Some(Response::ResponseDeleteRange(response)) => response.deleted,
        _ => 0,
    }
}

fn foreign_write(found: &Revision) -> Failure {
    let event = found.events.first().cloned().unwrap_or_default();
    let (verb, cause) = match event.r#type() {
        EventType::Put => ("writes", "Another client uses the destination"),
        EventType::Delete => (
            "deletes",
            "Another client uses the destination, or a lease has expired there",
        ),
    };
    stop(format!(
        "foreign write: revision {} of the destination {verb} '{}', and is not that of the source. {cause}. \
         {START_AGAIN}",
        found.number,
        event.kv.unwrap_or_default().key.escape_ascii()
    ))
}
