//! A node among peers of a version that has no failure detector.

use holdfast_detector::{Evidence, Suspicion};

use super::*;

/// A leader that answers every read.
struct OldLeader;

impl Script for OldLeader {
    fn forward(&self, _: NodeId, _: peer::Forward) -> Eventual<peer::ForwardReply> {
        let reply = Some(Reply::ReadIndex(peer::ReadIndexReply { index: 0 }));
        Box::pin(std::future::ready(Ok(peer::ForwardReply { id: 0, reply })))
    }
}

fn all_suspected() -> Arc<Suspicions> {
    let silent = Suspicion {
        evidence: Evidence::Silent,
        boot: 0,
        since: Instant::now(),
    };
    let suspicions = Suspicions::new(1).with_suspicion(1, OTHER, silent);
    Arc::new(
        suspicions
            .with_suspicion(1, 3, silent)
            .with_suspicion(3, OTHER, silent),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspected_leader_that_answers_reads_is_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    let suspicions = watch::Sender::new(all_suspected());
    let group = among(Arc::new(OldLeader), suspicions.subscribe(), dir.path()).await;
    group.raft().handle_heartbeat(first_append()).await.unwrap();
    scripted::until("leader", || group.leadership().borrow().leader.is_some()).await;
    assert_eq!(group.proven_leader(), None);

    group.probe_leader(OTHER);
    scripted::until("proof", || group.serving_leader() == Some(OTHER)).await;

    suspicions.send_replace(all_suspected());
    assert_eq!(group.proven_leader(), None, "the suspicion is newer");
}
