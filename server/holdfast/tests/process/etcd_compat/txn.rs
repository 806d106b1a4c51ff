//! Transactions that `etcdctl` cannot express.

use holdfast_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};
use tonic::Code;

use super::{get, on_one_node, put, refused};
use crate::protocol::requests::{delete_request, range_request, succeeds};

fn op(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn puts(key: &str, value: &str) -> RequestOp {
    op(Request::RequestPut(put(key, value)))
}

fn gets(request: RangeRequest) -> RequestOp {
    op(Request::RequestRange(request))
}

fn deletes(key: &str, range_end: &str) -> RequestOp {
    op(Request::RequestDeleteRange(DeleteRangeRequest {
        range_end: range_end.to_owned().into(),
        ..delete_request(key.to_owned())
    }))
}

fn nested(compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    op(Request::RequestTxn(txn(compare, success, failure)))
}

fn txn(compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        compare,
        success,
        failure,
    }
}

fn holds(key: &str, result: CompareResult, union: TargetUnion) -> Compare {
    let target = match union {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
        _ => panic!("no test compares {union:?}"),
    };
    Compare {
        result: result.into(),
        target: target.into(),
        key: key.to_owned().into(),
        target_union: Some(union),
        ..Default::default()
    }
}

#[test]
fn refused_transactions_have_etcds_messages_and_leave_nothing() {
    on_one_node(async |node| {
        let mut kv = node.kv();
        kv.put(put("there", "1")).await.unwrap();
        let many = |count: usize| {
            (0..count)
                .map(|n| puts(&format!("{n}"), ""))
                .collect::<Vec<_>>()
        };
        let at = |revision| {
            gets(RangeRequest {
                revision,
                ..get("there")
            })
        };
        let with_lease = op(Request::RequestPut(PutRequest {
            lease: 7,
            ..put("a", "")
        }));
        let without_value = op(Request::RequestPut(PutRequest {
            ignore_value: true,
            ..put("missing", "")
        }));
        let no_key = holds("", CompareResult::Equal, TargetUnion::Version(0));

        let invalid = Code::InvalidArgument;
        let empty = "etcdserver: key is not provided";
        let many_ops = "etcdserver: too many operations in txn request";
        let duplicate = "etcdserver: duplicate key given in txn request";
        let not_found = "etcdserver: key not found";
        let future = "etcdserver: mvcc: required revision is a future revision";
        for (success, code, message) in [
            (vec![puts("", "")], invalid, empty),
            (vec![gets(get(""))], invalid, empty),
            (vec![deletes("", "")], invalid, empty),
            (
                vec![nested(vec![no_key.clone()], vec![], vec![])],
                invalid,
                empty,
            ),
            (vec![RequestOp::default()], invalid, not_found),
            (many(129), invalid, many_ops),
            (vec![nested(vec![], many(128), vec![])], invalid, many_ops),
            (vec![puts("a", "1"), puts("a", "2")], invalid, duplicate),
            (vec![puts("a", "1"), deletes("a", "")], invalid, duplicate),
            (vec![deletes("a", "c"), puts("b", "1")], invalid, duplicate),
            (
                vec![puts("a", "1"), nested(vec![], vec![], vec![puts("a", "2")])],
                invalid,
                duplicate,
            ),
            (vec![puts("b", "1"), without_value], invalid, not_found),
            (
                vec![puts("b", "1"), with_lease],
                Code::NotFound,
                "etcdserver: requested lease not found",
            ),
            // etcd 3.5 undoes these writes on one of its nodes only (etcd issue 18667).
            (vec![puts("b", "1"), at(100)], Code::OutOfRange, future),
            (
                vec![puts("b", "1"), nested(vec![], vec![at(100)], vec![])],
                Code::OutOfRange,
                future,
            ),
            (vec![at(100)], Code::OutOfRange, future),
        ] {
            refused(kv.txn(txn(vec![], success, vec![])).await, code, message);
        }
        let answer = kv.txn(txn(vec![no_key], vec![], vec![])).await;
        refused(answer, invalid, empty);
        let answer = kv.txn(txn(vec![], vec![], many(129))).await;
        refused(answer, invalid, many_ops);
        let all = range_request("\0", "\0");
        let answer = kv.range(all).await.unwrap().into_inner();
        assert_eq!((answer.count, answer.header.unwrap().revision), (1, 2));
        kv.txn(txn(vec![], many(128), vec![])).await.unwrap();
    });
}

#[test]
fn nested_transactions_run_in_order_at_one_revision() {
    on_one_node(async |node| {
        let mut kv = node.kv();
        kv.put(put("a", "1")).await.unwrap();
        let is = |value: &'static str| {
            let value = TargetUnion::Value(value.into());
            holds("a", CompareResult::Equal, value)
        };
        let request = txn(
            vec![is("1")],
            vec![
                puts("a", "2"),
                // Compares see the state before the transaction. Reads see its earlier writes.
                nested(
                    vec![is("2")],
                    vec![puts("b", "then")],
                    vec![puts("b", "else"), gets(get("a"))],
                ),
                nested(
                    vec![is("1")],
                    vec![nested(vec![], vec![puts("c", "deep")], vec![])],
                    vec![],
                ),
                gets(get("b")),
            ],
            vec![puts("never", "")],
        );
        let answer = kv.txn(request).await.unwrap().into_inner();
        assert!(answer.succeeded);
        let header = answer.header.unwrap();
        assert_eq!((header.revision, header.member_id), (3, 1));
        let [first, second, third, fourth] = &answer.responses[..] else {
            panic!("{:?}", answer.responses);
        };
        let of_revision = |revision| ResponseHeader {
            revision,
            ..Default::default()
        };
        assert!(
            matches!(&first.response, Some(Response::ResponsePut(put)) if put.header == Some(of_revision(3)))
        );
        let Some(Response::ResponseTxn(second)) = &second.response else {
            panic!("{second:?}");
        };
        assert!(!second.succeeded);
        let Some(Response::ResponseRange(read)) = &second.responses[1].response else {
            panic!("{second:?}");
        };
        assert_eq!(
            (&read.kvs[0].value[..], read.kvs[0].mod_revision),
            (&b"2"[..], 3)
        );
        assert!(matches!(&third.response, Some(Response::ResponseTxn(txn)) if txn.succeeded));
        assert!(
            matches!(&fourth.response, Some(Response::ResponseRange(range)) if range.kvs[0].value == "else")
        );
        let read = kv.range(get("c")).await.unwrap().into_inner();
        assert_eq!(
            (&read.kvs[0].value[..], read.kvs[0].create_revision),
            (&b"deep"[..], 3)
        );
    });
}

#[test]
fn leases_and_ranges_can_be_compared() {
    on_one_node(async |node| {
        let mut kv = node.kv();
        for key in ["k1", "k2", "k3"] {
            kv.put(put(key, "v")).await.unwrap();
        }
        kv.put(put("k3", "w")).await.unwrap();
        use CompareResult::{Equal, Greater, Less, NotEqual};
        for (result, expected) in [
            (Equal, [false, true, false]),
            (NotEqual, [true, false, true]),
            (Greater, [true, false, false]),
            (Less, [false, false, true]),
        ] {
            for (wanted, expected) in [-1, 0, 1].into_iter().zip(expected) {
                for key in ["k1", "none"] {
                    let compare = holds(key, result, TargetUnion::Lease(wanted));
                    let answer = kv.txn(txn(vec![compare], vec![], vec![])).await.unwrap();
                    let succeeded = answer.into_inner().succeeded;
                    assert_eq!(succeeded, expected, "lease of {key} {result:?} {wanted}");
                }
            }
        }
        let over = |key: &'static str, range_end: &'static [u8], union| Compare {
            range_end: range_end.into(),
            ..holds(key, Equal, union)
        };
        let value = || TargetUnion::Value("v".into());
        for (compare, expected) in [
            (over("k1", b"k3", value()), true),
            (over("k1", b"k4", value()), false),
            (over("k1", b"\0", TargetUnion::Version(1)), false),
            (over("k1", b"k3", TargetUnion::Version(1)), true),
            // An empty range compares like a missing key.
            (over("x", b"y", TargetUnion::Version(0)), true),
            (over("x", b"y", value()), false),
        ] {
            let answer = succeeds(kv.txn(txn(vec![compare.clone()], vec![], vec![]))).await;
            assert_eq!(answer.succeeded, expected, "{compare:?}");
        }
    });
}
