//! A printed command must repeat its run.

use clap::Parser;

use super::*;
use crate::run::{
    entrances::{Selection, Through},
    regions::args::{Rights, Survive},
};

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    scenario: Scenario,
}

#[test]
fn the_printed_command_is_the_same_run() {
    let scenario = Scenario {
        workload: Workload::Bank,
        beside: vec![Workload::Watch, Workload::Lock],
        nemesis: "kill,partition-leader".into(),
        time: Duration::from_millis(1_500),
        server_arg: vec!["--log-entries-max=500".into()],
        server_env: vec![("A".into(), "it's".into())],
        zones: Some(3),
        spares: vec!["zone-a".into(), "zone-a".into()],
        keyspaces: 2,
        nofile: Some(256),
        set_up: SetUp {
            rtt_ms: Some(20),
            as_etcd: true,
            old_bin: Some("old".into()),
            ..SetUp::default()
        },
        shape: Shape {
            value_bytes: 9,
            mixed_values: true,
            long_ranges: true,
        },
        way: Way {
            through: Through::Proxy,
            json: true,
            keyspace_by: Some(Selection::Header),
        },
        regions: Regions {
            home: Some("zone-b".into()),
            survive: Some(Survive::Node),
            stale_rights: Some(Rights::Serve),
            cut_home: Some(InCut::OldDisk),
        },
        faults_min: 3,
        audit: true,
        in_copy: Some(InCopy::BrokenLink),
        roles: true,
        log_mib_max: Some(33),
        needs_snapshot: true,
        backup: true,
        expected: "steady,replaced-within=2s,unhurt-within=300ms"
            .parse()
            .unwrap(),
        ..Default::default()
    };
    let again = Line::try_parse_from(scenario.arguments(42))
        .unwrap()
        .scenario;
    assert_eq!(again.seed, Some(42));
    assert_eq!(again.in_copy, Some(InCopy::BrokenLink));
    assert!(again.backup && again.audit && again.faults_min == 3);
    assert_eq!(
        (&again.set_up, again.shape, again.way),
        (&scenario.set_up, scenario.shape, scenario.way)
    );
    assert_eq!(again.regions, scenario.regions);
    assert_eq!(again.arguments(42), scenario.arguments(42));
    let command = scenario.command(42);
    assert!(command.contains(r"'--server-env=A=it'\''s'"), "{command}");
}

#[test]
fn the_printed_command_of_an_incident_leaves_the_cluster_to_it() {
    let scenario = Scenario {
        incident: Some(Incident::BrokenDisk),
        ..Default::default()
    };
    let arguments = scenario.laid_out().arguments(42);
    let again = Line::try_parse_from(&arguments).unwrap().scenario;
    assert_eq!(again.laid_out().spares, ["zone-a"]);
    assert_eq!(again.arguments(42), arguments);
}

#[test]
fn times_have_units_and_nonsense_is_refused() {
    assert_eq!(parse_time("500ms"), Ok(Duration::from_millis(500)));
    assert_eq!(parse_time("1m30s"), Ok(Duration::from_secs(90)));
    for wrong in ["", "0s", "-1s", "5weeks", "7", "s"] {
        assert!(parse_time(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn the_printed_command_of_a_program_has_no_load() {
    let given = [
        "run",
        "--exec=./shop 'a b'",
        "--exec-prefix=shop/",
        "--accept-unsafe=unread-calls",
        "--nemesis=kill, end-lease",
    ];
    let scenario = Line::try_parse_from(given).unwrap().scenario;
    let again = Line::try_parse_from(scenario.arguments(42))
        .unwrap()
        .scenario;
    assert_eq!(again.arguments(42), scenario.arguments(42));
    assert_eq!(again.program.exec.as_deref(), Some("./shop 'a b'"));
    assert_eq!(again.nemeses().len(), 1);
    assert_eq!(
        again.program_faults(),
        [program::fault::Fault::EndLease].into()
    );
}
