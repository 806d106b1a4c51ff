//! Checks the exact gRPC codes and messages that etcd's clients match on. The tests send raw requests to real nodes,
//! and need no etcd.
//!
//! `.ci/etcdctl-compare` compares whole scripts of `etcdctl`. Its cases and recorded outputs are in this module's
//! folder. These tests cover what `etcdctl` cannot send or does not show: nested transactions, codes, metadata,
//! authorities, and the standard services of gRPC.

mod authority;
mod cluster;
mod kv;
mod standard;
mod txn;

use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::{
    harness::{Cluster, Node, run},
    protocol::requests::{assert_refused as refused, get_request, put_request},
};

/// Runs a test against a cluster of one node.
fn on_one_node(test: impl AsyncFnOnce(&Node)) {
    run(async |rng| test(Cluster::start_of(rng, 1, |_| {}).await.node(1)).await);
}

fn put(key: &str, value: &str) -> PutRequest {
    put_request(key.to_owned(), value.to_owned())
}

fn get(key: &str) -> RangeRequest {
    get_request(key.to_owned())
}
