use holdfast_backup::archive::At;
use holdfast_proto::v1::KeyspaceSettings;

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn replacing(at_ms: u64, age_ms: Option<u64>) -> Request {
    Request {
        at: At::Time(at_ms),
        age_ms,
        replace: true,
        ..Request::default()
    }
}

/// Returns the restore record of a request. `keyspaces` has the name and the current group id of each keyspace.
fn recorded(request: &Request, keyspaces: &[(&str, u64)]) -> RestoreRecord {
    let steps = keyspaces.iter().map(|&(name, group_id)| Step {
        target: name.into(),
        source: name.into(),
        former: Some(PlannedKeyspace {
            group_id,
            settings: None,
        }),
        kept_as: format!("{name}-replaced-{group_id}"),
        origin: "the backup".into(),
        ..Step::default()
    });
    RestoreRecord {
        steps: steps.collect(),
        ..wording::of_archive("/my archive", request)
    }
}

fn add<'a>(live: &'a mut Live, name: &str, group_id: u64) -> &'a mut LiveKeyspace {
    let keyspace = live.keyspaces.entry(name.into()).or_default();
    (keyspace.record.name, keyspace.record.group_id) = (name.into(), group_id);
    keyspace.revision = Some(9);
    keyspace
}

fn replace(live: &mut Live, name: &str, former: u64) {
    add(live, name, former + 10).record.restored_from = "the backup".into();
    add(live, &format!("{name}-replaced-{former}"), former)
        .record
        .kept_from = name.into();
}

/// Restore 1 is about to replace `a` and `b` with their state of an hour ago.
fn begun() -> (RestoreLog, Live) {
    let (mut log, mut live) = (RestoreLog::default(), Live::default());
    add(&mut live, "a", 3);
    add(&mut live, "b", 4);
    let record = recorded(&replacing(5, Some(HOUR_MS)), &[("a", 3), ("b", 4)]);
    append(&mut log, RestoreRecord { id: 1, ..record }, &live);
    (log, live)
}

#[test]
fn an_age_means_the_recorded_time_for_a_day_and_that_time_always_does() {
    let (log, _) = begun();
    let repeats = |request: Request, began_ms| {
        let new = RestoreRecord {
            began_ms,
            ..recorded(&request, &[])
        };
        repeated(&log, &new, &request).is_some()
    };
    assert!(repeats(replacing(6, Some(HOUR_MS)), HOUR_MS));
    assert!(!repeats(replacing(6, Some(HOUR_MS)), 25 * HOUR_MS));
    assert!(repeats(replacing(5, None), 25 * HOUR_MS));
    assert!(!repeats(replacing(6, None), 0));
    assert_eq!(
        log.restores[0].command,
        "holdfastctl restore --from '/my archive' --all --replace --at 1970-01-01T00:00:00.005Z"
    );
}

#[test]
fn another_request_starts_over_only_if_it_leaves_nothing_behind() {
    let (log, mut live) = begun();
    let may_begin = |keyspaces: &[(&str, u64)], live: &Live| {
        let request = Request::default();
        let new = recorded(&request, keyspaces);
        let rivals = rivals(&log, &new, &request);
        rivals
            .iter()
            .all(|old| check_start_over(old, &new, live, &request).is_ok())
    };
    assert!(may_begin(&[("a", 3), ("b", 4)], &live));
    assert!(!may_begin(&[("a", 3)], &live));
    replace(&mut live, "a", 3);
    assert!(!may_begin(&[("a", 13), ("b", 4)], &live));
    assert!(may_begin(&[("c", 5)], &live));
}

#[test]
fn a_first_restore_binds_later_attempts_until_a_recovery() {
    let first = |at_ms, replace| Request {
        is_first: true,
        replace,
        ..replacing(at_ms, None)
    };
    let (mut log, mut live) = begun();
    log.restores[0] = recorded(&first(5, false), &[("a", 3)]);
    log.restores[0].set_state(State::Done);
    replace(&mut live, "a", 3);
    assert!(repeated(&log, &recorded(&first(5, false), &[]), &first(5, false)).is_some());
    for is_recovered in [false, true] {
        let request = first(6, is_recovered);
        let new = recorded(&request, &[("c", 0)]);
        let old = &rivals(&log, &new, &request)[0];
        assert_eq!(
            check_start_over(old, &new, &live, &request).is_ok(),
            is_recovered
        );
    }
}

#[test]
fn an_undo_takes_all_that_its_restore_has_kept_or_refuses() {
    let (log, mut live) = begun();
    let kept = |live: &Live| {
        undo(&["1".into()], &log, live)
            .map(|it| it.kept)
            .map_err(|it| it.to_string())
    };
    assert!(kept(&live).unwrap_err().contains("--give-up"));
    replace(&mut live, "a", 3);
    assert_eq!(kept(&live).unwrap(), ["a-replaced-3"]);
    replace(&mut live, "b", 4);
    assert_eq!(kept(&live).unwrap(), ["a-replaced-3", "b-replaced-4"]);
    live.keyspaces.remove("a-replaced-3");
    assert!(kept(&live).unwrap_err().contains("--undo b-replaced-4"));
}

#[test]
fn a_kept_keyspace_comes_back_once_however_it_is_named() {
    let (log, mut live) = begun();
    replace(&mut live, "a", 3);
    replace(&mut live, "b", 4);
    let pending = |argument: &str, live: &Live, is_repeat| {
        let names = Vec::from_iter(argument.split(',').map(str::to_owned));
        let mut undo = undo(&names, &log, live).ok()?;
        undo.leave_out_done(&log, live, is_repeat).ok()?;
        Some(undo.kept.join(","))
    };
    add(&mut live, "a", 20).record.restored_from = crate::live::origin_of_undo("a-replaced-3");
    for argument in ["1", "a-replaced-3,b-replaced-4", "b-replaced-4"] {
        assert_eq!(pending(argument, &live, false).unwrap(), "b-replaced-4");
    }
    assert_eq!(pending("a-replaced-3", &live, false), None);

    add(&mut live, "b", 21).record.restored_from = crate::live::origin_of_undo("b-replaced-4");
    assert_eq!(pending("1", &live, false), None);
    assert_eq!(pending("1", &live, true).unwrap(), "");

    add(&mut live, "b", 22).record.restored_from = "a later backup".into();
    assert_eq!(pending("1", &live, false), None);
    assert!(pending("b-replaced-4", &live, false).is_some());
}

#[test]
fn an_undo_leaves_alone_what_a_later_restore_has_replaced() {
    let (mut log, mut live) = begun();
    replace(&mut live, "a", 3);
    advance(&mut log, 1, State::GivenUp);
    append(&mut log, recorded(&Request::default(), &[("b", 4)]), &live);
    replace(&mut live, "b", 4);
    assert_eq!(
        undo(&["1".into()], &log, &live).unwrap().kept,
        ["a-replaced-3"]
    );
}

#[test]
fn a_half_loaded_keyspace_keeps_only_settings_that_an_operator_gave_it() {
    let owned_by = |owner: &str| {
        Some(KeyspaceSettings {
            owner: owner.into(),
            ..KeyspaceSettings::default()
        })
    };
    for (owner, expected) in [("saved", None), ("altered", owned_by("altered"))] {
        let (mut log, mut live) = begun();
        log.restores[0].steps[0].given_settings = owned_by("saved");
        replace(&mut live, "a", 3);
        let target = add(&mut live, "a", 13);
        (target.revision, target.record.settings) = (Some(1), owned_by(owner));
        forget_given_settings(&log.restores[0], &mut live);
        assert_eq!(live.keyspaces["a"].record.settings, expected);
    }
}

#[test]
fn authentication_ends_only_a_restore_that_waits_for_it() {
    let (mut log, _) = begun();
    log.restores[0].accounts = Some(Default::default());
    assert!(!end_with_authentication(&mut log));
    advance(&mut log, 1, State::AwaitsAuthentication);
    assert!(end_with_authentication(&mut log));
    assert_eq!(log.unfinished().count(), 0);
    assert_eq!(log.restores[0].accounts, None);
}

#[test]
fn a_half_loaded_keyspace_binds_a_repeat_but_not_another_request() {
    let (log, mut live) = begun();
    assert!(!has_begun(&log.restores[0], &live));
    replace(&mut live, "a", 3);
    add(&mut live, "a", 13).revision = Some(1);
    assert!(has_begun(&log.restores[0], &live));
    assert!(!has_effect(&log.restores[0], &live));
}
