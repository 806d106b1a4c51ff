//! Tests the stored records of peers across restarts, old copies of a data directory, and dropped groups.

use holdfast_consensus::raft::Reach;
use holdfast_testing::wait;
use holdfast_wal::DroppedGroups;

use super::*;

fn at(term: u64, index: u64) -> Reach {
    Reach { term, index }
}

fn memory(boots: Boots, reach: Reach) -> DataSummary {
    DataSummary {
        incarnation: 9,
        boots,
        reaches: vec![(2, reach)],
        dropped: DroppedGroups::default(),
    }
}

/// Every message from a peer reads the records, on a shared thread that must not block.
#[test]
fn reading_the_records_does_not_wait_for_the_disk() {
    use std::{ffi::CString, io::Read as _, sync::mpsc, time::Duration};

    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    let boots = Boots::default().next(1);
    data.meet_peer(2, &memory(boots, at(0, 0)), true).unwrap();
    data.acked().keep(2, 2, at(3, 10));
    // Opening a pipe for writing blocks until it has a reader.
    let pipe = dir.path().join(format!("{PEERS}.new"));
    let name = CString::new(pipe.to_str().unwrap()).unwrap();
    // SAFETY: `name` is a C string that outlives the call.
    assert_eq!(unsafe { libc::mkfifo(name.as_ptr(), 0o600) }, 0);
    std::thread::scope(|scope| {
        let saving = scope.spawn(|| data.save_acked());
        wait::until_blocking("saving begins", Duration::from_secs(10), || {
            wait::holds(data.changing.try_lock().is_none())
        });
        let (looked, seen) = mpsc::channel();
        let data = &data;
        scope.spawn(move || {
            let known = (data.known_peer(2), data.identity().node_id);
            looked
                .send((known, data.record_peer(2, 9).unwrap()))
                .unwrap();
        });
        let seen = seen.recv_timeout(Duration::from_secs(10));
        // Drain the pipe before any assertion. Otherwise the blocked writer keeps the test from ending.
        let mut rest = String::new();
        std::fs::File::open(&pipe)
            .unwrap()
            .read_to_string(&mut rest)
            .unwrap();
        // The save fails, because a pipe cannot be synced.
        assert!(saving.join().unwrap().is_err());
        assert_eq!(seen.unwrap(), ((Some(9), 1), 9));
        assert!(rest.contains("promised"), "{rest}");
    });
}

#[test]
fn a_peer_is_remembered_across_restarts_with_boot_and_acknowledgements() {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    let first = Boots::default().next(1);
    data.meet_peer(2, &memory(first.clone(), at(0, 0)), true)
        .unwrap();
    data.acked().keep(2, 2, at(3, 10));
    data.save_acked().unwrap();
    drop(data);

    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    // The peer acknowledged more entries in the recorded boot, and then restarted.
    let second = first.next(2);
    let whole = memory(second.clone(), at(3, 12));
    let met = data.meet_peer(2, &whole, true).unwrap();
    assert_eq!(
        (met.boot, &met.promised),
        (first.current(), &vec![(2, at(3, 10))])
    );
    assert_eq!(whole.contradicts(&met), None);

    // Two old copies of the peer's directory: one from the first boot, and one taken during the second.
    let old = memory(first.next(3), at(3, 12));
    let met = data.meet_peer(2, &old, true).unwrap();
    assert_eq!(
        old.contradicts(&met),
        Some(Contradiction::Boot {
            recorded: 2,
            own: 2
        })
    );
    let cut = memory(second.next(4), at(3, 9));
    let met = data.meet_peer(2, &cut, true).unwrap();
    assert!(
        matches!(
            cut.contradicts(&met),
            Some(Contradiction::Promise { group: 2, .. })
        ),
        "{met:?}"
    );
    // Neither copy has changed the record. Nor does a peer that introduces itself but does not participate.
    data.meet_peer(2, &memory(second.next(6), at(4, 1)), false)
        .unwrap();
    let real = memory(second.next(5), at(4, 1));
    let met = data.meet_peer(2, &real, true).unwrap();
    assert_eq!((met.boot, real.contradicts(&met)), (second.current(), None));
}

/// A peer may introduce itself twice in one boot: the answer may be lost, or this node may restart.
#[test]
fn acknowledgements_of_the_current_boot_cause_no_contradiction() {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    let boots = Boots::default().next(1);
    let reported = memory(boots.clone(), at(1, 5));
    data.acked().keep(2, 2, at(1, 5));
    assert_eq!(
        reported.contradicts(&data.meet_peer(2, &reported, false).unwrap()),
        None
    );
    data.acked().keep(2, 2, at(2, 50));
    assert_eq!(
        reported.contradicts(&data.meet_peer(2, &reported, true).unwrap()),
        None
    );
    data.save_acked().unwrap();
    drop(data);
    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    assert_eq!(
        reported.contradicts(&data.meet_peer(2, &reported, true).unwrap()),
        None
    );
    // The peer's next boot must contain the acknowledged entries.
    let next = memory(boots.next(2), at(1, 5));
    assert!(
        next.contradicts(&data.meet_peer(2, &next, false).unwrap())
            .is_some()
    );
}

/// A node may have dropped a group while its peers still record its acknowledgements in that group.
#[test]
fn acknowledgements_in_a_dropped_group_are_not_checked() {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    data.acked().keep(2, 2, at(3, 10));
    data.acked().keep(2, 5, at(3, 10));
    let boots = Boots::default().next(1);
    let mut reported = memory(boots.clone(), at(3, 10));
    let met = data.meet_peer(2, &reported, true).unwrap();
    assert!(matches!(
        reported.contradicts(&met),
        Some(Contradiction::Promise { group: 5, .. })
    ));
    reported.dropped.insert(5);
    assert_eq!(reported.contradicts(&met), None);

    data.forget_groups(&[5]).unwrap();
    drop(data);
    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    let next = memory(boots.next(2), at(3, 10));
    let met = data.meet_peer(2, &next, true).unwrap();
    assert_eq!(met.promised, [(2, at(3, 10))]);
}

#[test]
fn records_of_versions_before_boots_are_read() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path(), "c", 7, 1).unwrap());
    std::fs::write(dir.path().join(PEERS), r#"{"2": 9}"#).unwrap();
    let data = DataDir::open(dir.path(), "c", 7, 1).unwrap();
    assert_eq!(data.known_peer(2), Some(9));
    let reported = memory(Boots::default(), at(1, 1));
    let met = data.meet_peer(2, &reported, true).unwrap();
    assert_eq!((reported.contradicts(&met), met.boot), (None, None));
}

#[test]
fn a_new_member_refuses_an_old_copy_of_a_peer_that_it_has_never_met() {
    let dir = tempfile::tempdir().unwrap();
    let old = Boots::default().next(1);
    let mut identity = crate::Identity::new("c", 7, 4);
    identity
        .inherited_boots
        .insert(2, old.next(2).current().unwrap());
    crate::replace_identity(dir.path(), identity).unwrap();
    let data = DataDir::open(dir.path(), "c", 7, 0).unwrap();
    for (boots, is_refused) in [(old.next(9), true), (old.next(2).next(3), false)] {
        let reported = memory(boots.clone(), at(1, 1));
        let met = data.meet_peer(2, &reported, true).unwrap();
        assert_eq!(reported.contradicts(&met).is_some(), is_refused);
        assert_eq!(data.check_peer(2, 9, boots).is_some(), is_refused);
    }
}
