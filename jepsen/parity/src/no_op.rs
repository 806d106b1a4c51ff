//! A plain tonic server that stores nothing. Its request rate shows what the client and tonic allow.
//!
//! It acknowledges every put, and answers every get with one fixed value.

use std::net::SocketAddr;

use anyhow::Result;
use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{
        PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
        kv_server::{Kv, KvServer},
    },
    mvccpb::KeyValue,
};
use tonic::{Request, Response, Status, transport::Server};

/// The size of the value in every answer.
pub const VALUE_BYTES: usize = 256;

struct NoOp;

/// Returns a header of the size that a real server sends.
fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader {
        cluster_id: u64::MAX,
        member_id: u64::MAX,
        revision: 100_000,
        raft_term: 1,
    })
}

#[tonic::async_trait]
impl Kv for NoOp {
    async fn range(&self, get: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let pair = KeyValue {
            key: get.into_inner().key,
            value: Bytes::from_static(&[b'v'; VALUE_BYTES]),
            create_revision: 1,
            mod_revision: 100_000,
            version: 1,
            lease: 0,
        };
        Ok(Response::new(RangeResponse {
            header: header(),
            kvs: vec![pair],
            more: false,
            count: 1,
        }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Ok(Response::new(PutResponse {
            header: header(),
            prev_kv: None,
        }))
    }
}

/// Serves until the process is stopped.
pub async fn serve(address: SocketAddr) -> Result<()> {
    let router = Server::builder().add_service(KvServer::new(NoOp));
    Ok(router.serve(address).await?)
}
