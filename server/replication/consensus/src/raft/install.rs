//! Installs a snapshot that has arrived completely.
//!
//! ```text
//!   spool ─▶ load beside the running state ─▶ openraft: switch to it, purge the log
//!            (the node votes meanwhile)       (one small write; votes wait)
//! ```
//!
//! A snapshot that ends inside the local log is not loaded. The entries are applied from the log instead.

use std::{io, sync::Arc};

use bytes::Bytes;
use holdfast_store::{
    snapshot_file::SnapshotFile,
    state::{Replacement, Staged},
};
use openraft::raft::AppendError;

use super::{
    RaftGroup, ReceiveError,
    codec::AppendEntriesRequest,
    snapshot::{InstallProgress, SnapshotData, remove_spool},
    state_machine::decode_applied,
    type_config::{LogId, SnapshotMeta, Vote},
};

impl RaftGroup {
    /// Installs a snapshot from the leader with this `vote`, unless the local log already has its entries. Returns this
    /// node's vote.
    pub(super) async fn install(
        &self,
        vote: Vote,
        spool: SnapshotFile,
        applied_record: Bytes,
        progress: Arc<InstallProgress>,
    ) -> Result<Vote, ReceiveError> {
        let record = decode_applied(&applied_record)?;
        let last = record.applied;
        if let Some(answer) = self.commit_from_log(vote, last).await? {
            let removed = holdfast_host::task::spawn_blocking(move || remove_spool(spool)).await;
            removed.map_err(|e| ReceiveError::Load(e.into()))?;
            return Ok(answer);
        }
        let data = SnapshotData::Spooled {
            spool,
            applied_record,
            progress: progress.clone(),
        };
        let index = last.map_or(0, |id| id.index);
        let staged = self.stage(vote, data, index, &progress).await;
        let staged = staged
            .inspect_err(|error| self.shared.install_failed(index, error))
            .map_err(ReceiveError::Load)?;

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

    /// Loads the snapshot into a new generation of the store, while the current state stays in use.
    async fn stage(
        &self,
        vote: Vote,
        data: SnapshotData,
        index: u64,
        progress: &InstallProgress,
    ) -> io::Result<Staged> {
        tracing::info!(group = self.id, index, "loading a snapshot");
        let shared = self.shared.clone();
        let load = move || data.load(shared.store(), index).map(Replacement::stage);
        let mut loading = holdfast_host::task::spawn_blocking(load);
        // Cancel the load if the term changes. openraft would refuse the old leader's snapshot, and the new leader's
        // snapshot waits for this load.
        let mut leadership = self.leadership();
        let obsolete =
            leadership.wait_for(|now| now.term > vote.leader_id.term || now.stopped.is_some());
        tokio::select! {
            staged = &mut loading => return staged?,
            _ = obsolete => progress.cancel(),
        }
        loading.await?
    }
}
