//! Tests the backup checker with correct and wrong restores, of simulated and of small fixed histories.

use super::{timeline::name_of, *};
use crate::{
    checker::simulator::{Simulation, Workload},
    history::{
        ClientEvent, Data, Event, Kind, Op, Reply, Value, Version, What,
        backup::Restore,
        call::{Answer, Call},
    },
};

/// Returns a simulated history, and the true state of its store at each revision from 0 on.
fn simulated(simulation: Simulation) -> (History, Vec<Restored>) {
    let (history, states) = simulation.run_with_states();
    let states = (0..).zip(states).map(|(revision, keys)| {
        let entries = keys.into_iter().map(|(key, version)| Entry {
            name: name_of(key),
            version,
            lease: 0,
        });
        restored(revision, entries.collect())
    });
    (history, states.collect())
}

fn without_unknown_outcomes(workload: Workload) -> (History, Vec<Restored>) {
    simulated(Simulation {
        unknown: 0.0,
        ..Simulation::new(workload, 1)
    })
}

fn restored(revision: i64, entries: Vec<Entry>) -> Restored {
    Restored {
        revision,
        entries,
        ..Default::default()
    }
}

fn names(anomalies: Vec<Anomaly>) -> Vec<String> {
    let names: BTreeSet<String> = anomalies.into_iter().map(|it| it.name).collect();
    names.into_iter().collect()
}

/// A revision by which all bank accounts exist. The simulator creates them before the history begins.
const AFTER_OPENING: usize = 20;

#[test]
fn every_true_state_is_accepted_whatever_the_unknown_outcomes_were() {
    for workload in Workload::ALL {
        for seed in 0..30 {
            let (history, states) = simulated(Simulation {
                unknown: 0.3,
                ..Simulation::new(workload, seed)
            });
            let timelines = Timelines::of(&history).unwrap();
            let first = AFTER_OPENING * usize::from(workload == Workload::Bank);
            for state in states.iter().skip(first) {
                let anomalies = compare(&timelines, state);
                assert_eq!(anomalies, [], "{workload:?}, seed {seed}");
            }
        }
    }
}

#[test]
fn a_state_that_is_one_revision_off_is_refused() {
    for workload in Workload::ALL {
        let (history, states) = without_unknown_outcomes(workload);
        let timelines = Timelines::of(&history).unwrap();
        assert!(states.len() > AFTER_OPENING + 2, "{workload:?}");
        for pair in states[AFTER_OPENING..].windows(2) {
            for (claimed, real) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                let wrong = restored(claimed.revision, real.entries.clone());
                assert_ne!(compare(&timelines, &wrong), [], "{workload:?}: {wrong:?}");
            }
        }
    }
}

#[test]
fn every_change_to_one_key_is_found() {
    let changes: [fn(&mut Vec<Entry>, usize); 9] = [
        |entries, at| drop(entries.remove(at)),
        |entries, at| entries[at].name = Name::Key(999),
        |entries, at| entries[at].lease = 7,
        |entries, at| entries[at].version.version += 1,
        |entries, at| entries[at].version.version -= 1,
        |entries, at| entries[at].version.create += 1,
        |entries, at| entries[at].version.create -= 1,
        |entries, at| entries[at].version.modified -= 1,
        |entries, at| match &mut entries[at].version.value {
            Value::Number(number) => *number += 1,
            Value::List(list) => drop(list.remove(0)),
        },
    ];
    for workload in Workload::ALL {
        let (history, states) = without_unknown_outcomes(workload);
        let timelines = Timelines::of(&history).unwrap();
        for state in states[AFTER_OPENING..].iter().step_by(5) {
            for at in 0..state.entries.len() {
                for change in changes {
                    let mut wrong = state.clone();
                    change(&mut wrong.entries, at);
                    let right = &state.entries[at];
                    assert_ne!(compare(&timelines, &wrong), [], "{right:?} in {wrong:?}");
                }
            }
        }
    }
}

/// Builds a history in which each operation has its own process. Revision 0 stands for an unknown outcome.
fn history(operations: Vec<(Op, i64, Data)>) -> History {
    let mut events = Vec::new();
    for (process, (op, revision, data)) in (0..).zip(operations) {
        let completion = match revision {
            0 => (Kind::Info, None),
            _ => (Kind::Ok, Some(Reply { revision, data })),
        };
        for (kind, reply) in [(Kind::Invoke, None), completion] {
            let what = What::Client(ClientEvent::new(process, kind, op.clone(), reply));
            let (index, time) = (events.len() as u64, 0);
            events.push(Event { index, time, what });
        }
    }
    History { events }
}

/// Builds the entry of a key that was put once. The value 0 stands for an empty value.
fn entry(name: Name, value: i64, revision: i64) -> Entry {
    let version = Version {
        value: match value {
            0 => Value::List(Vec::new()),
            _ => Value::Number(value),
        },
        create: revision,
        modified: revision,
        version: 1,
    };
    let lease = name.lease();
    Entry {
        name,
        version,
        lease,
    }
}

fn judged(history: &History, revision: i64, entries: &[&Entry]) -> Vec<String> {
    let entries = entries.iter().copied().cloned().collect();
    let timelines = Timelines::of(history).unwrap();
    names(compare(&timelines, &restored(revision, entries)))
}

const RIGHT: [&str; 0] = [];

#[test]
fn an_unknown_write_counts_only_at_a_free_revision_after_it_began() {
    let write = |key, revision| (Op::Write { key, value: 1 }, revision, Data::None);
    let delete = (Op::Delete { key: 1 }, 0, Data::None);
    let history = history(vec![
        write(1, 2),
        write(2, 4),
        write(3, 0),
        delete,
        write(4, 5),
    ]);
    let key = |key, revision| entry(Name::Key(key), 1, revision);
    let (one, two, four) = (key(1, 2), key(2, 4), key(4, 5));
    assert_eq!(judged(&history, 6, &[&two, &four]), RIGHT);
    assert_eq!(judged(&history, 5, &[&two, &four]), ["backup-lost-write"]);
    assert_eq!(judged(&history, 6, &[&one, &two, &four, &key(3, 6)]), RIGHT);
    for impossible in [3, 5, 7] {
        let found = judged(&history, 6, &[&one, &two, &four, &key(3, impossible)]);
        assert_eq!(found, ["backup-phantom-write"]);
    }
}

#[test]
fn a_transaction_on_watched_keys_is_restored_with_its_deletes() {
    let (old, new) = (entry(Name::Watched(1), 7, 2), entry(Name::Watched(2), 8, 3));
    let change = |value, puts, deletes| {
        Op::Coordinate(Call::Change {
            value,
            puts,
            deletes,
        })
    };
    let before = Data::Versions(vec![(1, old.version.clone())]);
    let history = history(vec![
        (change(7, vec![1], vec![]), 2, Data::Versions(Vec::new())),
        (change(8, vec![2], vec![1]), 3, before),
    ]);
    assert_eq!(judged(&history, 2, &[&old]), RIGHT);
    assert_eq!(judged(&history, 3, &[&new]), RIGHT);
    assert_eq!(judged(&history, 3, &[&old, &new]), ["backup-lost-delete"]);
    assert_eq!(judged(&history, 3, &[]), ["backup-lost-write"]);
}

#[test]
fn leased_keys_are_restored_while_their_lease_lives() {
    let probe = |revision, leases| {
        let found = Data::Call(Answer::Leased { term: 1, leases });
        (Op::Coordinate(Call::Probe), revision, found)
    };
    let attach = (Op::Coordinate(Call::Attach { lease: 9 }), 2, Data::None);
    let history = history(vec![attach, probe(4, vec![9]), probe(6, vec![])]);
    let [a, b] = [0, 1].map(|part| entry(Name::Leased(9, part), 0, 2));
    let mut probed = entry(Name::Probe, 0, 4);
    assert_eq!(judged(&history, 3, &[&a, &b]), RIGHT);
    assert_eq!(judged(&history, 3, &[&a]), ["backup-lost-write"]);
    assert_eq!(judged(&history, 5, &[&probed]), RIGHT);
    let unleased = Entry { lease: 0, ..a };
    assert_eq!(judged(&history, 3, &[&unleased, &b]), ["backup-wrong-key"]);
    (probed.version.modified, probed.version.version) = (6, 2);
    assert_eq!(judged(&history, 6, &[&probed]), RIGHT);
    assert_eq!(judged(&history, 6, &[&probed, &b]), ["backup-lost-delete"]);
}

#[test]
fn a_lock_is_restored_while_it_is_held() {
    let (lock, lease, token) = (0, 9, 2);
    let call = |call, revision| (Op::Coordinate(call), revision, Data::None);
    let grant = Call::Grant {
        lease,
        lock: Some(lock),
    };
    let read = Op::Coordinate(Call::Token { lease });
    let history = history(vec![
        call(grant, 1),
        call(Call::Lock { lock, lease }, 2),
        (read, 2, Data::Call(Answer::Token(token))),
        call(Call::Guarded { lock, lease, token }, 3),
        call(Call::Unlock { lease }, 4),
    ]);
    let holder = entry(Name::Contender(lock, lease), 0, 2);
    let guarded = entry(Name::Guarded(lock), token, 3);
    assert_eq!(judged(&history, 3, &[&holder, &guarded]), RIGHT);
    assert_eq!(judged(&history, 3, &[&guarded]), ["backup-lost-write"]);
    assert_eq!(judged(&history, 4, &[&guarded]), RIGHT);
    let found = judged(&history, 4, &[&holder, &guarded]);
    assert_eq!(found, ["backup-lost-delete"]);
}

fn period(history: &str, first_revision: i64, last_revision: i64) -> Period {
    Period {
        history: history.to_owned(),
        first_revision,
        last_revision,
    }
}

/// Applies `change` to a correct backup and returns the checker's finding.
fn finding_after(change: impl FnOnce(&mut Backup, &[Restored])) -> Finding {
    let (history, states) = without_unknown_outcomes(Workload::Counter);
    let last = states.len() - 1;
    let restore = |asked: Option<usize>| Restore {
        asked: asked.map(|revision| revision as i64),
        outcome: Ok(states[asked.unwrap_or(last)].clone()),
    };
    let mut backup = Backup {
        revision: last as i64,
        periods: vec![period("a", 2, last as i64)],
        restores: [None, Some(5), Some(20), Some(30)].map(restore).into(),
        ..Default::default()
    };
    change(&mut backup, &states);
    let json = serde_json::to_string(&backup).unwrap();
    check(&history, Some(&serde_json::from_str(&json).unwrap()))
}

#[track_caller]
fn shows(expected: &[&str], change: impl FnOnce(&mut Backup, &[Restored])) {
    let finding = finding_after(change);
    assert_ne!(finding.verdict, Verdict::Unknown, "{finding:?}");
    assert_eq!(names(finding.anomalies), expected);
}

#[test]
fn a_restore_must_succeed_and_give_what_was_asked() {
    shows(&RIGHT, |_, _| {});
    shows(&["restore-failed"], |backup, _| {
        backup.restores[1].outcome = Err("damaged".to_owned());
    });
    shows(&["restore-failed"], |backup, states| {
        backup.restores[1].outcome = Ok(states[4].clone());
    });
    shows(&["backup-behind"], |backup, states| {
        backup.revision = 0;
        backup.restores[0].outcome = Ok(states[states.len() - 2].clone());
    });
    shows(&["backup-phantom-write"], |backup, _| {
        let restored = backup.restores[2].outcome.as_mut().unwrap();
        restored.unreadable.push("key".to_owned());
    });
    shows(&["backup-differs"], |backup, _| {
        let restored = backup.restores[2].outcome.as_mut().unwrap();
        restored.live_differences = Some(vec!["key".to_owned()]);
    });
}

#[test]
fn only_a_compaction_or_a_recovery_explains_a_gap() {
    let gap = ["backup-gap"];
    for (expected, history, first, compact_revision, is_recovered) in [
        (&RIGHT[..], "a", 11, 0, false),
        (&gap, "a", 12, 0, false),
        (&gap, "a", 12, 10, false),
        (&RIGHT, "a", 12, 11, false),
        (&gap, "b", 12, 0, false),
        (&gap, "a", 12, 0, true),
        (&RIGHT, "b", 12, 0, true),
    ] {
        shows(expected, |backup, _| {
            backup.periods = vec![period(history, first, backup.revision), period("a", 2, 10)];
            (backup.compact_revision, backup.is_recovered) = (compact_revision, is_recovered);
        });
    }
}

#[test]
fn too_little_to_compare_is_unknown() {
    let changes: [fn(&mut Backup); 5] = [
        |backup| backup.restores.clear(),
        |backup| drop(backup.restores.remove(0)),
        |backup| drop(backup.restores.pop()),
        |backup| backup.restores[1] = backup.restores[2].clone(),
        |backup| backup.periods[0].first_revision = backup.revision - 5,
    ];
    for change in changes {
        let finding = finding_after(|backup, _| change(backup));
        assert_eq!(finding.verdict, Verdict::Unknown, "{finding:?}");
    }
    let empty = |asked: Option<i64>| Restore {
        asked,
        outcome: Ok(restored(asked.unwrap_or(9), Vec::new())),
    };
    let backup = Backup {
        restores: [None, Some(2), Some(3), Some(4)].map(empty).into(),
        ..Default::default()
    };
    let nothing = History::default();
    assert_eq!(check(&nothing, Some(&backup)).verdict, Verdict::Unknown);
    assert_eq!(check(&nothing, None).verdict, Verdict::Unknown);
    let (history, _) = without_unknown_outcomes(Workload::Counter);
    assert_eq!(check(&history, Some(&backup)).verdict, Verdict::Invalid);
}
