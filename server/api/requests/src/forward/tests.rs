use holdfast_detector::Evidence;
use holdfast_proto::{
    etcdserverpb::{PutRequest, RequestOp, request_op::Request as Operation},
    framing::framed,
    metadata::KEYSPACE,
};

use super::*;

fn report(node: NodeId, state: State, round_trip_ms: u64) -> Report {
    Report {
        node,
        state,
        can_be_called: !matches!(state, State::Suspected(_)),
        since: None,
        round_trip: Some(Duration::from_millis(round_trip_ms)),
        patience: None,
        heard: None,
    }
}

#[test]
fn the_leader_is_asked_first_then_the_nearest_and_no_suspected_node() {
    let well = |node, ms| report(node, State::Alive, ms);
    let reports = [
        well(1, 0),
        well(2, 80),
        well(3, 30),
        well(4, 60),
        well(5, 1),
    ];
    let replicas = [2, 3, 4];
    assert_eq!(order(&replicas, None, &reports), [3, 4, 2]);
    assert_eq!(order(&replicas, Some(2), &reports), [2, 3, 4]);
    assert_eq!(
        order(&replicas, Some(5), &reports),
        [3, 4, 2],
        "it has no replica"
    );
    let dead = State::Suspected(Evidence::Silent);
    let reports = [report(2, dead, 1), well(3, 30), report(4, State::NotMet, 1)];
    assert_eq!(order(&replicas, Some(2), &reports), [3, 4]);
    assert!(order(&[9], None, &reports).is_empty());
}

#[test]
fn requests_are_classified_for_forwarding() {
    let range = |serializable| RangeRequest {
        key: "key".into(),
        serializable,
        ..Default::default()
    };
    let of = |rpc, message: &dyn Fn() -> Bytes| Kind::of(rpc, &message());
    let frame = |range: RangeRequest| framed(&range).expect("it is small");
    assert_eq!(of(Rpc::KvRange, &|| frame(range(true))), Kind::Near);
    assert_eq!(of(Rpc::KvRange, &|| frame(range(false))), Kind::Read);
    let txn = |operation| TxnRequest {
        success: vec![RequestOp {
            request: Some(operation),
        }],
        ..Default::default()
    };
    let reads = txn(Operation::RequestRange(range(true)));
    let writes = txn(Operation::RequestPut(PutRequest::default()));
    let frame = |txn: &TxnRequest| framed(txn).expect("it is small");
    assert_eq!(of(Rpc::KvTxn, &|| frame(&reads)), Kind::Near);
    assert_eq!(of(Rpc::KvTxn, &|| frame(&writes)), Kind::Write);
    // A compressed or malformed message gets the default class of its method.
    let packed = |txn| [&[1][..], &frame(txn)[1..]].concat().into();
    assert_eq!(of(Rpc::KvTxn, &|| packed(&reads)), Kind::Write);
    assert_eq!(of(Rpc::KvTxn, &Bytes::new), Kind::Write);
    assert_eq!(of(Rpc::KvRange, &Bytes::new), Kind::Read);
    assert_eq!(of(Rpc::SessionsRegister, &Bytes::new), Kind::Read);
    assert_eq!(of(Rpc::KvPut, &Bytes::new), Kind::Write);
}

#[test]
fn only_unapplied_requests_are_retried_and_only_the_state_machine_proves_an_outcome() {
    let answers: [(Response<Body>, bool, bool); 5] = [
        (Response::new(Body::empty()), false, true),
        (status::no_leader().into_http(), true, false),
        (
            status::group(&GroupError::LeaderLost).into_http(),
            false,
            false,
        ),
        (
            status::group(&GroupError::Overloaded).into_http(),
            false,
            false,
        ),
        (
            status::answered(&holdfast_proto::command::Error {
                kind: holdfast_proto::command::error::Kind::KeyNotFound.into(),
                ..Default::default()
            })
            .into_http(),
            false,
            true,
        ),
    ];
    for (answer, for_others, settles) in answers {
        let actual = (is_for_others(&answer), proves_outcome(&answer));
        assert_eq!(actual, (for_others, settles), "{:?}", answer.headers());
    }
}

#[test]
fn metadata_is_forwarded_except_hop_by_hop_headers() {
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("host", "orders.localhost"),
        ("grpc-timeout", "5S"),
        ("grpc-accept-encoding", "gzip"),
        ("hasleader", "true"),
        (CLIENT_ID, "c"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    let forwarded = Elsewhere::new("orders", headers).forwarded_headers();
    let mut names: Vec<_> = forwarded.keys().map(|name| name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["hasleader", CLIENT_ID, KEYSPACE]);
    assert_eq!(forwarded[KEYSPACE], "orders");
}

#[test]
fn the_remaining_time_of_a_deadline_round_trips() {
    for (left, text) in [
        (Duration::from_micros(1_500), "1500u"),
        (Duration::from_secs(200), "200000m"),
        (Duration::from_secs(1_000_000), "1000000S"),
        (Duration::MAX, "99999999S"),
    ] {
        assert_eq!(timeout(left), text);
        let read = crate::deadline::parse_timeout(text).expect("it is one");
        assert!(read == left || left == Duration::MAX);
    }
}

#[test]
fn a_retry_id_of_this_node_does_not_change_the_error_of_a_full_keyspace() {
    let full = GroupError::Full("the quota is 1 MiB".into());
    let with_id = status::write_failed(&full, true).into_http();
    let without_id = status::write_failed(&full, false).into_http::<Body>();
    assert_eq!(
        status::without_retry_id(with_id).headers(),
        without_id.headers()
    );
}
