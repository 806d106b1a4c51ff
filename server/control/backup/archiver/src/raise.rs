//! Raises the revision of a keyspace above that of another store, whose clients are about to move here.
//!
//! The revisions before the jump count as compacted. So a watch that resumes at a revision of the other store gets the
//! compaction error. Otherwise it would silently wait for a revision that is far ahead.

use std::time::Instant;

use holdfast_consensus::group::Group;
use holdfast_mvcc as mvcc;

use super::{
    Backups, RestoreError,
    restore::{invalid, require_version},
};
use crate::limits;
use holdfast_keyspace::{events::Kind, replacement, revisions::Clock};

impl Backups {
    /// Ensures that the oldest readable revision of a keyspace is greater than `above`. Returns that revision.
    pub async fn raise_revision(
        &self,
        group: &Group,
        above: i64,
        deadline: Instant,
    ) -> Result<i64, RestoreError> {
        loop {
            group.linearizable(deadline).await?;
            let now = group.read().0.revisions;
            if now.compact > above.max(0) {
                return Ok(now.compact);
            }
            let margin = limits::RESTORE_REVISION_MARGIN;
            let revision = Clock::now().above_lost(above.max(now.current), 0, margin);
            if revision > mvcc::RESTORED_REVISION_MAX {
                return Err(invalid(format_args!("the revision {above} is too high")));
            }
            require_version(group, deadline).await?;
            replacement::skip_to(group, revision, deadline).await?;
            let text = format!("the revision was raised from {} to {revision}", now.current);
            (self.registry.events).record(Kind::Backup, group.keyspace(), text);
            tokio::time::sleep(Clock::now().until(revision)).await;
        }
    }
}
