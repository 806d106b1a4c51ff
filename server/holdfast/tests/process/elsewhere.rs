//! Keyspaces asked for through nodes that have no replica of them: five nodes, replicas on three.

use std::time::Duration;

use holdfast::unique_writes::{Contents, Writers};
use holdfast_client::{Client, proto::v1::KeyspaceSettings};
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
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::harness::{Cluster, Node, PATIENCE, channel, run, until};

const ORDERS: &str = "orders";

/// Five nodes and a keyspace: nodes with a replica of it, and nodes without.
pub async fn start(rng: &mut StdRng) -> (Cluster, Vec<u64>, Vec<u64>) {
    let cluster = Cluster::start_of(rng, 5, |_| {}).await;
    let client = cluster.client(1).await;
    let three = KeyspaceSettings {
        replicas: 3,
        ..Default::default()
    };
    let created = client.create_keyspace(ORDERS, three).await.unwrap();
    assert!(created.serves, "whoever is asked answers for it");
    let replicas = created.keyspace.unwrap().voters;
    assert_eq!(replicas.len(), 3);
    let others = (1..=5).filter(|id| !replicas.contains(id)).collect();
    (cluster, replicas, others)
}

/// A client of the keyspace that knows no node but this one.
fn only_through(node: &Node) -> Client {
    Client::builder()
        .endpoints([node.client_url()])
        .discover(false)
        .keyspace(ORDERS)
        .timeout(PATIENCE)
        .connect_lazy()
        .unwrap()
}

pub fn orders<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let name = ORDERS.parse().unwrap();
    request.metadata_mut().insert("holdfast-keyspace", name);
    request.set_timeout(Duration::from_secs(20));
    request
}

fn operation(request: Operation) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// What answers of several nodes have in common: revisions count from that of the answer.
struct Told(Vec<String>);

impl Told {
    fn kvs(kvs: &[KeyValue], at: i64) -> String {
        let kvs = kvs.iter().map(|kv| {
            let (created, modified) = (at - kv.create_revision, at - kv.mod_revision);
            let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
            format!("{key}={value} v{} -{created} -{modified}", kv.version)
        });
        kvs.collect::<Vec<_>>().join(", ")
    }

    fn tell<A>(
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

/// One of each call, and what the node told.
async fn conversation(mut kv: KvClient<Channel>) -> Vec<String> {
    let mut told = Told(Vec::new());
    let put = |key: &str, value: &str| PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        prev_kv: true,
        ..Default::default()
    };
    let range = |key: &str, end: &str| RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    };
    let delete = DeleteRangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        prev_kv: true,
    };
    kv.delete_range(orders(delete.clone())).await.unwrap();
    for (key, value) in [("b", "1"), ("b", "2"), ("c", "3"), ("", "no key")] {
        let answer = kv.put(orders(put(key, value))).await;
        told.tell(
            "put",
            answer,
            |a| &a.header,
            |a, at| Told::kvs(a.prev_kv.as_slice(), at),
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
        told.tell(
            "range",
            answer,
            |a| &a.header,
            |a, at| format!("{} {} {}", Told::kvs(&a.kvs, at), a.count, a.more),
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
        told.tell(
            "txn",
            answer,
            |a| &a.header,
            |a, at| {
                let responses = a.responses.iter().map(|response| match &response.response {
                    Some(Answered::ResponseRange(range)) => Told::kvs(&range.kvs, at),
                    Some(Answered::ResponsePut(_)) => "put".to_owned(),
                    other => format!("{other:?}"),
                });
                format!("{} {:?}", a.succeeded, responses.collect::<Vec<_>>())
            },
        );
    }
    let answer = kv.delete_range(orders(delete)).await;
    let now = told.tell(
        "delete",
        answer,
        |a| &a.header,
        |a, at| format!("{} {}", a.deleted, Told::kvs(&a.prev_kvs, at)),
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
        told.tell("compact", answer, |a| &a.header, |_, _| String::new());
    }
    let old = RangeRequest {
        revision: now - 1,
        ..range("b", "")
    };
    let answer = kv.range(orders(old)).await;
    told.tell(
        "compacted",
        answer,
        |a| &a.header,
        |a, at| Told::kvs(&a.kvs, at),
    );
    told.0
}

#[test]
fn a_node_without_a_replica_answers_every_call_as_one_with_a_replica_does() {
    run(async |rng| {
        let (cluster, replicas, others) = start(rng).await;
        let expected = conversation(cluster.node(replicas[0]).kv()).await;
        assert!(expected.len() > 15, "{expected:#?}");
        for id in replicas[1..].iter().chain(&others) {
            let told = conversation(cluster.node(*id).kv()).await;
            assert_eq!(told, expected, "node {id}, replicas on {replicas:?}");
        }
        // What takes the way of the library: compressed, and larger than any message between nodes.
        let node = cluster.node(others[0]);
        let value = "v".repeat(1 << 20);
        let mut packed = node
            .kv()
            .send_compressed(CompressionEncoding::Gzip)
            .accept_compressed(CompressionEncoding::Gzip);
        let put = PutRequest {
            key: "large".into(),
            value: value.clone().into(),
            ..Default::default()
        };
        packed.put(orders(put)).await.unwrap();
        let read = RangeRequest {
            key: "large".into(),
            ..Default::default()
        };
        let reads = TxnRequest {
            success: vec![operation(Operation::RequestRange(read)); 40],
            ..Default::default()
        };
        let answer = node.kv().txn(orders(reads)).await.unwrap().into_inner();
        assert_eq!(answer.responses.len(), 40);
        for response in answer.responses {
            let Some(Answered::ResponseRange(range)) = response.response else {
                panic!("a read is answered by a read");
            };
            assert_eq!(range.kvs[0].value, value.as_bytes());
        }
        let put = PutRequest {
            key: "larger".into(),
            value: "v".repeat(1_700_000).into(),
            ..Default::default()
        };
        for id in [replicas[0], others[0]] {
            let refused = cluster.node(id).kv().put(orders(put.clone())).await;
            let refused = refused.unwrap_err();
            assert_eq!(refused.message(), "etcdserver: request is too large");
        }
    });
}

#[test]
fn what_tells_of_a_node_says_that_it_has_no_replica() {
    run(async |rng| {
        let (cluster, replicas, others) = start(rng).await;
        let node = cluster.node(others[0]);
        let nodes = format!("on nodes {replicas:?}");
        let status = node.maintenance().status(orders(StatusRequest {})).await;
        let status = status.unwrap().into_inner();
        assert!(status.errors[0].contains(&nodes), "{status:?}");
        let term = until("the term is known", PATIENCE, async || {
            let told = node.maintenance().status(orders(StatusRequest {})).await;
            let told = told.unwrap().into_inner();
            let is_known = told.raft_term > 0 && replicas.contains(&told.leader);
            is_known
                .then_some(told.raft_term)
                .ok_or(format!("{told:?}"))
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
            let mut health = HealthClient::new(channel(&node.client_url()));
            let service = format!("holdfast.keyspace.{ORDERS}");
            let answer = health.check(HealthCheckRequest { service }).await;
            match answer.map(|answer| answer.into_inner().status()) {
                Ok(ServingStatus::Serving) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        // As `etcdctl endpoint health` and `member list` ask.
        let alarms = AlarmRequest::default();
        node.maintenance().alarm(orders(alarms)).await.unwrap();
        let linearizable = MemberListRequest { linearizable: true };
        let members = ClusterClient::new(channel(&node.client_url()));
        let members = { members }.member_list(orders(linearizable)).await;
        let members = members.unwrap().into_inner();
        assert_eq!(members.members.len(), 5);
        assert!(members.header.unwrap().raft_term >= term);
        // Whether it is in use is known to every node.
        let client = only_through(node);
        client.put("key", "1").await.unwrap();
        let refused = client.drop_keyspace(ORDERS, ORDERS, false).await;
        let refused = refused.unwrap_err();
        assert!(refused.to_string().contains("is in use"), "{refused}");
        client.drop_keyspace(ORDERS, ORDERS, true).await.unwrap();
        until("the keyspace is gone", PATIENCE, async || {
            match client.get("key").await {
                Err(error) if error.to_string().contains("does not exist") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    });
}

/// Nodes that do not answer may be cut off, and then they are a quorum of the old keyspace still.
#[test]
fn a_name_is_free_again_when_no_quorum_can_serve_the_keyspace_that_had_it() {
    run(async |rng| {
        let (cluster, replicas, others) = start(rng).await;
        let client = cluster.client(others[0]).await;
        for id in &replicas[..2] {
            cluster.node(*id).pause();
        }
        until("somebody leads the registry", PATIENCE, async || {
            client.keyspaces().await.map_err(|e| e.to_string())
        })
        .await;
        let not_heard_by = client.drop_keyspace(ORDERS, ORDERS, true).await;
        let not_heard_by = not_heard_by.unwrap();
        // The third one may take its time too.
        let paused = replicas[..2].iter();
        assert!(
            { paused }.all(|id| not_heard_by.contains(id)),
            "{not_heard_by:?}"
        );
        let three = KeyspaceSettings {
            replicas: 3,
            ..Default::default()
        };
        let taken = client.create_keyspace(ORDERS, three.clone()).await;
        let taken = taken.unwrap_err();
        assert_eq!(taken.code(), Some(Code::FailedPrecondition), "{taken}");
        cluster.node(replicas[0]).resume();
        until("the name is free", PATIENCE, async || {
            let created = client.create_keyspace(ORDERS, three.clone()).await;
            created.map(drop).map_err(|e| e.to_string())
        })
        .await;
        cluster.node(replicas[1]).resume();
    });
}

#[test]
fn writes_through_nodes_without_a_replica_outlive_nodes_with_one_and_take_effect_once() {
    run(async |rng| {
        let (mut cluster, replicas, others) = start(rng).await;
        let clients: Vec<Client> = others
            .iter()
            .map(|id| only_through(cluster.node(*id)))
            .collect();
        let writers = Writers::waiting("w/", &clients, 16, u64::MAX);
        let more = async |writes: u64| {
            let goal = writers.ledger().acknowledged() + writes;
            until("writes are acknowledged", PATIENCE, async || {
                let now = writers.ledger().acknowledged();
                (now >= goal)
                    .then_some(())
                    .ok_or(format!("{now} of {goal}"))
            })
            .await;
        };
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
fn a_write_that_nobody_can_take_is_refused_as_etcd_does() {
    run(async |rng| {
        let (mut cluster, replicas, others) = start(rng).await;
        let mut kv = cluster.node(others[0]).kv();
        for id in &replicas {
            cluster.node_mut(*id).kill9();
        }
        let put = PutRequest {
            key: "key".into(),
            ..Default::default()
        };
        // One that was on its way to a replica when that died gets another answer.
        until(
            "a write waits for somebody to take it",
            PATIENCE,
            async || {
                let mut impatient = orders(put.clone());
                impatient.set_timeout(Duration::from_millis(300));
                let refused = kv.put(impatient).await.unwrap_err();
                match refused.code() {
                    Code::DeadlineExceeded | Code::Cancelled => Ok(()),
                    _ => Err(refused.to_string()),
                }
            },
        )
        .await;
        let mut wants_leader = orders(put.clone());
        let yes = "true".parse().unwrap();
        wants_leader.metadata_mut().insert("hasleader", yes);
        let refused = kv.put(wants_leader).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::Unavailable, "etcdserver: no leader")
        );
        // It is taken as soon as somebody can.
        for id in &replicas[1..] {
            cluster.node_mut(*id).start();
        }
        until("a write is taken again", PATIENCE, async || {
            let put = kv.put(orders(put.clone())).await;
            put.map(drop).map_err(|status| status.to_string())
        })
        .await;
    });
}
