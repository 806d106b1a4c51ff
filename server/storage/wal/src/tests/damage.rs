//! Tests with flipped bits, missing and truncated files, and failed writes and syncs.

use std::sync::atomic::{AtomicBool, Ordering};

use super::super::files::{Files, MemoryFiles};
use super::*;

/// A copy of the log's directory: the name and contents of every file.
type Image = Vec<(String, Vec<u8>)>;

fn image(files: &dyn Files) -> Image {
    loop {
        if let Some(image) = try_image(files) {
            return image;
        }
    }
}

/// Copies all files. Returns `None` if the thread that prepares segments renamed one meanwhile.
fn try_image(files: &dyn Files) -> Option<Image> {
    let mut image = Vec::new();
    for name in files.list(Path::new(DIR)).unwrap() {
        let file = match files.open(&Path::new(DIR).join(&name)) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return None,
            Err(e) => panic!("{name}: {e}"),
        };
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        image.push((name, bytes));
    }
    Some(image)
}

fn restore(image: &Image) -> Arc<MemoryFiles> {
    let files = MemoryFiles::default();
    for (name, bytes) in image {
        files
            .create(&Path::new(DIR).join(name))
            .unwrap()
            .write_all_at(bytes, 0)
            .unwrap();
    }
    Arc::new(files)
}

fn reopen(image: &Image) -> Result<(Log, Recovery), OpenError> {
    Log::open(Path::new(DIR), options(), restore(image))
}

/// Asserts that the log does not open, and that the error contains `text`.
fn assert_refused(image: &Image, text: &str) {
    let error = reopen(image).map(drop).unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

fn contents(log: &Log) -> Vec<(GroupState, Vec<Entry>)> {
    let groups = log.groups().into_iter().map(|id| log.group(id).unwrap());
    groups
        .map(|group| (group.state(), read_all(&group)))
        .collect()
}

/// Creates a log with three groups over several segments, and a dropped fourth. The last batch is one entry of group 2.
fn filled_log() -> (FaultFiles, Log) {
    let (files, log) = new_log();
    append(&log.group(1).unwrap(), vec![entry(1, 0, 400)]).unwrap();
    append(&log.group(4).unwrap(), vec![entry(1, 0, 400)]).unwrap();
    block_on(log.drop_group(4)).unwrap();
    for index in 1..=12 {
        append(&log.group(1).unwrap(), vec![entry(1, index, 400)]).unwrap();
        append(&log.group(3).unwrap(), vec![entry(2, index, 300)]).unwrap();
    }
    vote(&log.group(3).unwrap(), "a vote").unwrap();
    purge(&log.group(1).unwrap(), pos(1, 2)).unwrap();
    truncate(&log.group(1).unwrap(), Some(10)).unwrap();
    append(&log.group(2).unwrap(), vec![entry(5, 0, 40)]).unwrap();
    append(&log.group(2).unwrap(), vec![entry(5, 1, 40)]).unwrap();
    (files, log)
}

#[test]
fn a_flipped_bit_in_a_closed_log_is_an_error_or_changes_nothing() {
    let (files, log) = filled_log();
    let expected = contents(&log);
    log.close();
    let whole = image(&files);
    assert!(
        whole
            .iter()
            .filter(|(name, _)| name.ends_with(".log"))
            .count()
            > 3,
        "several segments"
    );
    let mut detected = 0;
    for (at, (name, bytes)) in whole.iter().enumerate() {
        for offset in
            (0..bytes.len()).filter(|offset| offset % 11 == 0 || (60..150).contains(offset))
        {
            let mut damaged = whole.clone();
            damaged[at].1[offset] ^= 1 << (offset % 8);
            match reopen(&damaged) {
                Err(OpenError::Corrupt(corruption)) => {
                    assert!(
                        corruption.file.ends_with(name),
                        "{corruption} names another file than {name}"
                    );
                    assert!(
                        corruption.offset as usize <= offset,
                        "{corruption} begins before byte {offset}"
                    );
                    detected += 1;
                }
                Err(other) => panic!("{name} byte {offset}: {other}"),
                Ok((log, _)) => assert_eq!(contents(&log), expected, "{name} byte {offset}"),
            }
        }
    }
    assert!(detected > 500, "{detected} flips were detected");
}

#[test]
fn damage_to_the_last_unattested_batch_is_cut_and_reported() {
    let (files, log) = filled_log();
    let full = contents(&log);
    let mut without_last = full.clone();
    without_last[1].1.pop();
    without_last[1].0.last = Some(pos(5, 0));
    let whole = image(&files);
    let last = whole
        .iter()
        .rposition(|(_, bytes)| bytes[64..].iter().any(|&byte| byte != 0))
        .unwrap();
    let mut cut = 0;
    for offset in (64..whole[last].1.len()).step_by(3) {
        let mut damaged = whole.clone();
        damaged[last].1[offset] ^= 0x10;
        let files = restore(&damaged);
        match Log::open(Path::new(DIR), options(), files.clone()) {
            Err(OpenError::Corrupt(corruption)) => assert!(corruption.offset as usize <= offset),
            Err(other) => panic!("byte {offset}: {other}"),
            Ok((log, recovery)) => {
                let found = contents(&log);
                if found == without_last {
                    let torn = recovery.torn.expect("a cut is reported");
                    assert!(torn.file.ends_with(&whole[last].0) && torn.offset as usize <= offset);
                    // The torn tail must be zeroed, so that it cannot become valid after a later batch.
                    let after = image(&*files);
                    let (_, bytes) = after
                        .iter()
                        .find(|(name, _)| *name == whole[last].0)
                        .unwrap();
                    assert!(bytes[torn.offset as usize..].iter().all(|&byte| byte == 0));
                    cut += 1;
                } else {
                    assert_eq!(found, full, "byte {offset}");
                }
            }
        }
    }
    assert!(cut > 20, "{cut} cuts");
}

#[test]
fn an_idle_log_attests_its_last_batch() {
    let files = FaultFiles::memory(1);
    let options = LogOptions {
        lazy_delay: Duration::from_millis(1),
        ..options()
    };
    let (log, _) = Log::open(Path::new(DIR), options, Arc::new(files.mount())).unwrap();
    append(&log.group(1).unwrap(), vec![entry(1, 0, 40)]).unwrap();
    while log.stats().batches < 2 {
        std::thread::yield_now();
    }
    let syncs = log.stats().syncs;
    assert_eq!(syncs, 1, "attesting costs no sync");
    let mut damaged = image(&files);
    damaged[0].1[150] ^= 1;
    assert_refused(&damaged, "00000000000000000001.log at byte 64");
    assert_refused(&damaged, "batch 1, which was synced");
}

#[test]
fn a_missing_last_segment_is_named() {
    let (files, log) = filled_log();
    // Wait until the next segment is prepared.
    log.shared.segment_pool.take(0).unwrap();
    log.close();
    let mut damaged = image(&files);
    damaged.remove(damaged.len() - 2);
    assert_refused(&damaged, &format!("{:020}.log at", damaged.len()));
}

#[test]
fn a_missing_or_short_segment_is_an_error() {
    let (files, log) = filled_log();
    log.close();
    let whole = image(&files);
    let used: Vec<usize> = (0..whole.len())
        .filter(|&at| whole[at].1[100..].iter().any(|&b| b != 0))
        .collect();
    for &at in &used[..used.len() - 1] {
        let mut damaged = whole.clone();
        damaged.remove(at);
        assert_refused(&damaged, "a segment file is missing");
    }
    for &at in &used {
        let mut damaged = whole.clone();
        damaged[at].1.truncate(1000);
        assert_refused(&damaged, "at byte 1000: expected a file of 4096 bytes");
    }
}

#[test]
fn damage_under_a_running_log_is_found_by_the_reader() {
    let files = Arc::new(MemoryFiles::default());
    let (log, _) = Log::open(
        Path::new(DIR),
        LogOptions {
            cache_bytes: 0,
            ..options()
        },
        files.clone(),
    )
    .unwrap();
    let group = log.group(1).unwrap();
    append(&group, vec![entry(1, 0, 40), entry(1, 1, 40)]).unwrap();
    let file = files
        .open(&Path::new(DIR).join("00000000000000000001.log"))
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 260).unwrap();
    file.write_all_at(&[byte[0] ^ 4], 260).unwrap();
    let error = group.read(0..2, 1000).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(
        error.to_string().contains("expected entry 1 of group 1"),
        "{error}"
    );
    assert_eq!(group.read(0..1, 1000).unwrap(), vec![entry(1, 0, 40)]);
}

#[test]
fn a_failed_sync_is_final() {
    for fail_write in [false, true] {
        let (files, log) = new_log();
        let (group, other) = (log.group(1).unwrap(), log.group(2).unwrap());
        append(&group, vec![entry(1, 0, 10)]).unwrap();
        assert!(log.failure().is_none());
        // Another thread prepares the next segment. Wait for it, so that its writes are not counted below and do not
        // receive the injected failure.
        wait_until("the next segment is prepared", || {
            let names = files.list(Path::new(DIR)).unwrap();
            names.iter().filter(|name| name.ends_with(".log")).count() == 2
        });
        if fail_write {
            files.fail_writes_after(0)
        } else {
            files.fail_syncs_after(0)
        }
        let first = append(&group, vec![entry(1, 1, 10)])
            .unwrap_err()
            .to_string();
        assert!(first.contains("injected"), "{first}");
        assert_eq!(block_on(log.failed()).to_string(), first);
        // The log stays failed after the fault is removed, and writes nothing more.
        files.no_more_failures();
        let writes = files.counts().writes;
        let called = Arc::new(AtomicBool::new(false));
        let flag = called.clone();
        let done: Done = Box::new(move |result| flag.store(result.is_err(), Ordering::SeqCst));
        let appended = block_on(other.append(vec![entry(1, 0, 1)], done));
        assert!(called.load(Ordering::SeqCst));
        let refused = [
            appended,
            vote(&other, "v"),
            other.save_committed(Bytes::new()),
            truncate(&group, Some(0)),
            purge(&group, pos(1, 0)),
        ];
        for result in refused {
            assert_eq!(result.unwrap_err().to_string(), first);
        }
        log.close();
        assert_eq!(files.counts().writes, writes);
    }
}

/// A crash undoes the rename of a freed segment, so the file returns under its old name.
#[test]
fn a_segment_that_was_freed_and_came_back_is_no_torn_tail() {
    let (files, log) = filled_log();
    let before = image(&files);
    purge(&log.group(1).unwrap(), pos(1, 10)).unwrap();
    purge(&log.group(3).unwrap(), pos(2, 12)).unwrap();
    for index in 2..14 {
        append(&log.group(2).unwrap(), vec![entry(5, index, 400)]).unwrap();
    }
    let first = "00000000000000000001.log";
    wait_until("the first segment is freed", || {
        let names = files.list(Path::new(DIR)).unwrap();
        !names.iter().any(|name| name == first)
    });
    let expected = contents(&log);
    log.close();
    let mut after = image(&files);
    after.retain(|(name, _)| name.ends_with(".log"));
    let freed = before.into_iter().find(|(name, _)| name == first);
    after.push(freed.unwrap());
    let (log, recovery) = reopen(&after).unwrap();
    assert_eq!(recovery.torn, None);
    assert_eq!(contents(&log), expected);
}
