//! Installs a snapshot that has arrived completely.
//!
//! ```text
//!   loaded beside the running state ─▶ openraft: switch to it, purge the log
//!   (the node votes meanwhile)         (one small write; votes wait)
//! ```
//!
//! A snapshot that ends inside the local log is dropped. The entries are applied from the log instead.

use holdfast_store::state::Staged;
use openraft::raft::AppendError;

use super::{
    RaftGroup, ReceiveError,
    codec::AppendEntriesRequest,
    snapshot::SnapshotData,
    state_machine::AppliedRecord,
    type_config::{LogId, SnapshotMeta, Vote},
};

impl RaftGroup {
    /// Installs a snapshot from the leader with this `vote`, unless the local log already has its entries. Returns this
    /// node's vote.
    pub(super) async fn install(
        &self,
        vote: Vote,
        staged: Staged,
        record: AppliedRecord,
    ) -> Result<Vote, ReceiveError> {
        let last = record.applied;
        if let Some(answer) = self.commit_from_log(vote, last).await? {
            return Ok(answer);
        }
        let snapshot = openraft::Snapshot {
            meta: SnapshotMeta {
                last_log_id: last,
                last_membership: record.membership,
            },
            snapshot: SnapshotData::Staged(staged),
        };
        let answer = self.raft.install_full_snapshot(vote, snapshot).await;
        let answer = answer.map_err(|e| ReceiveError::Stopped(e.to_string()))?;
        Ok(answer.vote)
    }

    /// Commits the log up to `last`, as a heartbeat of the leader of `vote` would. Returns this node's vote, or `None`
    /// if the log lacks that entry. `last` must be committed, because openraft trusts it even if it rejects the vote.
    pub(super) async fn commit_from_log(
        &self,
        vote: Vote,
        last: Option<LogId>,
    ) -> Result<Option<Vote>, ReceiveError> {
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: last,
            entries: Vec::new(),
            leader_commit: last,
        };
        match self.raft.append_entries(heartbeat).await {
            Ok(Ok(_)) => Ok(Some(vote)),
            Ok(Err(AppendError::HigherVote(higher))) => Ok(Some(higher)),
            Ok(Err(AppendError::Conflict { .. })) => Ok(None),
            Err(e) => Err(ReceiveError::Stopped(e.to_string())),
        }
    }
}
