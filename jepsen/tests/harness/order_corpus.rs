//! Tests the linearizability and revision checkers against recorded histories with a known verdict.
//!
//! The file name gives the expected result: `good-…` is valid, and `bad-<anomaly>-…` is invalid with that anomaly. Each
//! line is an event. Most histories are minimal examples; those named `simulated` come from the simulator.

use std::{fs, path::Path, time::Duration};

use holdfast_jepsen::{
    checker::{Finding, Verdict, linearizability, revision},
    history::{Event, History},
};

/// Every anomaly that the two checkers report. No name is a prefix of another.
const ANOMALIES: [&str; 12] = [
    "applied-twice",
    "duplicate-revision",
    "failed-write-seen",
    "future-read",
    "lost-write",
    "not-linearizable",
    "phantom-value",
    "revision-order",
    "stale-read",
    "unexplained-revision",
    "wrong-read",
    "wrong-version-counter",
];

fn read(path: &Path) -> History {
    let text = fs::read_to_string(path).expect("a file of the corpus can be read");
    let events: Result<Vec<Event>, _> = text.lines().map(serde_json::from_str).collect();
    let events = events.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    History { events }
}

/// Checks every history in a directory. Returns the anomalies that the file names expect.
fn walk(directory: &str, check: impl Fn(&History) -> Finding) -> Vec<&'static str> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("testdata")
        .join(directory);
    let mut expected = Vec::new();
    let mut good = 0;
    for entry in fs::read_dir(&directory).expect("the corpus can be listed") {
        let path = entry.expect("the corpus can be listed").path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let history = read(&path);
        let finding = check(&history);
        if name.starts_with("good-") {
            assert_eq!(finding.verdict, Verdict::Valid, "{name}: {finding:#?}");
            good += 1;
            continue;
        }
        let anomaly = ANOMALIES
            .into_iter()
            .find(|anomaly| name.starts_with(&format!("bad-{anomaly}-")))
            .unwrap_or_else(|| panic!("{name} names no anomaly"));
        assert_eq!(finding.verdict, Verdict::Invalid, "{name}: {finding:#?}");
        let reported = finding
            .anomalies
            .iter()
            .find(|reported| reported.name == anomaly)
            .unwrap_or_else(|| panic!("{name}: {finding:#?}"));
        let last = history.events.len() as u64;
        assert!(!reported.events.is_empty(), "{name}: {reported:#?}");
        assert!(
            reported.events.iter().all(|&at| at < last),
            "{name}: {reported:#?}"
        );
        assert!(
            reported
                .edges
                .iter()
                .all(|edge| edge.from < last && edge.to < last),
            "{name}: {reported:#?}"
        );
        expected.push(anomaly);
    }
    assert!(good > 0, "no good history in {}", directory.display());
    expected.sort_unstable();
    expected.dedup();
    expected
}

#[test]
fn revision_replay_judges_the_corpus() {
    let reported = walk("revision", revision::check);
    let all = ANOMALIES
        .into_iter()
        .filter(|&name| name != "not-linearizable");
    assert!(reported.into_iter().eq(all), "an anomaly has no history");
}

#[test]
fn linearizability_judges_the_corpus() {
    let limit = Duration::from_secs(60);
    let reported = walk("linearizability", |history| {
        linearizability::check(history, limit)
    });
    assert_eq!(reported, ["not-linearizable"]);
}
