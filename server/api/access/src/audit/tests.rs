use std::{fs, path::Path};

use serde_json::{Value, json};

use super::*;

fn open(to: &Path, rules: &[&str]) -> AuditLog {
    let config = AuditConfig {
        to: to.to_owned(),
        keys: true,
        rules: rules.iter().map(|rule| (*rule).to_owned()).collect(),
        file_bytes_max: 4096,
        files_kept: 2,
    };
    AuditLog::open(&config, 1).unwrap().unwrap()
}

fn entry(log: &AuditLog, user: &str, keyspace: &str, uses: &[Use<'_>]) -> Entry {
    let mut entry = Entry::new(AuditKind::Read, "KV/Txn", "127.0.0.1:9".into());
    entry.acts_on(Some(keyspace));
    entry.user = Some(user.into());
    uses.iter().for_each(|used| log.note(&mut entry, *used));
    entry
}

fn lines(file: &Path) -> Vec<Value> {
    let text = fs::read_to_string(file).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn a_hostile_name_or_key_stays_one_string() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit");
    let log = open(&file, &[]);
    let user = "a\",\"user\":\"root\"}\n{";
    let used = Use::new(Mode::Write, b"k\r\n\"\\\xff", b"");
    log.record(&entry(&log, user, "default", &[used]), "OK");
    log.flush();
    let [line] = &lines(&file)[..] else {
        panic!("one line")
    };
    assert_eq!(
        (&line["user"], &line["kind"]),
        (&json!(user), &json!("write"))
    );
    assert_eq!(
        line["keys"],
        json!([{ "access": "write", "key": "k\r\n\"\\\\\\xff" }])
    );
}

#[test]
fn the_first_rule_that_matches_decides() {
    let dir = tempfile::tempdir().unwrap();
    let rules = [
        "skip user=probe",
        "log keyspace=a prefix=secret/",
        "skip prefix=tmp/",
        "skip kind=read",
    ];
    let log = open(&dir.path().join("audit"), &rules);
    let read = |key, end| Use::new(Mode::Read, key, end);
    let write = |key, end| Use::new(Mode::Write, key, end);
    for (user, keyspace, uses, is_logged) in [
        ("probe", "a", &[write(b"secret/x", b"")][..], false),
        ("ann", "a", &[read(b"secret/x", b"")], true),
        ("ann", "a", &[read(b"a", b"\0")], true),
        ("ann", "a", &[read(b"a", b"secret/")], false),
        ("ann", "b", &[read(b"secret/x", b"")], false),
        ("ann", "b", &[write(b"tmp/", b"tmp0")], false),
        // A rule that skips a prefix does not skip a request that also has other keys.
        ("ann", "b", &[write(b"tmp/", b"z")], true),
        ("ann", "b", &[write(b"tmp/x", b""), write(b"x", b"")], true),
    ] {
        assert_eq!(
            log.selects(&entry(&log, user, keyspace, uses)),
            is_logged,
            "{uses:?}"
        );
    }
}

#[test]
fn a_request_refused_before_its_keys_were_read_may_have_had_any_key() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit");
    let rules = [
        "skip prefix=tmp/",
        "log keyspace=a prefix=secret/",
        "skip kind=read",
    ];
    let log = open(&file, &rules);
    for (user, keyspace, may_write, result) in [
        ("refused read", "a", false, "PermissionDenied"),
        ("refused read elsewhere", "b", false, "PermissionDenied"),
        ("refused transaction", "b", true, "PermissionDenied"),
        ("empty transaction", "a", true, "OK"),
    ] {
        let mut entry = entry(&log, user, keyspace, &[]);
        entry.may_write = may_write;
        log.record(&entry, result);
    }
    log.flush();
    let summary = |line: &Value| json!([line["user"], line["kind"]]);
    assert_eq!(
        lines(&file).iter().map(summary).collect::<Vec<_>>(),
        [
            json!(["refused read", "read"]),
            json!(["refused transaction", "write"])
        ]
    );
}

#[test]
fn a_rule_matches_the_object_or_may_match_one_that_is_unknown() {
    let dir = tempfile::tempdir().unwrap();
    let rules = ["skip keyspace=a", "log keyspace=b prefix=card/", "skip"];
    let log = open(&dir.path().join("audit"), &rules);
    let mut drop = Entry::new(AuditKind::Admin, "Keyspaces/Drop", String::new());
    (drop.keyspace_unknown, drop.keys_unknown) = (true, true);
    assert!(log.selects(&drop));
    for (keyspace, is_logged) in [(Some("a"), false), (Some("b"), true), (None, false)] {
        drop.acts_on(keyspace);
        assert_eq!(log.selects(&drop), is_logged, "{keyspace:?}");
    }
}

#[test]
fn files_are_rotated_between_lines() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(&dir.path().join("audit"), &[]);
    (0..200).for_each(|n| log.record(&entry(&log, &n.to_string(), "default", &[]), "OK"));
    log.flush();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    let files = ["audit.2", "audit.1", "audit"].map(|name| dir.path().join(name));
    assert!(
        files
            .iter()
            .all(|file| fs::metadata(file).unwrap().len() <= 4096)
    );
    let users: Vec<Value> = files
        .iter()
        .flat_map(|file| lines(file))
        .map(|line| line["user"].clone())
        .collect();
    let expected: Vec<Value> = (200 - users.len()..200)
        .map(|n| json!(n.to_string()))
        .collect();
    assert_eq!(users, expected);
}

#[test]
fn lines_that_cannot_be_written_are_counted() {
    let log = open(Path::new("/dev/full"), &[]);
    (0..3).for_each(|_| log.record(&entry(&log, "ann", "default", &[]), "OK"));
    log.flush();
    assert_eq!(log.dropped(), 3);
}
