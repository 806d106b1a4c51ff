//! The codes and the metadata of refusals.

use super::*;

#[test]
fn only_refusals_with_a_certain_outcome_are_marked() {
    let marked = |status: &Status| {
        let value = status.metadata().get(OUTCOME);
        value.map(|value| value.to_str().unwrap().to_owned())
    };
    let answer = |kind: Kind| {
        answered(&Error {
            kind: kind.into(),
            ..Default::default()
        })
    };
    let (refused, not_appended) = (Some("refused"), Some("not-appended"));
    for (status, expected) in [
        (answer(Kind::KeyNotFound), refused),
        (answer(Kind::Compacted), refused),
        (answer(Kind::LeaseNotFound), refused),
        (answer(Kind::RetryForgotten), None),
        (answer(Kind::ClientUnknown), Some("client-unknown")),
        (group(&GroupError::NoLeader), not_appended),
        (group(&GroupError::Overloaded), not_appended),
        (group(&GroupError::Full(String::new())), not_appended),
        (group(&GroupError::Stopped(String::new())), not_appended),
        (group(&GroupError::LeaderLost), None),
        (group(&GroupError::TimedOut), None),
        (unknown_keyspace("x"), None),
        (invalid(Invalid::EmptyKey), None),
    ] {
        assert_eq!(marked(&status).as_deref(), expected, "{status:?}");
    }
}

#[test]
fn a_read_that_would_be_too_old_says_how_old() {
    let refused = |staleness, why| {
        too_stale(&TooStale {
            staleness,
            max: Duration::from_millis(500),
            why,
        })
    };
    let status = refused(Some(Duration::from_micros(3_200_900)), GroupError::NoLeader);
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(
        status.message(),
        "holdfast: this node's data may be 3.2s old, and holdfast-max-staleness allows 500ms: no leader was \
         found in time"
    );
    let status = refused(None, GroupError::TimedOut);
    assert!(status.message().contains("is not known"), "{status}");
    assert_eq!(
        refused(None, GroupError::Overloaded).code(),
        Code::ResourceExhausted
    );
}

#[test]
fn stock_clients_find_the_code_and_the_message_they_match_on() {
    let expected = [
        (
            invalid(Invalid::EmptyKey),
            Code::InvalidArgument,
            "etcdserver: key is not provided",
        ),
        (
            invalid(Invalid::TooManyOps { max: 1 }),
            Code::InvalidArgument,
            "etcdserver: too many operations in txn request",
        ),
        (
            invalid(Invalid::TooLarge { bytes: 2, max: 1 }),
            Code::InvalidArgument,
            "etcdserver: request is too large",
        ),
        (
            group(&GroupError::Overloaded),
            Code::ResourceExhausted,
            "etcdserver: too many requests",
        ),
        (
            group(&GroupError::NoSpace),
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        ),
        (
            write_failed(&GroupError::Full("why".into()), false),
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        ),
        (
            write_failed(&GroupError::Full("why".into()), true),
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded: why",
        ),
        (
            group(&GroupError::NoLeader),
            Code::Unavailable,
            "etcdserver: no leader",
        ),
    ];
    for (status, code, message) in expected {
        assert_eq!((status.code(), status.message()), (code, message));
    }
}
