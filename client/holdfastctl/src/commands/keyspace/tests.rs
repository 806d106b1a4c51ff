//! Tests of how keyspace settings are parsed and printed.

use super::{
    settings::{recovery_point, recovery_time},
    *,
};

#[test]
fn only_what_was_given_is_altered() {
    let given = Settings {
        home: Some("auto".into()),
        failover: Some(vec![String::new()]),
        rto: Some(recovery_time("2s").unwrap()),
        rpo: Some(recovery_point("0").unwrap()),
        ..Settings::default()
    };
    let (settings, fields) = given.given().unwrap();
    assert_eq!(fields, ["home", "failover", "rto_ms", "rpo_ms"]);
    assert_eq!((settings.home.as_str(), settings.rto_ms), ("", 2_000));
    assert_eq!(settings.rpo_ms, Some(0), "nothing may be lost");
    assert!(
        settings.failover.is_empty(),
        "an empty list removes the failover order"
    );
}

#[test]
fn a_replica_shows_its_staleness_if_known() {
    let mut replica = Replica {
        node_id: 2,
        revision: 17,
        staleness_ms: Some(0),
    };
    assert_eq!(
        held(Some(&replica)),
        "node 2 is at revision 17, at most 0 ms old"
    );
    replica.staleness_ms = None;
    assert!(held(Some(&replica)).ends_with("not known"));
}

#[test]
fn a_row_says_auto_for_a_home_that_was_not_named() {
    let keyspace = Keyspace {
        name: "orders".into(),
        group_id: 3,
        settings: Some(KeyspaceSettings {
            failover: vec!["b".into(), "c".into()],
            survive: SurvivalGoal::Zone.into(),
            bytes_max: 1 << 30,
            requests_per_second_max: 500,
            ..Default::default()
        }),
        voters: vec![1, 2, 3],
        ..Default::default()
    };
    assert_eq!(
        row(&keyspace, None).join("|"),
        "orders|3|auto|b,c|zone|1,2,3||1.0 GiB, 500/s"
    );
    assert_eq!(json(&keyspace, None)["home"], "auto");
    let found = Keyspace {
        found_home: "b".into(),
        ..keyspace
    };
    assert_eq!(row(&found, None)[2], "auto: b");
    assert_eq!(json(&found, None)["found_home"], "b");
}

#[test]
fn an_objective_can_be_removed() {
    let given = Settings {
        rto: Some(recovery_time("none").unwrap()),
        rpo: Some(recovery_point("none").unwrap()),
        ..Settings::default()
    };
    let (settings, fields) = given.given().unwrap();
    assert_eq!((settings.rto_ms, settings.rpo_ms), (0, None));
    assert_eq!(fields, ["rto_ms", "rpo_ms"]);
    assert!(recovery_time("0").is_err() && recovery_point("soon").is_err());
}
