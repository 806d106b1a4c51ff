//! Checks the exact gRPC codes and messages that etcd's clients match on. The tests send raw requests to real nodes,
//! and need no etcd.
//!
//! `.ci/etcdctl-compare` compares whole sessions of `etcdctl`. Its cases and recorded outputs are in this module's
//! folder. These tests cover what `etcdctl` cannot send or does not show: nested transactions, codes, metadata,
//! authorities, and the standard services of gRPC.

mod authority;
mod cluster;
mod kv;
mod standard;
mod txn;

use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest};
use tonic::{Code, Response, Status};

use crate::harness::{Cluster, Node, run};

/// Runs a test against a cluster of one node.
fn on_one_node(test: impl AsyncFnOnce(&Node)) {
    run(async |rng| test(Cluster::start_of(rng, 1, |_| {}).await.node(1)).await);
}

/// Checks that a request failed with this code and exactly this message.
#[track_caller]
fn refused<T: std::fmt::Debug>(answer: Result<Response<T>, Status>, code: Code, message: &str) {
    let status = answer.expect_err("it is refused");
    assert_eq!((status.code(), status.message()), (code, message));
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

fn get(key: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}
