use std::time::Duration;

use tonic::codec::{DecodeBuf, Decoder, Streaming};

use super::*;

fn verdict(code: Code, message: &str) -> Verdict {
    judge(&Status::new(code, message))
}

#[test]
fn the_error_says_why_a_node_does_not_serve() {
    let why = "this node cannot confirm its permissions: raise auth.staleness_max_ms";
    let verdict = verdict(Code::Unavailable, &format!("holdfast: {why}"));
    let error = verdict.into_error(Effect::None, "node".into(), 1);
    assert!(matches!(error.kind(), ErrorKind::NoLeader));
    assert_eq!(error.to_string(), format!("no leader: {why} [node]"));
}

#[test]
fn the_reason_in_the_metadata_becomes_part_of_the_message() {
    for (message, kind) in [
        ("etcdserver: mvcc: database space exceeded", "Refused"),
        ("etcdserver: too many requests", "Overloaded"),
    ] {
        let mut status = Status::resource_exhausted(message);
        let reason = tonic::metadata::MetadataValue::from_bytes("ask Zoë".as_bytes());
        status.metadata_mut().insert_bin(REASON, reason);
        let found = judge(&status).kind;
        assert!(format!("{found:?}").starts_with(kind), "{found:?}");
        assert!(found.to_string().ends_with(&format!("{message}: ask Zoë")));
    }
}

#[test]
fn an_answer_that_is_too_large_is_not_asked_for_again() {
    for message in [
        "holdfast: the answer and its encoding would take more than 32 MiB of memory",
        "holdfast: the answer is larger than 4 GiB",
    ] {
        let verdict = verdict(Code::ResourceExhausted, message);
        assert!(!verdict.again, "{message}");
        assert_eq!((verdict.effect, verdict.fault), (Effect::None, Fault::None));
        assert_eq!(verdict.kind.to_string(), message);
    }
}

/// Checks the error kind, the effect and the retry decision for each error message of etcd.
#[test]
fn statuses_of_etcd() {
    let check = |code, expected: (Effect, bool), cases: &[(&str, &str)]| {
        for &(message, kind) in cases {
            let verdict = verdict(code, &format!("etcdserver: {message}"));
            let name = format!("{:?}", verdict.kind);
            assert!(name.starts_with(kind), "{message}: {name}");
            assert_eq!((verdict.effect, verdict.again), expected, "{message}");
        }
    };

    let refused = (Effect::None, false);
    let cases = [
        ("key is not provided", "EmptyKey"),
        ("key not found", "KeyNotFound"),
        ("value is provided", "ValueProvided"),
        ("lease is provided", "LeaseProvided"),
        ("too many operations in txn request", "TooManyOperations"),
        ("duplicate key given in txn request", "DuplicateKey"),
        ("invalid sort option", "InvalidSort"),
        ("request is too large", "TooLarge"),
    ];
    check(Code::InvalidArgument, refused, &cases);
    let cases = [("requested lease not found", "LeaseNotFound")];
    check(Code::NotFound, refused, &cases);
    let cases = [
        ("mvcc: required revision has been compacted", "Compacted"),
        (
            "mvcc: required revision is a future revision",
            "FutureRevision",
        ),
    ];
    check(Code::OutOfRange, refused, &cases);
    let cases = [
        ("mvcc: database space exceeded", "NoSpace"),
        (
            "mvcc: database space exceeded: keyspace \"orders\" (owner: shop)",
            "Refused",
        ),
    ];
    check(Code::ResourceExhausted, refused, &cases);
    let cases = [("permission denied", "Denied")];
    check(Code::PermissionDenied, refused, &cases);
    let cases = [("bad leader transferee", "Refused")];
    check(Code::FailedPrecondition, refused, &cases);

    let retried = (Effect::None, true);
    let cases = [("too many requests", "Overloaded")];
    check(Code::ResourceExhausted, retried, &cases);
    check(Code::Unavailable, retried, &[("no leader", "NoLeader")]);
    let cases = [("not leader", "NoLeader")];
    check(Code::FailedPrecondition, retried, &cases);

    let interrupted = (Effect::Unknown, true);
    let cases = [
        ("server stopped", "Stopping"),
        ("leader changed", "Interrupted"),
        ("request timed out", "Interrupted"),
    ];
    check(Code::Unavailable, interrupted, &cases);
    let cases = [("context deadline exceeded", "Interrupted")];
    check(Code::DeadlineExceeded, interrupted, &cases);

    let fatal = (Effect::Unknown, false);
    check(Code::DataLoss, fatal, &[("corrupt cluster", "Corrupt")]);
}

#[test]
fn a_write_that_the_alarm_corrupt_refuses_has_no_effect() {
    let mut status = Status::data_loss("etcdserver: corrupt cluster");
    let said = tonic::metadata::MetadataValue::from_static(outcome::NOT_APPENDED);
    status.metadata_mut().insert(OUTCOME, said);
    let found = judge(&status);
    assert!(matches!(found.kind, ErrorKind::Corrupt(_)));
    assert_eq!((found.effect, found.again), (Effect::None, false));
    assert!(!found.settled, "an earlier attempt may have had an effect");
}

#[test]
fn statuses_of_holdfast() {
    let forgotten = verdict(
        Code::Aborted,
        "holdfast: request 1 may belong to a forgotten life",
    );
    assert!(matches!(forgotten.kind, ErrorKind::RetryForgotten(_)));
    assert_eq!(
        (forgotten.effect, forgotten.again),
        (Effect::Unknown, false)
    );
    let outside = verdict(
        Code::Unavailable,
        "holdfast: this node stays out: it lost its data",
    );
    assert_eq!((outside.effect, outside.again), (Effect::None, true));
    let keyspace = verdict(Code::NotFound, "holdfast: keyspace \"x\" does not exist");
    assert!(matches!(keyspace.kind, ErrorKind::KeyspaceNotFound(_)));
    let text = "Error, decoded message length too large: found 9 bytes, the limit is: 8 bytes";
    assert!(matches!(
        verdict(Code::OutOfRange, text).kind,
        ErrorKind::TooLarge
    ));
}

#[test]
fn a_failure_the_server_does_not_explain_leaves_the_effect_unknown() {
    for code in [Code::Internal, Code::Unknown] {
        let verdict = verdict(code, "panic");
        assert_eq!((verdict.effect, verdict.again), (Effect::Unknown, false));
    }
}

#[tokio::test]
async fn a_connection_that_was_never_made_has_no_effect() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("address");
    drop(listener);
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{address}"))
        .expect("URL")
        .connect_lazy();
    let mut kv = holdfast_proto::etcdserverpb::kv_client::KvClient::new(channel);
    let status = kv
        .put(holdfast_proto::etcdserverpb::PutRequest::default())
        .await
        .unwrap_err();
    let verdict = judge(&status);
    assert!(
        matches!(verdict.kind, ErrorKind::Unreachable(_)),
        "{verdict:?}"
    );
    assert_eq!(
        (verdict.effect, verdict.again, verdict.fault),
        (Effect::None, true, Fault::Gone)
    );
}

#[test]
fn the_text_of_an_error_says_where_and_whether_the_effect_is_known() {
    let lost = verdict(Code::Unavailable, "etcdserver: leader changed").into_error(
        Effect::Unknown,
        "http://10.0.0.1:2379".into(),
        2,
    );
    assert_eq!(
        lost.to_string(),
        "etcdserver: leader changed [http://10.0.0.1:2379] \
         (effect unknown: the request may have been carried out)"
    );
    let late = Error::deadline(Duration::from_secs(5), Some(lost), Effect::Unknown, 3);
    assert!(late.is_retryable());
    assert_eq!(
        (late.attempts(), late.endpoint()),
        (3, Some("http://10.0.0.1:2379"))
    );
}

#[test]
fn only_the_outcome_metadata_proves_that_a_write_had_no_effect() {
    let judged = |code, message: &str, said: Option<&'static str>| {
        let mut status = Status::new(code, message);
        if let Some(said) = said {
            let value = tonic::metadata::MetadataValue::from_static(said);
            status.metadata_mut().insert(OUTCOME, value);
        }
        let verdict = judge(&status);
        (verdict.effect, verdict.settled)
    };
    let stopped = (Code::Unavailable, "etcdserver: server stopped");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    let compacted = (Code::OutOfRange, compacted);
    for ((code, message), said, expected) in [
        (stopped, None, (Effect::Unknown, false)),
        (stopped, Some(outcome::NOT_APPENDED), (Effect::None, false)),
        (compacted, None, (Effect::None, false)),
        (compacted, Some(outcome::REFUSED), (Effect::None, true)),
    ] {
        assert_eq!(judged(code, message, said), expected, "{message}: {said:?}");
    }
}

#[test]
fn a_timeout_mentions_an_unknown_effect_once() {
    for effect in [Effect::None, Effect::Unknown] {
        let last = crate::Error::new(ErrorKind::NoLeader, effect);
        let timeout = std::time::Duration::from_secs(1);
        let text = crate::Error::deadline(timeout, Some(last), Effect::Unknown, 2).to_string();
        assert_eq!(text.matches("effect unknown").count(), 1, "{text}");
    }
}

#[tokio::test]
async fn a_stream_that_ends_within_a_message_is_opened_again() {
    struct Unused;
    impl Decoder for Unused {
        type Item = ();
        type Error = Status;

        fn decode(&mut self, _: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
            unreachable!("no message is complete")
        }
    }

    let four_of_nine_bytes = "\0\0\0\0\x09half".to_owned();
    let mut stream = Streaming::new_response(
        Unused,
        four_of_nine_bytes,
        tonic::codegen::http::StatusCode::OK,
        None,
        None,
    );
    let status = stream.message().await.unwrap_err();
    for verdict in [judge(&status), judge_relayed(&status)] {
        assert!(verdict.again, "{status}");
        assert_eq!(verdict.effect, Effect::Unknown);
    }
}
