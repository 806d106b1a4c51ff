//! A fake node for unit tests of the run logic.
//!
//! It answers every read and refuses every write. It creates keyspaces, but returns an error instead of confirming
//! them.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use holdfast_client::proto::{
    etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
        kv_server::{Kv, KvServer},
    },
    v1::{
        AlterKeyspaceRequest, AlterKeyspaceResponse, CreateKeyspaceRequest, CreateKeyspaceResponse,
        DescribeKeyspaceRequest, DescribeKeyspaceResponse, DropKeyspaceRequest,
        DropKeyspaceResponse, ListKeyspacesRequest, ListKeyspacesResponse, PlacementHistoryRequest,
        PlacementHistoryResponse,
        keyspaces_server::{Keyspaces, KeyspacesServer},
    },
};
use parking_lot::Mutex;
use tokio::{net::TcpListener, task::AbortHandle};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

use crate::{cluster::Node, history::NodeId};

/// Names of the keyspaces that exist on the fake node.
type Names = Arc<Mutex<Vec<String>>>;
/// Number of keyspaces created so far, including dropped ones.
type Made = Arc<AtomicU64>;

/// A fake gRPC server, which stops when this value is dropped.
pub(super) struct FakeNode {
    pub(super) node: Node,
    pub(super) keyspaces: Names,
    made: Made,
    server: AbortHandle,
}

impl FakeNode {
    pub(super) async fn start(id: NodeId) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (keyspaces, made) = (Names::default(), Made::default());
        let silent = Silent(keyspaces.clone(), made.clone());
        let served = Server::builder()
            .add_service(KvServer::new(Full))
            .add_service(KeyspacesServer::new(silent))
            .serve_with_incoming(TcpIncoming::from(listener));
        Self {
            node: Node {
                id,
                zone: "zone-a".to_owned(),
                endpoint: address.clone(),
                direct: address,
            },
            keyspaces,
            made,
            server: tokio::spawn(served).abort_handle(),
        }
    }

    pub(super) fn keyspaces_made(&self) -> u64 {
        self.made.load(Ordering::Relaxed)
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// A KV service that answers reads and refuses writes, as with a full disk.
struct Full;

fn full<T>() -> Result<Response<T>, Status> {
    Err(Status::resource_exhausted(
        "etcdserver: mvcc: database space exceeded",
    ))
}

fn not_here<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("no test asks it"))
}

#[tonic::async_trait]
impl Kv for Full {
    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        Ok(Response::new(RangeResponse {
            header: Some(ResponseHeader {
                revision: 1,
                ..Default::default()
            }),
            ..Default::default()
        }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        full()
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        full()
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        full()
    }

    async fn compact(
        &self,
        _: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        full()
    }
}

/// A keyspace service that creates a keyspace and then returns an error, as if the response were lost.
struct Silent(Names, Made);

#[tonic::async_trait]
impl Keyspaces for Silent {
    async fn create(
        &self,
        request: Request<CreateKeyspaceRequest>,
    ) -> Result<Response<CreateKeyspaceResponse>, Status> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.lock().push(request.into_inner().name);
        Err(Status::unknown("the connection broke"))
    }

    async fn drop(
        &self,
        request: Request<DropKeyspaceRequest>,
    ) -> Result<Response<DropKeyspaceResponse>, Status> {
        let name = request.into_inner().name;
        self.0.lock().retain(|known| *known != name);
        Ok(Response::new(DropKeyspaceResponse::default()))
    }

    async fn list(
        &self,
        _: Request<ListKeyspacesRequest>,
    ) -> Result<Response<ListKeyspacesResponse>, Status> {
        not_here()
    }

    async fn describe(
        &self,
        _: Request<DescribeKeyspaceRequest>,
    ) -> Result<Response<DescribeKeyspaceResponse>, Status> {
        not_here()
    }

    async fn alter(
        &self,
        _: Request<AlterKeyspaceRequest>,
    ) -> Result<Response<AlterKeyspaceResponse>, Status> {
        not_here()
    }

    async fn history(
        &self,
        _: Request<PlacementHistoryRequest>,
    ) -> Result<Response<PlacementHistoryResponse>, Status> {
        not_here()
    }
}
