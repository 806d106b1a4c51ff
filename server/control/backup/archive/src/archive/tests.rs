//! Tests with archives of a synthetic history. Revision N is written at the time 100 * N.

use std::{collections::BTreeMap, time::Duration};

use holdfast_proto::{
    mvccpb::{Event, KeyValue, event::EventType},
    v1::{BackupChanges, BackupHeader, BackupRecords, BackupTimes, backup_times::Mark},
};
use tempfile::TempDir;

use super::*;
use crate::{
    Source,
    format::{Encoder, Part},
};

mod restores;

fn event(revision: i64) -> Event {
    let kind = if revision % 4 == 0 {
        EventType::Delete
    } else {
        EventType::Put
    };
    let kv = KeyValue {
        key: format!("key-{}", revision * 5 % 7).into(),
        value: revision.to_string().into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: revision % 3,
    };
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: None,
    }
}

fn keys_at(revision: i64) -> Vec<KeyValue> {
    let last = (2..=revision).map(event);
    let last: BTreeMap<_, _> = last.map(|it| (it.kv.clone().unwrap().key, it)).collect();
    let live = last
        .into_values()
        .filter(|it| it.r#type() == EventType::Put);
    live.filter_map(|event| event.kv).collect()
}

async fn write(history: &History, after: i64, through: i64) {
    write_by_clock(history, after, through, |revision| 100 * revision as u64).await;
}

async fn write_by_clock(history: &History, after: i64, through: i64, clock: impl Fn(i64) -> u64) {
    let time_ms = clock(through);
    let mut parts = Vec::new();
    if after == 0 {
        parts.push(Part::Keyspace(BackupHeader {
            name: "orders".into(),
            settings: None,
            revision: through,
            time_ms,
            ..Default::default()
        }));
        parts.extend(keys_at(through).chunks(2).map(|keys| {
            let (keys, leases) = (keys.to_vec(), Vec::new());
            Part::Records(BackupRecords { keys, leases })
        }));
    } else {
        let marks = (after + 1..=through).map(|revision| Mark {
            revision,
            time_ms: clock(revision),
        });
        let marks = marks.collect();
        parts.push(Part::Times(BackupTimes {
            marks,
            users_written_at: 0,
        }));
        parts.push(Part::Changes(BackupChanges {
            events: (after + 1..=through).map(event).collect(),
            leases: Vec::new(),
        }));
    }
    let object = Object {
        after,
        through,
        time_ms,
        bytes: 0,
    };
    let (mut upload, mut encoder) = (
        history.upload(&object, &Recipients::default()),
        Encoder::default(),
    );
    for part in parts {
        upload.write(encoder.encode(part)).await.unwrap();
    }
    upload.write(encoder.finish()).await.unwrap();
    let finished = history.finish(upload, &object, through as u64, time_ms);
    finished.await.unwrap();
}

async fn archive(objects: &[(i64, i64)]) -> (TempDir, Archive, History) {
    let dir = TempDir::new().unwrap();
    let location = dir.path().to_str().unwrap().parse().unwrap();
    let archive = Archive::open(&location, true).await.unwrap();
    let history = archive.history("orders", "first");
    for (after, through) in objects {
        write(&history, *after, *through).await;
    }
    (dir, archive, history)
}

/// Restores the state at `at`, checks its keys, and returns its revision.
async fn restored(archive: &Archive, at: At) -> Result<i64, String> {
    let point = archive.history("orders", "first").point(at).await;
    let source = Source::from(point.map_err(|error| error.to_string())?);
    let contents = source.check(drop).await.map_err(|it| it.to_string())?;
    let revision = contents[0].header.revision;
    let mut keys = Vec::new();
    for part in source.parts().try_collect::<Vec<_>>().await.unwrap() {
        if let Part::Records(records) = part {
            keys.extend(records.keys);
        }
    }
    assert_eq!(keys, keys_at(revision), "{at:?}");
    Ok(revision)
}

#[tokio::test]
async fn every_revision_and_time_is_restored_although_two_leaders_overlap() {
    let objects = [(0, 5), (5, 9), (5, 7), (7, 12), (9, 20), (0, 15), (20, 30)];
    let (_dir, archive, _) = archive(&objects).await;
    for revision in 5..=30 {
        assert_eq!(
            restored(&archive, At::Revision(revision)).await,
            Ok(revision)
        );
        let time = At::Time(100 * revision as u64 + 99);
        assert_eq!(restored(&archive, time).await, Ok(revision));
    }
    assert_eq!(restored(&archive, At::Latest).await, Ok(30));
    assert!(restored(&archive, At::Revision(31)).await.is_err());
    for at in [At::Revision(4), At::Time(499)] {
        let refused = restored(&archive, at).await.unwrap_err();
        assert!(refused.contains("there is no backup"), "{refused}");
    }
}

#[tokio::test]
async fn a_missing_or_damaged_object_is_never_passed_over() {
    let (dir, archive, history) = archive(&[(0, 5), (5, 9), (12, 20)]).await;
    let refused = restored(&archive, At::Latest).await.unwrap_err();
    assert!(
        refused.contains("after revision 9 are missing"),
        "{refused}"
    );
    assert_eq!(restored(&archive, At::Revision(9)).await, Ok(9));
    write(&history, 9, 12).await;
    assert_eq!(restored(&archive, At::Latest).await, Ok(20));
    let last = history.changes_after(12).await.unwrap().remove(0);
    let path = dir.path().join(history.path_of(&last).as_ref());
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let refused = restored(&archive, At::Latest).await.unwrap_err();
    assert!(refused.ends_with("-2000: it is cut short"), "{refused}");
    assert_eq!(restored(&archive, At::Revision(12)).await, Ok(12));
}

/// Returns a time at which the wall clock and the history's age agree.
fn now(time_ms: u64) -> Now {
    let age_ms = time_ms;
    Now { time_ms, age_ms }
}

#[tokio::test]
async fn one_wrong_clock_prunes_nothing_and_does_not_stop_pruning() {
    let (dir, _, history) = archive(&[(0, 5), (5, 10), (0, 10), (0, 15), (0, 20)]).await;
    let left_after = async |time_ms, age_ms| {
        let period = Keep::Period(Duration::from_millis(1100));
        let pruned = history.prune(period, Now { time_ms, age_ms });
        pruned.await.unwrap();
        history.bases().await.unwrap().len()
    };
    assert_eq!(left_after(u64::MAX, 2000).await, 4);
    assert_eq!(left_after(2000, u64::MAX).await, 4);
    // The wall clock is behind the timestamps of all base backups.
    assert_eq!(left_after(0, 2100).await, 3);
    let receipts = history.receipts_from(0).await.unwrap();
    assert!(receipts.all().all(|it| it.revision >= 10));
    // Bases from an older version have no receipts, so their age is unknown.
    std::fs::remove_dir_all(dir.path().join("orders/first/base-receipts")).unwrap();
    assert_eq!(left_after(u64::MAX, u64::MAX).await, 3);
}

#[tokio::test]
async fn without_a_verification_only_an_intact_base_allows_pruning() {
    let (dir, _, history) = archive(&[(0, 5), (0, 10)]).await;
    let left = async || {
        let pruned = history.prune_if_intact(Keep::Bases(1), now(2000));
        pruned.await.unwrap();
        history.bases().await.unwrap().len()
    };
    let newest = history.bases().await.unwrap().remove(1);
    std::fs::write(dir.path().join(history.name_of(&newest)), "damaged").unwrap();
    assert_eq!(left().await, 2);
    write(&history, 0, 10).await;
    assert_eq!(left().await, 1);
}

#[tokio::test]
async fn the_file_of_an_upload_is_removed_once_it_is_abandoned() {
    let (dir, _, history) = archive(&[(0, 5)]).await;
    let paths =
        ["old#1", "new#1", "foreign"].map(|it| dir.path().join("orders/first/bases").join(it));
    let files = paths
        .each_ref()
        .map(|it| std::fs::File::create(it).unwrap());
    for file in [&files[0], &files[2]] {
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    history.prune(Keep::Bases(1), now(2000)).await.unwrap();
    assert_eq!(paths.map(|it| it.exists()), [false, true, true]);
}

#[tokio::test]
async fn a_receipt_shows_a_changed_byte() {
    let (dir, _, history) = archive(&[(0, 5), (5, 9)]).await;
    let receipts = history.receipts_from(5).await.unwrap();
    let digests: Vec<_> = receipts.all().map(|it| it.digest).collect();
    assert_eq!(digests, [5, 9]);
    let base = history.bases().await.unwrap().remove(0);
    assert!(history.is_intact(&base, &receipts).await.unwrap());
    let path = dir.path().join(history.path_of(&base).as_ref());
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    assert!(!history.is_intact(&base, &receipts).await.unwrap());
}

#[tokio::test]
async fn pruning_keeps_all_that_the_period_needs() {
    let objects = [
        (0, 5),
        (5, 9),
        (0, 10),
        (9, 12),
        (12, 20),
        (0, 20),
        (20, 22),
    ];
    let (_dir, archive, history) = archive(&objects).await;
    let ends = async || {
        let mut objects = history.bases().await.unwrap();
        objects.extend(history.changes_after(0).await.unwrap());
        objects.iter().map(|it| it.through).collect::<Vec<_>>()
    };
    let period = Keep::Period(Duration::from_millis(1100));
    history.prune(period, now(2099)).await.unwrap();
    assert_eq!(ends().await, [5, 10, 20, 9, 12, 20, 22]);
    history.prune(period, now(2200)).await.unwrap();
    assert_eq!(ends().await, [10, 20, 12, 20, 22]);
    assert_eq!(restored(&archive, At::Time(1100)).await, Ok(11));
    history.prune(Keep::Bases(1), now(2200)).await.unwrap();
    history.prune(period, now(u64::MAX)).await.unwrap();
    assert_eq!(ends().await, [20, 22]);
}

#[test]
fn an_object_of_any_size_fits_into_the_parts_that_s3_accepts() {
    assert_eq!(part_bytes(0), 10 << 20);
    for gib in [1, 98, 99, 1_000, 5_000] {
        let (estimate, real): (u64, u64) = (gib << 30, (gib << 30) * 3 / 2);
        assert!(real / part_bytes(estimate) as u64 <= 10_000, "{gib} GiB");
    }
}
