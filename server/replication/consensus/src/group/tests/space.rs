//! Tests which writes are still accepted, and who leads, when the disks are nearly full.

use holdfast_host::disk_space::Space;
use holdfast_testing::{until, within_a_minute};
use tokio::sync::mpsc;

use super::*;
use crate::raft::scripted::{AppendAnswers, AppendRequests};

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

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_full_disk_hands_over_to_a_voter_that_is_no_arbiter() {
    struct Peers(mpsc::UnboundedSender<NodeId>);
    impl Script for Peers {
        fn append(&self, _: NodeId, requests: AppendRequests) -> Eventual<AppendAnswers> {
            scripted::answered(requests, scripted::confirm)
        }

        fn transfer_leader(&self, _: NodeId, request: &peer::TransferLeaderRequest) {
            let _ = self.0.send(request.to_node);
        }
    }
    for (arbiter, other) in [(2, 3), (3, 2)] {
        let (dir, (transfers, mut targets)) =
            (tempfile::tempdir().unwrap(), mpsc::unbounded_channel());
        let group = among(Arc::new(Peers(transfers)), no_suspicions(), dir.path()).await;
        group.set_arbiters(vec![arbiter]);
        group.raft.initialize(voters()).await.unwrap();
        until("followers that have the log", || {
            let status = group.status();
            [2, 3]
                .iter()
                .all(|node| status.matched.get(node) == Some(&Some(status.last_log_index)))
        })
        .await;
        let full = Space { free: 0, total: 1 };
        group.raft.disk_space().record_measurement(&[full], 1);
        assert_eq!(
            within_a_minute("transfer", targets.recv()).await,
            Some(other)
        );
        group.raft.shutdown().await;
    }
}
