//! Each hazard with the smallest facts that prove it, and with each fact that excuses it.

use super::*;

fn key(name: &str) -> Keys {
    Keys::one(name.as_bytes())
}

/// Returns a put without a comparison, whose request depends only on the key.
fn put(name: &str, revision: i64) -> Write {
    Write {
        revision,
        changes: vec![Change {
            keys: key(name),
            is_delete: false,
        }],
        compared: Vec::new(),
        request: Some(name.bytes().map(u64::from).sum()),
        is_answer_lost: false,
    }
}

/// Returns the names of the hazards in facts of one connection, which are a second apart.
fn names(facts: &[Fact]) -> Vec<String> {
    let seen = (1..).zip(facts).map(|(second, fact)| Seen {
        at_ns: second * 1_000_000_000,
        connection: 1,
        fact: fact.clone(),
    });
    find(&Vec::from_iter(seen))
        .into_iter()
        .map(|it| it.name)
        .collect()
}

fn contends(lock: &str, lease: i64) -> Fact {
    Fact::Contends {
        lock: Keys::prefix(lock.as_bytes()),
        key: key(&format!("{lock}{lease}")),
        lease,
        revision: lease,
    }
}

#[test]
fn a_repeat_is_unsafe_only_after_a_lost_answer_and_without_protection() {
    let lost = |write| {
        Fact::Write(Write {
            is_answer_lost: true,
            ..write
        })
    };
    let twice = |write: Write| {
        [
            lost(write.clone()),
            Fact::Write(Write {
                revision: 9,
                ..write
            }),
        ]
    };
    assert_eq!(names(&twice(put("a", 2))), ["repeated-write"]);

    let pause = vec![Fact::UsesLease(1); 10];
    for safe in [
        &[Fact::Write(put("a", 2)), Fact::Write(put("a", 3))][..],
        &[lost(put("a", 2)), Fact::Write(put("b", 3))],
        &twice(Write {
            compared: vec![key("a")],
            ..put("a", 2)
        }),
        &twice(Write {
            request: None,
            ..put("a", 2)
        }),
        &[
            &twice(put("heartbeat", 2))[..],
            &[Fact::Write(put("heartbeat", 10))],
        ]
        .concat(),
        &[&[contends("lock/", 7)][..], &twice(put("lock/7", 2))].concat(),
        &[
            &[lost(put("a", 2))][..],
            &pause,
            &[Fact::Write(put("a", 3))],
        ]
        .concat(),
    ] {
        assert_eq!(names(safe), [""; 0], "{safe:#?}");
    }
}

#[test]
fn a_gap_needs_a_skipped_change_that_no_read_has_shown() {
    let keys = Keys::prefix(b"jobs/");
    let watch = Watch {
        keys: keys.clone(),
        position: 4,
        wants_puts: true,
        wants_deletes: true,
    };
    let created = |start| Fact::WatchCreated {
        keys: keys.clone(),
        start,
    };
    let read = |revision| Fact::Read {
        keys: keys.clone(),
        revision,
    };
    let (change, broken) = (
        Fact::Write(put("jobs/1", 6)),
        Fact::WatchBroken(watch.clone()),
    );
    let then = |more: &[Fact]| names(&[&[change.clone(), broken.clone()][..], more].concat());
    assert_eq!(then(&[created(7)]), ["watch-gap"]);
    assert_eq!(then(&[read(5), created(7)]), ["watch-gap"]);

    for safe in [
        &[][..],
        &[created(5)],
        &[created(6)],
        &[created(7), created(5)],
        &[read(6), created(7)],
        &[created(7), read(8)],
    ] {
        assert_eq!(then(safe), [""; 0], "{safe:#?}");
    }
    let filtered = Fact::WatchBroken(Watch {
        wants_puts: false,
        ..watch
    });
    assert_eq!(names(&[change, filtered, created(7)]), [""; 0]);
    assert_eq!(
        names(&[Fact::Write(put("other", 6)), broken, created(7)]),
        [""; 0]
    );
}

#[test]
fn a_write_is_unfenced_only_if_the_lock_seems_to_guard_its_key() {
    let loss = Fact::HolderLost {
        lock: Keys::prefix(b"lock/"),
        lease: 7,
        revision: 5,
        until_ns: 10_000_000_000,
    };
    // Each of these writes has another value.
    let blind = |name, revision| {
        Fact::Write(Write {
            request: None,
            ..put(name, revision)
        })
    };
    let fenced = |name| {
        Fact::Write(Write {
            compared: vec![key("lock/7")],
            ..put(name, 6)
        })
    };
    let holds = [Fact::UsesLease(7), contends("lock/", 7), blind("ledger", 3)];
    let run = |before: &[Fact], after: &[Fact]| {
        names(&[before, std::slice::from_ref(&loss), after].concat())
    };
    assert_eq!(
        run(&holds, &[blind("ledger", 6), blind("ledger", 7)]),
        ["unfenced-write"]
    );

    let released = Fact::Leaves(key("lock/7"));
    for after in [
        &[fenced("ledger")][..],
        &[blind("ledger", 4)],
        &[blind("new", 6)],
        &[fenced("data"), blind("ledger", 7)],
        &[vec![Fact::UsesLease(7); 6], vec![blind("ledger", 6)]].concat(),
        &[blind("ledger", 6), released, blind("ledger", 7)],
        &[Fact::Write(put("ledger", 6)), Fact::Write(put("ledger", 7))],
    ] {
        assert_eq!(run(&holds, after), [""; 0], "{after:#?}");
    }
    let also_without_lock = [&[blind("ledger", 2)][..], &holds].concat();
    let under_another_lock = [&holds[..], &[contends("other/", 8)]].concat();
    for before in [also_without_lock, under_another_lock] {
        assert_eq!(run(&before, &[blind("ledger", 6)]), [""; 0], "{before:#?}");
    }
}

#[test]
fn a_key_that_a_waiting_client_writes_is_not_guarded() {
    let loss = Fact::HolderLost {
        lock: Keys::prefix(b"lock/"),
        lease: 7,
        revision: 5,
        until_ns: 99,
    };
    let blind = |revision| {
        Fact::Write(Write {
            request: None,
            ..put("status", revision)
        })
    };
    let count = |first_writer| {
        let facts = [
            (1, Fact::UsesLease(7)),
            (2, Fact::UsesLease(7)),
            (3, contends("lock/", 8)),
            (1, contends("lock/", 7)),
            (first_writer, blind(3)),
            (1, blind(4)),
            (0, loss.clone()),
            (2, blind(6)),
        ];
        let seen = (1..).zip(facts).map(|(at_ns, (connection, fact))| Seen {
            at_ns,
            connection,
            fact,
        });
        find(&Vec::from_iter(seen)).len()
    };
    assert_eq!([2, 3].map(count), [1, 0]);
}
