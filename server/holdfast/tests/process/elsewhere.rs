//! Requests through nodes that have no replica of the keyspace. The cluster has five nodes, and three have replicas.

use std::time::Duration;

use holdfast::unique_writes::{Contents, Writers};
use holdfast_client::Client;
use holdfast_proto::{
    etcdserverpb::{
        AlarmRequest, CompactionRequest, Compare, DefragmentRequest, DeleteRangeRequest,
        HashKvRequest, MemberListRequest, MoveLeaderRequest, PutRequest, RangeRequest, RequestOp,
        ResponseHeader, StatusRequest, TxnRequest,
        cluster_client::ClusterClient,
        compare::{CompareResult, CompareTarget, TargetUnion},
        kv_client::KvClient,
        request_op::Request as Operation,
        response_op::Response as Answered,
    },
    mvccpb::KeyValue,
    v1::TransferLeaderRequest,
};
use rand::rngs::StdRng;
use tonic::{Code, Request, Response, Status, codec::CompressionEncoding, transport::Channel};
use tonic_health::pb::health_check_response::ServingStatus;

use crate::{
    crashes::steps::{ensure, until_error, until_ok, until_written},
    harness::{Cluster, Node, PATIENCE, channel, run, until},
    protocol::requests::{
        assert_refused, get_request, in_keyspace, put_request, range_request, txn_request,
        with_replicas,
    },
};

pub const ORDERS: &str = "orders";

/// Starts five nodes with the keyspace `orders`. Returns the cluster, the nodes with a replica, and the other nodes.
pub async fn start(rng: &mut StdRng) -> (Cluster, Vec<u64>, Vec<u64>) {
    let cluster = Cluster::start_of(rng, 5, |_| {}).await;
    let client = cluster.client(1).await;
    let three = with_replicas(3);
    let created = client.create_keyspace(ORDERS, three).await.unwrap();
    assert!(
        created.serves,
        "the node that was asked serves the keyspace"
    );
    let replicas = created.keyspace.unwrap().voters;
    assert_eq!(replicas.len(), 3);
    let others = (1..=5).filter(|id| !replicas.contains(id)).collect();
    (cluster, replicas, others)
}

/// Returns a client of `orders` that uses only this node.
pub fn only_through(node: &Node) -> Client {
    Client::builder()
        .endpoints([node.client_url()])
        .discover(false)
        .keyspace(ORDERS)
        .timeout(PATIENCE)
        .connect_lazy()
        .unwrap()
}

pub fn orders<T>(message: T) -> Request<T> {
    let mut request = in_keyspace(ORDERS, message);
    request.set_timeout(Duration::from_secs(20));
    request
}

fn operation(request: Operation) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// The responses of one node as text. Revisions are relative to each response's header, so nodes can be compared.
struct Transcript(Vec<String>);

impl Transcript {
    fn kvs(kvs: &[KeyValue], at: i64) -> String {
        let kvs = kvs.iter().map(|kv| {
            let (created, modified) = (at - kv.create_revision, at - kv.mod_revision);
            let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
            format!("{key}={value} v{} -{created} -{modified}", kv.version)
        });
        kvs.collect::<Vec<_>>().join(", ")
    }

    fn record<A>(
        &mut self,
        what: &str,
        answer: Result<Response<A>, Status>,
        header: fn(&A) -> &Option<ResponseHeader>,
        say: fn(&A, i64) -> String,
    ) -> i64 {
        let (revision, said) = match answer {
            Ok(answer) => {
                let answer = answer.into_inner();
                let header = header(&answer).as_ref().expect("a header");
                assert!(header.raft_term > 0 && header.member_id > 0 && header.cluster_id > 0);
                (header.revision, say(&answer, header.revision))
            }
            Err(status) => {
                let outcome = status.metadata().get("holdfast-outcome");
                let said = format!("{:?} {} {outcome:?}", status.code(), status.message());
                (0, said)
            }
        };
        self.0.push(format!("{what}: {said}"));
        revision
    }
}

/// Makes every kind of KV call, and returns a transcript of the responses.
async fn conversation(mut kv: KvClient<Channel>) -> Vec<String> {
    let mut seen = Transcript(Vec::new());
    let put = |key: &str, value: &str| PutRequest {
        prev_kv: true,
        ..put_request(key.to_owned(), value.to_owned())
    };
    let range = |key: &str, end: &str| range_request(key.to_owned(), end.to_owned());
    let delete = DeleteRangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        prev_kv: true,
    };
    kv.delete_range(orders(delete.clone())).await.unwrap();
    for (key, value) in [("b", "1"), ("b", "2"), ("c", "3"), ("", "no key")] {
        let answer = kv.put(orders(put(key, value))).await;
        seen.record(
            "put",
            answer,
            |a| &a.header,
            |a, at| Transcript::kvs(a.prev_kv.as_slice(), at),
        );
    }
    let ranges = [
        range("b", ""),
        range("a", "z"),
        RangeRequest {
            serializable: true,
            ..range("nothing", "")
        },
        RangeRequest {
            limit: 1,
            keys_only: true,
            ..range("a", "z")
        },
        RangeRequest {
            revision: 1_000_000,
            ..range("b", "")
        },
    ];
    for range in ranges {
        let answer = kv.range(orders(range)).await;
        seen.record(
            "range",
            answer,
            |a| &a.header,
            |a, at| format!("{} {} {}", Transcript::kvs(&a.kvs, at), a.count, a.more),
        );
    }
    let compare = |version| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Version.into(),
        key: "b".into(),
        target_union: Some(TargetUnion::Version(version)),
        ..Default::default()
    };
    let txn = |version, operations: Vec<Operation>| TxnRequest {
        compare: vec![compare(version)],
        success: operations.into_iter().map(operation).collect(),
        failure: vec![operation(Operation::RequestRange(range("c", "")))],
    };
    let twice = vec![
        Operation::RequestPut(put("d", "1")),
        Operation::RequestPut(put("d", "2")),
    ];
    let txns = [
        txn(2, vec![Operation::RequestPut(put("d", "4"))]),
        txn(7, vec![Operation::RequestPut(put("d", "5"))]),
        txn(2, vec![Operation::RequestRange(range("b", ""))]),
        txn(2, twice),
    ];
    for txn in txns {
        let answer = kv.txn(orders(txn)).await;
        seen.record(
            "txn",
            answer,
            |a| &a.header,
            |a, at| {
                let responses = a.responses.iter().map(|response| match &response.response {
                    Some(Answered::ResponseRange(range)) => Transcript::kvs(&range.kvs, at),
                    Some(Answered::ResponsePut(_)) => "put".to_owned(),
                    other => format!("{other:?}"),
                });
                format!("{} {:?}", a.succeeded, responses.collect::<Vec<_>>())
            },
        );
    }
    let answer = kv.delete_range(orders(delete)).await;
    let now = seen.record(
        "delete",
        answer,
        |a| &a.header,
        |a, at| format!("{} {}", a.deleted, Transcript::kvs(&a.prev_kvs, at)),
    );
    for revision in [now, now, now + 1_000_000] {
        let compact = CompactionRequest {
            revision,
            physical: true,
        };
        let answer = kv.compact(orders(compact)).await;
        if let Err(status) = &answer {
            assert_eq!(status.code(), Code::OutOfRange, "{status}");
        }
        seen.record("compact", answer, |a| &a.header, |_, _| String::new());
    }
    let old = RangeRequest {
        revision: now - 1,
        ..range("b", "")
    };
    let answer = kv.range(orders(old)).await;
    seen.record(
        "compacted",
        answer,
        |a| &a.header,
        |a, at| Transcript::kvs(&a.kvs, at),
    );
    seen.0
}

#[test]
fn a_node_without_a_replica_answers_every_call_as_one_with_a_replica_does() {
    run(async |rng| {
        let (cluster, replicas, others) = start(rng).await;
        let expected = conversation(cluster.node(replicas[0]).kv()).await;
        assert!(expected.len() > 15, "{expected:#?}");
        for id in replicas[1..].iter().chain(&others) {
            let seen = conversation(cluster.node(*id).kv()).await;
            assert_eq!(seen, expected, "node {id}, replicas on {replicas:?}");
        }
        // A compressed request takes tonic's general code path. The transaction's response is larger than one peer
        // message.
        let node = cluster.node(others[0]);
        let value = "v".repeat(1 << 20);
        let mut packed = node
            .kv()
            .send_compressed(CompressionEncoding::Gzip)
            .accept_compressed(CompressionEncoding::Gzip);
        let put = put_request("large", value.clone());
        packed.put(orders(put)).await.unwrap();
        let read = get_request("large");
        let reads = txn_request(vec![Operation::RequestRange(read); 40]);
        let answer = node.kv().txn(orders(reads)).await.unwrap().into_inner();
        assert_eq!(answer.responses.len(), 40);
        for response in answer.responses {
            let Some(Answered::ResponseRange(range)) = response.response else {
                panic!("a read is answered by a read");
            };
            assert_eq!(range.kvs[0].value, value.as_bytes());
        }
        let put = put_request("larger", "v".repeat(1_700_000));
        for id in [replicas[0], others[0]] {
            let refused = cluster.node(id).kv().put(orders(put.clone())).await;
            let refused = refused.unwrap_err();
            assert_eq!(refused.message(), "etcdserver: request is too large");
        }
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn writes_through_nodes_without_a_replica_outlive_nodes_with_one_and_take_effect_once() {
        run(async |rng| {
            let (mut cluster, replicas, others) = start(rng).await;
            let clients: Vec<Client> = others
                .iter()
                .map(|id| only_through(cluster.node(*id)))
                .collect();
            let writers = Writers::waiting("w/", &clients, 16, u64::MAX);
            let more = async |writes| until_written(&writers, writes).await;
            more(200).await;
            for id in &replicas {
                cluster.node_mut(*id).kill9();
                more(200).await;
                cluster.node_mut(*id).start();
                more(200).await;
            }
            let history = writers.stop().await;
            history.assert_no_failures();
            for client in &clients {
                let found = Contents::read(client, "w/", false).await.unwrap();
                let findings = found.compare(&history);
                assert!(findings.clean(), "{findings:?}");
            }
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_write_without_any_replica_is_refused_as_etcd_does() {
        run(async |rng| {
            let (mut cluster, replicas, others) = start(rng).await;
            let mut kv = cluster.node(others[0]).kv();
            for id in &replicas {
                cluster.node_mut(*id).kill9();
            }
            let put = put_request("key", "");
            // Retry, because a write that was in flight to a replica when that replica died gets a different error.
            until("a write times out", PATIENCE, async || {
                let mut impatient = orders(put.clone());
                impatient.set_timeout(Duration::from_millis(300));
                let refused = kv.put(impatient).await.unwrap_err();
                match refused.code() {
                    Code::DeadlineExceeded | Code::Cancelled => Ok(()),
                    _ => Err(refused.to_string()),
                }
            })
            .await;
            let mut wants_leader = orders(put.clone());
            let yes = "true".parse().unwrap();
            wants_leader.metadata_mut().insert("hasleader", yes);
            let refused = kv.put(wants_leader).await;
            assert_refused(refused, Code::Unavailable, "etcdserver: no leader");
            // The write succeeds as soon as a quorum is back.
            for id in &replicas[1..] {
                cluster.node_mut(*id).start();
            }
            until_ok("a write is taken again", async || {
                kv.put(orders(put.clone())).await
            })
            .await;
        });
    }

    /// Unresponsive nodes may be partitioned instead of dead. They could then still form a quorum of the dropped
    /// keyspace.
    #[test]
    #[ignore = "slow"]
    fn a_name_is_free_again_when_no_quorum_can_serve_the_keyspace_that_had_it() {
        run(async |rng| {
            let (cluster, replicas, others) = start(rng).await;
            let client = cluster.client(others[0]).await;
            for id in &replicas[..2] {
                cluster.node(*id).pause();
            }
            // Retry, because a paused node may have led `system`. A drop that was forwarded to it fails without effect.
            let not_heard_by = until_ok("the drop", async || {
                client.drop_keyspace(ORDERS, ORDERS, true).await
            })
            .await;
            // The third replica may also be listed as silent, if it answers late.
            let paused = replicas[..2].iter();
            assert!(
                { paused }.all(|id| not_heard_by.contains(id)),
                "{not_heard_by:?}"
            );
            let three = with_replicas(3);
            let taken = client.create_keyspace(ORDERS, three.clone()).await;
            let taken = taken.unwrap_err();
            assert_eq!(taken.code(), Some(Code::FailedPrecondition), "{taken}");
            cluster.node(replicas[0]).resume();
            until_ok("the name is free", async || {
                client.create_keyspace(ORDERS, three.clone()).await
            })
            .await;
            cluster.node(replicas[1]).resume();
        });
    }

    #[test]
    #[ignore = "slow"]
    fn status_and_maintenance_calls_work_on_a_node_without_a_replica() {
        run(async |rng| {
            let (cluster, replicas, others) = start(rng).await;
            let node = cluster.node(others[0]);
            let nodes = format!("on nodes {replicas:?}");
            let status = node.maintenance().status(orders(StatusRequest {})).await;
            let status = status.unwrap().into_inner();
            assert!(status.errors[0].contains(&nodes), "{status:?}");
            let term = until("the term is known", PATIENCE, async || {
                let seen = node.maintenance().status(orders(StatusRequest {})).await;
                let seen = seen.unwrap().into_inner();
                let is_known = seen.raft_term > 0 && replicas.contains(&seen.leader);
                is_known
                    .then_some(seen.raft_term)
                    .ok_or(format!("{seen:?}"))
            })
            .await;
            let to = MoveLeaderRequest {
                target_id: replicas[0],
            };
            let refused = node.maintenance().move_leader(orders(to)).await;
            assert_eq!(refused.unwrap_err().message(), "etcdserver: not leader");
            let defragment = orders(DefragmentRequest {});
            node.maintenance().defragment(defragment).await.unwrap();
            let hash = HashKvRequest { revision: 0 };
            let hashed = node.maintenance().hash_kv(orders(hash)).await.unwrap();
            let by = hashed.into_inner().header.unwrap().member_id;
            assert!(replicas.contains(&by), "node {by} has no replica");
            let transfer = TransferLeaderRequest {
                keyspace: ORDERS.to_owned(),
                to_node: replicas[0],
            };
            let refused = node.admin().transfer_leader(transfer).await.unwrap_err();
            assert!(refused.message().contains(&nodes), "{refused}");
            let transfer = TransferLeaderRequest {
                keyspace: "nope".to_owned(),
                to_node: replicas[0],
            };
            let refused = node.admin().transfer_leader(transfer).await.unwrap_err();
            assert_eq!(refused.code(), Code::NotFound, "{refused}");
            until("the node answers for the keyspace", PATIENCE, async || {
                let health = node.health("holdfast.keyspace.orders").await;
                ensure(matches!(health, Ok(ServingStatus::Serving)), &health)
            })
            .await;
            // `etcdctl endpoint health` and `etcdctl member list` send these requests.
            let alarms = AlarmRequest::default();
            node.maintenance().alarm(orders(alarms)).await.unwrap();
            let linearizable = MemberListRequest { linearizable: true };
            let members = ClusterClient::new(channel(&node.client_url()));
            let members = { members }.member_list(orders(linearizable)).await;
            let members = members.unwrap().into_inner();
            assert_eq!(members.members.len(), 5);
            assert!(members.header.unwrap().raft_term >= term);
            // A node without a replica also knows that the keyspace is in use, and refuses to drop it.
            let client = only_through(node);
            client.put("key", "1").await.unwrap();
            let refused = client.drop_keyspace(ORDERS, ORDERS, false).await;
            let refused = refused.unwrap_err();
            assert!(refused.to_string().contains("is in use"), "{refused}");
            client.drop_keyspace(ORDERS, ORDERS, true).await.unwrap();
            until_error("does not exist", async || client.get("key").await).await;
        });
    }
}
