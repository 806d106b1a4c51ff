//! Snapshots, and the steps of a restore. `holdfastctl snapshot` is built from them.

use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{
        SnapshotRequest, SnapshotResponse, TxnRequest, maintenance_client::MaintenanceClient,
    },
    metadata::{SNAPSHOT_FORMAT, TIMEOUT, WITH_LAST_DELETES},
    repeat::Content,
    v1::{
        ArchiveIdRequest, ArchiveIdResponse, BackupLocationRequest, BeginRestoreRequest,
        BeginRestoreResponse, LoadRequest, RaiseRevisionRequest, RecordRestoresRequest,
        ReplayRequest, RestoreLog, RestoreRequest, RestoreResponse, RestoresRequest,
        SetAsideRequest,
    },
};
use tonic::{Request, Response, Status, Streaming, metadata::MetadataValue};

use super::Admin;
use crate::{
    channel::Channel,
    error::{Effect, Error, ErrorKind, Result},
    rpc::{Class, Confirmed, Rpc},
    verdict::judge,
};

/// The minimum timeout for the next chunk of a snapshot. A busy node pauses between chunks.
const SILENCE_MIN: Duration = Duration::from_secs(30);

/// The bytes of a snapshot, streamed from one node. The stream does not fail over to another node.
#[derive(Debug)]
pub struct SnapshotStream {
    responses: Streaming<SnapshotResponse>,
    timeout: Duration,
}

impl SnapshotStream {
    /// Returns the next chunk of the snapshot, or `None` at the end.
    pub async fn message(&mut self) -> Result<Option<Bytes>> {
        match tokio::time::timeout(self.timeout, self.responses.message()).await {
            Ok(Ok(response)) => Ok(response.map(|response| response.blob)),
            Ok(Err(status)) => Err(Error::new(judge(&status).kind, Effect::None)),
            Err(_) => Err(Error::deadline(self.timeout, None, Effect::None, 1)),
        }
    }
}

/// A request for a snapshot, with the value of its metadata [`SNAPSHOT_FORMAT`].
#[derive(Clone)]
struct Snapshot(&'static str);

impl Rpc for Snapshot {
    type Response = Streaming<SnapshotResponse>;

    fn class(&self) -> Class {
        holdfast_proto::Rpc::MaintenanceSnapshot.class(Content::Unread)
    }

    async fn send(
        channel: Channel,
        mut request: Request<Self>,
    ) -> Result<Response<Self::Response>, Status> {
        // Remove the gRPC timeout, because it would limit the whole stream.
        request.metadata_mut().remove(TIMEOUT);
        let own_format = MetadataValue::from_static(request.get_ref().0);
        request.metadata_mut().insert(SNAPSHOT_FORMAT, own_format);
        let mut service = MaintenanceClient::new(channel).max_decoding_message_size(usize::MAX);
        service.snapshot(request.map(|_| SnapshotRequest {})).await
    }
}

impl Admin<'_> {
    /// Streams a snapshot of this client's whole keyspace, regardless of its namespace. With Holdfast, it has every write
    /// that was acknowledged before. It has the users if the caller has the right `backup`.
    pub async fn snapshot(self) -> Result<SnapshotStream> {
        self.stream(Snapshot("holdfast"), true).await
    }

    /// Like [`snapshot`](Self::snapshot), but a node without a quorum sends what its own replica has. That can lack
    /// acknowledged writes.
    pub async fn snapshot_without_quorum(self) -> Result<SnapshotStream> {
        self.stream(Snapshot("holdfast"), false).await
    }

    /// Streams a snapshot that is to be converted to etcd's format. It also has the deletes of its last revision, and
    /// cannot be restored as it is.
    pub async fn snapshot_to_convert(self, needs_quorum: bool) -> Result<SnapshotStream> {
        self.stream(Snapshot(WITH_LAST_DELETES), needs_quorum).await
    }

    async fn stream(self, request: Snapshot, needs_quorum: bool) -> Result<SnapshotStream> {
        let responses = if needs_quorum {
            self.client.run(Confirmed(request)).await?
        } else {
            self.client.run(request).await?
        };
        let timeout = self.client.timeout().max(SILENCE_MIN);
        Ok(SnapshotStream { responses, timeout })
    }

    /// Begins to restore this client's keyspace. The keyspace serves no requests until [`load`](Self::load) has
    /// finished the restore.
    pub async fn begin_restore(self, request: BeginRestoreRequest) -> Result<BeginRestoreResponse> {
        self.client.run(request).await
    }

    /// Like [`begin_restore`](Self::begin_restore), but it can load a replacement while the keyspace still serves.
    pub async fn restore(self, request: RestoreRequest) -> Result<RestoreResponse> {
        self.client.run(request).await
    }

    /// Raises the revision of this client's keyspace, if necessary, so that its oldest revision comes after
    /// `above`. Raising it compacts all past revisions. Returns the compact revision.
    pub async fn raise_revision(self, above: i64) -> Result<i64> {
        let raised = self.client.run(RaiseRevisionRequest { above }).await?;
        Ok(raised.compact_revision)
    }

    /// Returns the cluster's id in a backup archive. The ids of its backup histories begin with it.
    pub async fn archive_id(self) -> Result<String> {
        Ok(self.client.run(ArchiveIdRequest {}).await?.id)
    }

    /// Like [`archive_id`](Self::archive_id), but returns the whole response, which is needed to plan a restore.
    pub async fn restore_facts(self) -> Result<ArchiveIdResponse> {
        self.client.run(ArchiveIdRequest {}).await
    }

    /// Returns the records of the cluster's restores.
    pub async fn restores(self) -> Result<RestoreLog> {
        self.run_where_known(RestoresRequest {}).await
    }

    /// Replaces the records of the cluster's restores. Returns false if they have changed since `log` was read. After a
    /// lost answer, this call itself may have made that change.
    pub async fn record_restores(self, log: RestoreLog) -> Result<bool> {
        let request = RecordRestoresRequest { log: Some(log) };
        Ok(self.run_where_known(request).await?.is_written)
    }

    /// Sends a request that is safe to repeat. If a node lacks the method, as during an upgrade, tries all endpoints.
    pub(super) async fn run_where_known<R: Rpc>(self, request: R) -> Result<R::Response> {
        let unsupported = match self.client.run(request.clone()).await {
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => error,
            answer => return answer,
        };
        for endpoint in self.client.endpoints() {
            if let Ok(answer) = self.client.ask(&endpoint.url, request.clone()).await {
                return Ok(answer);
            }
        }
        Err(unsupported)
    }

    /// Adds records to a restore, or finishes it.
    pub async fn load(self, request: LoadRequest) -> Result<()> {
        self.client.run(request).await.map(drop)
    }

    /// Applies transactions in order if the keyspace is at `revision`, regardless of this client's namespace. Returns how
    /// many of them are known to have become the next revisions. After a lost answer, that can be too few.
    pub async fn replay(self, revision: i64, txns: Vec<TxnRequest>) -> Result<u64> {
        Ok(self
            .client
            .run(ReplayRequest { revision, txns })
            .await?
            .applied)
    }

    /// Renames this client's keyspace to make room for a restore, if it is at `revision`. Returns the old data's new
    /// name.
    pub async fn set_aside(self, revision: i64) -> Result<String> {
        Ok(self
            .client
            .run(SetAsideRequest { revision })
            .await?
            .kept_keyspace)
    }

    /// Returns the location of the backups (the node's setting `backup.to`), if it is set.
    pub async fn backup_location(self) -> Result<Option<String>> {
        let location = self.client.run(BackupLocationRequest {}).await?.location;
        Ok(Some(location).filter(|location| !location.is_empty()))
    }
}
