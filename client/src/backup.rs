//! Snapshots, and the steps of a restore. `holdfastctl snapshot` is built from them.

use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{SnapshotRequest, SnapshotResponse, maintenance_client::MaintenanceClient},
    metadata::TIMEOUT,
    v1::{
        ArchiveIdRequest, BackupLocationRequest, BeginRestoreRequest, BeginRestoreResponse,
        LoadRequest, RaiseRevisionRequest, RestoreRequest, RestoreResponse,
    },
};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    channel::Channel,
    client::Client,
    error::{Effect, Error, Result},
    rpc::{Class, Rpc},
    verdict::judge,
};

/// The shortest wait for the next bytes of a snapshot. A busy node pauses between them.
const SILENCE_MIN: Duration = Duration::from_secs(30);

/// The bytes of a snapshot, as one node sends them. The stream does not move to another node.
#[derive(Debug)]
pub struct SnapshotStream {
    responses: Streaming<SnapshotResponse>,
    timeout: Duration,
}

impl SnapshotStream {
    /// The next bytes; `None` at the end.
    pub async fn message(&mut self) -> Result<Option<Bytes>> {
        match tokio::time::timeout(self.timeout, self.responses.message()).await {
            Ok(Ok(response)) => Ok(response.map(|response| response.blob)),
            Ok(Err(status)) => Err(Error::new(judge(&status).kind, Effect::None)),
            Err(_) => Err(Error::deadline(self.timeout, None, Effect::None, 1)),
        }
    }
}

impl Rpc for SnapshotRequest {
    type Response = Streaming<SnapshotResponse>;

    fn class(&self) -> Class {
        Class::Read
    }

    async fn send(
        channel: Channel,
        mut request: Request<Self>,
    ) -> Result<Response<Self::Response>, Status> {
        // A deadline would end the whole stream.
        request.metadata_mut().remove(TIMEOUT);
        let mut service = MaintenanceClient::new(channel).max_decoding_message_size(usize::MAX);
        service.snapshot(request).await
    }
}

impl Client {
    /// Streams a snapshot of this handle's keyspace. A namespace does not limit it.
    pub async fn snapshot(&self) -> Result<SnapshotStream> {
        Ok(SnapshotStream {
            responses: self.run(SnapshotRequest {}).await?,
            timeout: self.timeout().max(SILENCE_MIN),
        })
    }

    /// Begins to restore this handle's keyspace. It serves no client until [`load`](Self::load) has finished.
    pub async fn begin_restore(
        &self,
        request: BeginRestoreRequest,
    ) -> Result<BeginRestoreResponse> {
        self.run(request).await
    }

    /// Like [`begin_restore`](Self::begin_restore), but it can load a replacement while the keyspace still serves.
    pub async fn restore(&self, request: RestoreRequest) -> Result<RestoreResponse> {
        self.run(request).await
    }

    /// Makes the history of this handle's keyspace begin after the revision `above`, and returns where it begins. If the
    /// revision must jump for that, the history so far is compacted.
    pub async fn raise_revision(&self, above: i64) -> Result<i64> {
        let raised = self.run(RaiseRevisionRequest { above }).await?;
        Ok(raised.compact_revision)
    }

    /// How the names of this cluster's histories begin in an archive.
    pub async fn archive_id(&self) -> Result<String> {
        Ok(self.run(ArchiveIdRequest {}).await?.id)
    }

    /// Adds records to a restore, or finishes it.
    pub async fn load(&self, request: LoadRequest) -> Result<()> {
        self.run(request).await.map(drop)
    }

    /// The setting `backup.to` of a node, if it has one.
    pub async fn backup_location(&self) -> Result<Option<String>> {
        let location = self.run(BackupLocationRequest {}).await?.location;
        Ok(Some(location).filter(|location| !location.is_empty()))
    }
}
