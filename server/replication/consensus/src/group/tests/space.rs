//! Tests which writes are still accepted when the disks are nearly full.

use holdfast_host::disk_space::Space;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_system_group_grows_when_the_disk_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let log = scripted::open_log(&dir.path().join("log"));
    let full = Space { free: 0, total: 1 };
    let mut refused = Vec::new();
    for id in [SYSTEM_GROUP, SYSTEM_GROUP + 1] {
        let group = alone(id, &log, dir.path()).await;
        now(group.propose(put(""), late())).await.unwrap();
        group.raft().disk_space().record_measurement(&[full], 1);
        // The group `system` must accept writes, because dropping a keyspace to free space needs one.
        let proposed = now(group.propose(put(""), late())).await;
        refused.push(matches!(proposed, Err(GroupError::NoSpace)));
        assert!(
            proposed.is_ok() || refused[refused.len() - 1],
            "{proposed:?}"
        );
    }
    assert_eq!(refused, [false, true]);
}
