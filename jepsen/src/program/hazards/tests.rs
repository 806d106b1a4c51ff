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
        has_comparison: false,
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
            has_comparison: true,
            ..put("a", 2)
        }),
        &twice(Write {
            request: None,
            ..put("a", 2)
        }),
        &[
            &[Fact::Write(put("heartbeat", 1))][..],
            &twice(put("heartbeat", 2)),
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
fn a_write_is_unfenced_only_if_the_former_holder_must_have_sent_it() {
    let loss = Fact::HolderLost {
        lock: Keys::prefix(b"lock/"),
        lease: 7,
        revision: 5,
        until_ns: 8_000_000_000,
    };
    let holds = [Fact::UsesLease(7), contends("lock/", 7)];
    let blind = Fact::Write(put("ledger", 6));
    let run = |before: &[Fact], after: &[Fact]| {
        names(&[before, std::slice::from_ref(&loss), after].concat())
    };
    assert_eq!(
        run(&holds, &[blind.clone(), blind.clone()]),
        ["unfenced-write"]
    );

    let fenced = Fact::Write(Write {
        has_comparison: true,
        ..put("ledger", 6)
    });
    let late = [vec![Fact::UsesLease(7); 5], vec![blind.clone()]].concat();
    let released = [Fact::Leaves(key("lock/7")), blind.clone()];
    for after in [
        &[fenced][..],
        &[Fact::Write(put("ledger", 4))],
        &[Fact::Write(put("lock/7", 6))],
        &late,
        &released,
    ] {
        assert_eq!(run(&holds, after), [""; 0], "{after:#?}");
    }
    let of_another_client = vec![contends("lock/", 7)];
    let never_guarded = [&[Fact::Write(put("ledger", 2))][..], &holds].concat();
    let under_another_lock = [&holds[..], &[Fact::UsesLease(8), contends("other/", 8)]].concat();
    for before in [of_another_client, never_guarded, under_another_lock] {
        assert_eq!(
            run(&before, std::slice::from_ref(&blind)),
            [""; 0],
            "{before:#?}"
        );
    }
}
