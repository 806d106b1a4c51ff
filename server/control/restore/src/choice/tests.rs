//! One test for each kind of archive in which a restore could take the wrong history. Times are in seconds.

use holdfast_backup::archive::{Complete, Object, group_of};
use holdfast_proto::v1::Keyspace;

use super::*;
use crate::{LiveKeyspace, live::origin};

const LAST_REVISION: i64 = 50;

/// Returns a history of `orders` that was written from `began` to `ended`, as seen for `at`.
fn outline((id, began, ended): (&str, u64, u64), at: At) -> Outline {
    let (began_ms, active_ms) = (1000 * began, 1000 * ended);
    let time_ms = if let At::Time(time_ms) = at {
        time_ms
    } else {
        active_ms
    };
    let coverage = match time_ms {
        _ if time_ms < began_ms => Coverage::Absent,
        _ if time_ms <= active_ms => Coverage::Exact,
        _ => Coverage::Until(Complete {
            revision: LAST_REVISION,
            time_ms: active_ms,
        }),
    };
    let newest = Object {
        through: LAST_REVISION,
        time_ms: active_ms,
        ..Object::default()
    };
    Outline {
        id: id.to_owned(),
        began_ms,
        active_ms,
        newest,
        coverage,
        time_ms,
    }
}

/// Returns a cluster whose keyspace `orders` writes a history, and has writes that this lacks.
fn writing(history: &str, restored_from: &str) -> Live {
    let record = Keyspace {
        group_id: group_of(history),
        restored_from: restored_from.to_owned(),
        ..Keyspace::default()
    };
    let keyspace = LiveKeyspace {
        record,
        revision: Some(LAST_REVISION + 1),
        history: Some(history.to_owned()),
    };
    Live {
        now_ms: 1_000_000,
        cluster: Some(cluster_of(history).to_owned()),
        keyspaces: [("orders".to_owned(), keyspace)].into(),
        ..Live::default()
    }
}

fn new_cluster() -> Live {
    Live {
        keyspaces: BTreeMap::new(),
        ..writing("new-2", "")
    }
}

fn newest() -> Request {
    Request {
        keyspace: Some("orders".into()),
        replace: true,
        ..Request::default()
    }
}

fn at(seconds: u64) -> Request {
    Request {
        at: At::Time(1000 * seconds),
        ..newest()
    }
}

/// Returns the id of the chosen history, `?` if the choice is not clear, or else the refusal.
fn chosen(histories: &[(&str, u64, u64)], live: &Live, request: Request) -> String {
    let outlines = histories.iter().map(|it| outline(*it, request.at));
    let listing = Listing {
        histories: [("orders".to_owned(), outlines.collect())].into(),
        ..Listing::default()
    };
    match choose(&listing, live, &request) {
        Ok(choice) => choice.keyspaces[0].outline.id.clone(),
        Err(error) if error.to_string().contains("not clear") => "?".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_time_after_the_end_of_the_backup_needs_a_proof_or_a_flag() {
    let (histories, mut live) = ([("a-2", 10, 100)], writing("a-2", ""));
    assert_eq!(chosen(&histories, &live, at(100)), "a-2");
    assert!(chosen(&histories, &live, at(101)).contains("complete only up to"));
    let accepted = Request {
        allow_earlier: true,
        ..at(101)
    };
    assert_eq!(chosen(&histories, &live, accepted), "a-2");
    live.keyspaces.get_mut("orders").unwrap().revision = Some(LAST_REVISION);
    assert_eq!(chosen(&histories, &live, at(101)), "a-2");
    assert!(chosen(&histories, &live, at(5_000)).contains("in the future"));
}

#[test]
fn a_rehearsal_is_never_taken_for_production() {
    let histories = [("prod-2", 10, 300), ("test-3", 100, 300)];
    let rehearsal = writing("test-3", &origin("prod-2", 7));
    for request in [newest(), at(200)] {
        assert_eq!(
            chosen(&histories, &writing("prod-2", ""), request.clone()),
            "prod-2"
        );
        assert_eq!(chosen(&histories, &rehearsal, request.clone()), "?");
        assert_eq!(chosen(&histories, &new_cluster(), request.clone()), "?");
        let named = Request {
            history: vec!["prod".into()],
            ..request
        };
        assert_eq!(chosen(&histories, &new_cluster(), named), "prod-2");
    }
}

#[test]
fn a_neighbour_does_not_stand_in_for_a_time_before_the_own_backup() {
    let histories = [("staging-2", 10, 300), ("prod-2", 100, 300)];
    assert_eq!(chosen(&histories, &writing("prod-2", ""), at(50)), "?");
}

#[test]
fn a_restored_cluster_goes_back_in_its_source_and_does_not_reload_itself() {
    let histories = [("lost-2", 10, 100), ("new-3", 200, 300)];
    let live = writing("new-3", &origin("lost-2", 7));
    assert_eq!(chosen(&histories, &live, at(50)), "lost-2");
    assert_eq!(chosen(&histories, &live, at(250)), "new-3");
    assert_eq!(chosen(&histories, &live, newest()), "?");
    let copy = Request {
        name: Some("copy".into()),
        ..newest()
    };
    assert_eq!(chosen(&histories, &live, copy), "new-3");
}

#[test]
fn a_new_cluster_that_was_written_to_does_not_take_its_own_backup() {
    let histories = [("lost-2", 10, 100), ("new-2", 200, 300)];
    assert_eq!(chosen(&histories, &writing("new-2", ""), newest()), "?");
}

#[test]
fn the_histories_of_one_cluster_follow_each_other_or_the_restore_asks() {
    let histories = [("a-2", 10, 100), ("a-2-f", 200, 300)];
    assert_eq!(chosen(&histories, &new_cluster(), newest()), "a-2-f");
    assert_eq!(chosen(&histories, &new_cluster(), at(50)), "a-2");
    let revision = Request {
        at: At::Revision(5),
        ..newest()
    };
    assert_eq!(chosen(&histories, &new_cluster(), revision), "?");
    let with_copy = [("a-2", 10, 300), ("a-2-c", 200, 210)];
    assert_eq!(chosen(&with_copy, &new_cluster(), newest()), "?");
    assert_eq!(chosen(&with_copy, &writing("a-2", ""), newest()), "a-2");
}

#[test]
fn an_earlier_history_does_not_stand_in_for_a_state_that_is_gone() {
    let (request, live) = (at(250), new_cluster());
    let mut outlines = [("a-2", 10, 100), ("a-3", 200, 300)].map(|it| outline(it, request.at));
    outlines[1].coverage = Coverage::Pruned;
    let listing = Listing {
        histories: [("orders".to_owned(), outlines.into())].into(),
        ..Listing::default()
    };
    let refusal = choose(&listing, &live, &request).err().unwrap().to_string();
    assert!(refusal.contains("no longer has the base"), "{refusal}");
}

#[test]
fn only_the_cluster_that_was_restored_from_may_add_keyspaces_and_users() {
    let listing = Listing {
        catalogs: ["lost", "own", "third"]
            .map(|it| (it.to_owned(), Ok(None)))
            .into(),
        ..Listing::default()
    };
    let live = writing("own-3", &origin("lost-2", 7));
    let of = |sources: &[&'static str]| {
        let sources = sources.iter().copied().collect();
        cluster(&sources, &listing, &live, &Request::default())
            .ok()
            .flatten()
    };
    assert_eq!(of(&["own", "lost"]), Some("lost"));
    assert_eq!(of(&["own"]), Some("lost"), "the users may still be missing");
    assert_eq!(of(&["third"]), Some("third"));
    assert_eq!(
        [of(&["own", "third"]), of(&["lost", "third"])],
        [None, None]
    );
}
