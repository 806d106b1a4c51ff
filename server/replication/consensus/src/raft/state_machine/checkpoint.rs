//! Makes the applied state durable, so that the log before it can be purged.

use std::{io, sync::Arc};

use holdfast_planted::planted;
use openraft::RaftSnapshotBuilder;

use super::{SharedState, Snapshot};
use crate::raft::{
    snapshot::SnapshotData,
    type_config::{SnapshotMeta, TypeConfig},
};

/// Implements openraft's "building a snapshot" by making the applied state durable, so that the log can be purged. It
/// copies no data, so applying does not wait for it. The data is read only when a peer needs a snapshot.
pub struct Checkpoint {
    /// The applied position and the membership to make durable. `build_snapshot` takes it.
    pub(super) mark: Option<SnapshotMeta>,
    shared: Arc<SharedState>,
}

impl Checkpoint {
    /// Creates a checkpoint at the applied entry that `mark` names.
    pub(super) fn at(mark: SnapshotMeta, shared: Arc<SharedState>) -> Self {
        Checkpoint {
            mark: Some(mark),
            shared,
        }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Checkpoint {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let meta = self
            .mark
            .take()
            .ok_or_else(|| io::Error::other("a checkpoint is built once"))?;
        let snapshot = Snapshot {
            meta,
            snapshot: SnapshotData::Checkpoint,
        };
        planted!(LogPurgedPastDurable => return Ok(snapshot));
        let durable = self.shared.store.flush().await.map_err(io::Error::other)?;
        let index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        assert!(
            durable >= index,
            "a flush made index {durable} durable, but {index} was applied before it"
        );
        Ok(snapshot)
    }
}
