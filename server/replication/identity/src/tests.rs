//! Tests which node may open a data directory, and what the directory stores.

use super::*;

fn open(dir: &Path, cluster: &str, node: NodeId) -> Result<DataDir, IdentityError> {
    DataDir::open(dir, cluster, 7, node)
}

#[test]
fn an_identity_is_kept_and_another_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path(), "c", 1).unwrap();
    data.set_took_part().unwrap();
    let first = data.identity();
    drop(data);
    assert_eq!(open(dir.path(), "c", 1).unwrap().identity(), first);
    let error = open(dir.path(), "c", 2)
        .map(|_| ())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("belongs to node 1") && error.contains("node.id is 2"),
        "{error}"
    );
    let error = open(dir.path(), "d", 1)
        .map(|_| ())
        .unwrap_err()
        .to_string();
    assert!(error.contains("belongs to cluster \"c\""), "{error}");
}

#[test]
fn a_running_node_repairs_its_damaged_identity() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path(), "c", 1).unwrap();
    data.set_took_part().unwrap();
    assert!(!data.repair_identity().unwrap());
    std::fs::write(dir.path().join(IDENTITY), "{").unwrap();
    assert!(data.repair_identity().unwrap());
    let identity = data.identity();
    drop(data);
    assert_eq!(open(dir.path(), "c", 1).unwrap().identity(), identity);
}

#[test]
fn a_node_that_has_not_participated_adopts_the_configured_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path(), "c", 1).unwrap().identity();
    let data = DataDir::open(dir.path(), "d", 8, 1).unwrap();
    let adopted = data.identity();
    assert_eq!(
        (adopted.cluster_name.as_str(), adopted.founding_id),
        ("d", 8)
    );
    assert_eq!(adopted.incarnation, first.incarnation);
    data.set_took_part().unwrap();
    drop(data);
    let kept = DataDir::open(dir.path(), "d", 9, 1).unwrap().identity();
    assert_eq!(kept.founding_id, 8, "whatever the list of members says");
}

#[test]
fn a_disk_of_the_log_keeps_its_own_directory_when_a_founding_is_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path(), "c", 1).unwrap();
    let log = dir.path().join(LOG);
    fs::create_dir_all(log.join("lost+found")).unwrap();
    fs::write(log.join("segment"), "x").unwrap();
    data.found_again(8).unwrap();
    assert!(log.join("lost+found").exists() && !holds_files(&log));
}

#[test]
fn nothing_is_left_of_a_founding_that_is_forgotten_though_the_process_dies_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path(), "c", 1).unwrap();
    let found = || {
        for left in FOUNDING_FILES {
            let left = dir.path().join(left);
            match left.extension() {
                Some(_) => fs::write(left, "{}").unwrap(),
                None => fs::create_dir(left).unwrap(),
            }
        }
    };
    let is_left = || FOUNDING_FILES.map(|left| dir.path().join(left).exists());
    data.set_took_part().unwrap();
    found();
    fs::write(dir.path().join(LOG).join("segment"), "x").unwrap();
    data.found_again(8).unwrap();
    assert_eq!(is_left(), [false; 3]);
    let identity = data.identity();
    assert!(!identity.took_part && !identity.begins_anew && identity.founding_id == 8);

    found();
    data.set_identity(Identity {
        begins_anew: true,
        ..identity.clone()
    })
    .unwrap();
    drop(data);
    let data = DataDir::open(dir.path(), "c", 8, 1).unwrap();
    assert_eq!(is_left(), [false; 3]);
    assert_eq!(data.identity(), identity);
}

#[test]
fn a_node_keeps_the_nodes_that_it_took_part_with() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path(), "c", 1).unwrap();
    data.check_members(&[1, 2]).unwrap();
    data.check_members(&[3, 1, 2]).unwrap();
    data.set_took_part().unwrap();
    data.check_members(&[1, 2, 3]).unwrap();
    let refused = data.check_members(&[1, 2, 3, 4]).unwrap_err().to_string();
    assert!(refused.contains("the nodes [1, 2, 3]"), "{refused}");
    drop(data);
    let data = open(dir.path(), "c", 1).unwrap();
    assert!(data.check_members(&[1, 2]).is_err());
}

#[test]
fn a_directory_has_one_user() {
    let dir = tempfile::tempdir().unwrap();
    let _held = open(dir.path(), "c", 1).unwrap();
    assert!(matches!(
        open(dir.path(), "c", 1),
        Err(IdentityError::InUse { .. })
    ));
}

#[test]
fn data_without_an_identity_and_damaged_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    // Simulate an empty disk that is mounted for the log.
    fs::create_dir_all(log.join("lost+found")).unwrap();
    drop(open(dir.path(), "c", 1).unwrap());
    fs::remove_file(dir.path().join(IDENTITY)).unwrap();
    fs::write(log.join("1.log"), "").unwrap();
    assert!(matches!(
        open(dir.path(), "c", 1),
        Err(IdentityError::Orphaned { .. })
    ));
    fs::write(dir.path().join(IDENTITY), "{").unwrap();
    assert!(matches!(
        open(dir.path(), "c", 1),
        Err(IdentityError::Damaged { .. })
    ));
}

#[test]
fn a_peer_stays_on_record_once_the_node_has_taken_part() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path(), "c", 1).unwrap();
    assert_eq!(data.record_peer(2, 10).unwrap(), 10);
    assert_eq!(
        data.record_peer(2, 11).unwrap(),
        11,
        "no cluster exists yet"
    );
    data.set_took_part().unwrap();
    assert_eq!(
        data.record_peer(2, 12).unwrap(),
        11,
        "the recorded incarnation stays"
    );
    drop(data);
    let data = open(dir.path(), "c", 1).unwrap();
    assert_eq!(data.known_peer(2), Some(11));
    assert!(data.identity().took_part);
}

#[test]
fn a_new_identity_starts_without_the_old_files_and_keeps_them_aside() {
    use holdfast_proto::v1::Member;

    let (dir, log_disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = |name: &str| dir.path().join(name);
    let data = open(dir.path(), "c", 2).unwrap();
    std::os::unix::fs::symlink(log_disk.path(), path(LOG)).unwrap();
    fs::create_dir(path("state")).unwrap();
    for name in [
        "log/1.log",
        "state/table",
        "groups.json",
        "refused-by-1",
        "notes.txt",
    ] {
        fs::write(path(name), "x").unwrap();
    }
    let member = Member {
        id: 4,
        first_id: 2,
        incarnation: 40,
        ..Member::default()
    };
    let roster = Roster {
        members: vec![member],
        ..Roster::default()
    };
    data.replace(Identity::admitted("c", 7, 4, roster).unwrap())
        .unwrap();
    // The process keeps running with its former identity for a moment.
    data.set_took_part().unwrap();
    drop(data);

    let identity = open(dir.path(), "c", 2).unwrap().identity();
    assert_eq!(
        (identity.node_id, identity.incarnation, identity.took_part),
        (4, 40, false)
    );
    for name in ["log/1.log", "state", "groups.json", "refused-by-1"] {
        assert!(!path(name).exists(), "{name}");
    }
    for name in [
        "log/set-aside/1.log",
        "set-aside/state/table",
        "set-aside/identity.json",
        "notes.txt",
    ] {
        assert!(path(name).exists(), "{name}");
    }
    assert!(open(dir.path(), "c", 3).is_err_and(|error| error.is_loss()));

    // Further replacements of the identity delete no set-aside data.
    for _ in 0..2 {
        std::fs::write(path("log/1.log"), "later").unwrap();
        replace_identity(dir.path(), identity.clone()).unwrap();
        open(dir.path(), "c", 2).unwrap();
    }
    for name in [
        "log/set-aside-1/1.log",
        "set-aside-1/state/table",
        "log/set-aside-2/1.log",
        "log/set-aside/1.log",
    ] {
        assert!(path(name).exists(), "{name}");
    }
}
