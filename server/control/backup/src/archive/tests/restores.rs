//! Tests which history a restore reads, and how it avoids damaged objects.

use std::fs;

use super::*;

/// A revision as high as those of a restored keyspace.
const JUMPED: i64 = 2_000_000_000_000;

/// Creates an archive with these bases. The files are empty, because only their names are read.
async fn with_bases(bases: &[(&str, i64, u64)]) -> (TempDir, Archive) {
    let (dir, archive, _) = archive(&[]).await;
    for &(id, through, time_ms) in bases {
        let base = Object {
            through,
            time_ms,
            ..Object::default()
        };
        let path = dir
            .path()
            .join(archive.history("orders", id).name_of(&base));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }
    (dir, archive)
}

/// Returns the id of the chosen history, or `?` if the choice is ambiguous. `own` is the target cluster, or the history
/// that it writes.
async fn chosen(archive: &Archive, own: &str, history: Option<&str>, at: At) -> String {
    let wanted = Wanted {
        keyspace: "orders",
        history,
        at,
        own_cluster: own.split('-').next(),
        own_history: Some(own),
    };
    match archive.choose(wanted).await {
        Ok(history) => history.id().to_owned(),
        Err(Error::Ambiguous(_)) => "?".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn a_rehearsal_is_never_taken_for_production() {
    let (_dir, archive) = with_bases(&[("prod-2", 5, 100), ("test-3", JUMPED, 200)]).await;
    for at in [At::Latest, At::Time(300)] {
        assert_eq!(chosen(&archive, "prod", None, at).await, "prod-2");
        assert_eq!(chosen(&archive, "test", None, at).await, "test-3");
        assert_eq!(chosen(&archive, "new", None, at).await, "?");
        assert_eq!(chosen(&archive, "new", Some("prod"), at).await, "prod-2");
        assert_eq!(chosen(&archive, "prod", Some("test-3"), at).await, "test-3");
    }
    assert_eq!(
        chosen(&archive, "prod", None, At::Revision(JUMPED)).await,
        "?"
    );
    // A restored cluster can go back to a time before its restore, using the original's history.
    assert_eq!(
        chosen(&archive, "test", None, At::Time(150)).await,
        "prod-2"
    );
}

#[tokio::test]
async fn a_new_cluster_that_was_written_to_does_not_take_its_own_backup() {
    let (_dir, archive) = with_bases(&[("lost-2", 50, 100), ("new-2", 2, 200)]).await;
    assert_eq!(chosen(&archive, "new", None, At::Latest).await, "?");
}

#[tokio::test]
async fn the_histories_of_one_cluster_follow_each_other_or_the_restore_asks() {
    let bases = [("a-2", 5, 100), ("a-2-f", 5, 200)];
    let (_dir, archive) = with_bases(&bases).await;
    assert_eq!(chosen(&archive, "a", None, At::Time(250)).await, "a-2-f");
    let bases = [bases[0], bases[1], ("a-2", 9, 90_000)];
    let (_dir, archive) = with_bases(&bases).await;
    assert_eq!(chosen(&archive, "a", None, At::Time(150)).await, "a-2");
    assert_eq!(chosen(&archive, "a", None, At::Time(250)).await, "?");
    assert_eq!(chosen(&archive, "a", None, At::Revision(9)).await, "a-2");
    assert_eq!(chosen(&archive, "a", None, At::Revision(5)).await, "?");
    assert_eq!(chosen(&archive, "a", None, At::Latest).await, "?");
}

#[tokio::test]
async fn a_folder_of_the_file_system_is_no_keyspace() {
    let (dir, archive, _) = archive(&[(0, 5)]).await;
    for name in ["lost+found", ".snapshot", "@eaDir"] {
        fs::create_dir_all(dir.path().join(name).join("inner")).unwrap();
    }
    assert_eq!(archive.keyspaces().await.unwrap(), ["orders"]);
}

#[tokio::test]
async fn a_damaged_object_is_passed_over_only_on_a_way_to_the_same_state() {
    let objects = [(0, 5), (5, 9), (9, 12), (0, 12), (12, 16), (12, 20)];
    let (dir, _, history) = archive(&objects).await;
    let damage = |after, through: i64| {
        let object = Object {
            after,
            through,
            time_ms: 100 * through as u64,
            bytes: 0,
        };
        let path = dir.path().join(history.name_of(&object));
        let mut bytes = fs::read(&path).unwrap();
        bytes[20] ^= 1;
        fs::write(path, bytes).unwrap();
    };
    let read = async |at| {
        let checked = history
            .checked(at, drop)
            .await
            .map_err(|it| it.to_string())?;
        let (revision, mut keys) = (checked.contents[0].header.revision, Vec::new());
        for part in checked
            .source
            .parts()
            .try_collect::<Vec<_>>()
            .await
            .unwrap()
        {
            if let Part::Records(records) = part {
                keys.extend(records.keys);
            }
        }
        assert_eq!(keys, keys_at(revision), "{at:?}");
        Ok::<_, String>((revision, checked.passed_over.len()))
    };
    assert_eq!(read(At::Latest).await, Ok((20, 0)));
    damage(0, 12);
    assert_eq!(read(At::Latest).await, Ok((20, 1)));
    assert_eq!(read(At::Revision(12)).await, Ok((12, 1)));
    assert_eq!(read(At::Time(1450)).await, Ok((14, 1)));
    damage(12, 16);
    assert_eq!(read(At::Latest).await, Ok((20, 2)));
    damage(9, 12);
    let refused = read(At::Latest).await.unwrap_err();
    assert!(refused.contains("--at 9 restores"), "{refused}");
    assert_eq!(read(At::Revision(9)).await, Ok((9, 0)));
}

#[tokio::test]
async fn a_deletion_leaves_out_the_keys_that_were_written_later() {
    // Revisions 8, 12 and 16 delete one key each. Revision 15 rewrites the key that revision 8 deleted.
    let (_dir, _, history) = archive(&[(0, 5), (5, 9), (5, 7), (7, 16)]).await;
    let found = async |after| {
        let deletion = history.deletion(b"key-", after, false).await.unwrap();
        deletion.map(|it| (it.revision, it.count, it.untouched.len()))
    };
    assert_eq!(found(5).await, Some((8, 1, 0)));
    assert_eq!(found(8).await, Some((12, 1, 1)));
    assert_eq!(found(16).await, None);
    assert_eq!(history.deletion(b"other", 5, false).await.unwrap(), None);
}

#[tokio::test]
async fn a_gap_in_the_changes_does_not_hide_a_deletion() {
    let (_dir, _, history) = archive(&[(0, 5), (5, 9), (0, 14), (14, 16)]).await;
    let refused = history.deletion(b"key-", 5, false).await.unwrap_err();
    assert!(refused.to_string().contains("--at 14"), "{refused}");
    for (after, revision) in [(7, 8), (14, 16)] {
        let deletion = history.deletion(b"key-", after, true).await.unwrap();
        assert_eq!(deletion.unwrap().revision, revision);
    }
}

#[tokio::test]
async fn a_copy_of_the_disks_is_not_taken_for_an_idle_original() {
    let (_dir, archive) = with_bases(&[("a-2", 5, 100), ("a-2-c", 3, 200)]).await;
    for at in [At::Latest, At::Time(300)] {
        assert_eq!(chosen(&archive, "a-2", None, at).await, "a-2");
        assert_eq!(chosen(&archive, "a-2-c", None, at).await, "a-2-c");
    }
    let verified = Verified {
        time_ms: 90_000,
        ..Verified::default()
    };
    let original = archive.history("orders", "a-2");
    original.note_verified(verified).await.unwrap();
    assert_eq!(chosen(&archive, "new", None, At::Latest).await, "?");
}

#[tokio::test]
async fn an_earlier_history_does_not_stand_in_for_a_state_that_is_gone() {
    let (dir, archive) = with_bases(&[("a-2", 5, 100)]).await;
    let later = archive.history("orders", "a-3");
    for (after, through) in [(0, 5), (5, 10), (0, 10), (10, 12)] {
        write(&later, after, through).await;
    }
    later.prune(Keep::Bases(1), now(2000)).await.unwrap();
    assert_eq!(chosen(&archive, "a", None, At::Time(499)).await, "a-2");
    assert_eq!(chosen(&archive, "a", None, At::Time(1000)).await, "a-3");
    fs::remove_dir_all(dir.path().join("orders/a-3/bases")).unwrap();
    for at in [At::Time(700), At::Latest] {
        let refused = chosen(&archive, "a", None, at).await;
        assert!(refused.contains("no longer has the base"), "{refused}");
        assert_eq!(chosen(&archive, "a", Some("a-2"), at).await, "a-2");
    }
}
