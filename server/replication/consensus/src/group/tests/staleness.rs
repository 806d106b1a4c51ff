//! Tests reads with a staleness limit.

use super::*;

/// Starts node 1 as a follower that has applied all committed entries.
async fn follower(answers: impl IntoIterator<Item = Result<Reply, TransportError>>) -> Node {
    let node = node(answers).await;
    let raft = node.group.raft();
    raft.handle_heartbeat(first_append()).await.unwrap();
    node.until_led_by(OTHER).await;
    scripted::until("state", || raft.shared().applied_index() == Some(0)).await;
    node
}

fn index() -> Result<Reply, TransportError> {
    Ok(Reply::ReadIndex(peer::ReadIndexReply { index: 0 }))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_asked_only_when_what_is_known_is_too_old() {
    let node = follower([index(), index()]).await;
    let asked = || node.network.forwarded.load(Ordering::Relaxed);
    assert_eq!(node.group.reads.staleness(), None, "no read index yet");
    let bounded = |max| now(node.group.reads.no_staler_than(max, late()));
    assert_eq!(bounded(NEVER).await.unwrap(), Duration::ZERO);
    assert_eq!(asked(), 1);
    assert!(bounded(NEVER).await.unwrap() > Duration::ZERO);
    assert!(node.group.reads.staleness().is_some());
    assert_eq!(asked(), 1, "the last read index is recent enough");
    assert_eq!(bounded(Duration::ZERO).await.unwrap(), Duration::ZERO);
    assert_eq!(asked(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_asked_before_what_is_known_is_too_old() {
    let node = follower([index(), index()]).await;
    let asked = || node.network.forwarded.load(Ordering::Relaxed);
    let before = |time| {
        Instant::now()
            .checked_sub(time)
            .expect("the clock began before")
    };
    let old = Duration::from_millis(100);
    node.group.reads.learn_read_index(0, before(old));
    for _ in 0..10 {
        let staleness = now(node.group.reads.no_staler_than(NEVER, late())).await;
        assert!(staleness.unwrap() >= old);
    }
    assert_eq!(asked(), 0, "there is much time left");
    let max = 2 * node.group.reads.staleness().expect("it is known") - Duration::from_millis(1);
    now(node.group.reads.no_staler_than(max, late()))
        .await
        .unwrap();
    scripted::until("background request", || asked() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_leader_a_bound_is_refused_with_the_age_and_a_wide_one_is_met() {
    let node = follower([index()]).await;
    node.group.linearizable(late()).await.unwrap();
    // From here on the leader is silent.
    let max = Duration::from_millis(1);
    let begun = Instant::now();
    let refused = now(async {
        loop {
            if let Err(refused) = node.group.reads.no_staler_than(max, late()).await {
                return refused;
            }
        }
    })
    .await;
    assert!(
        begun.elapsed() >= SILENCE,
        "an election may have been under way: {refused:?} after {:?}",
        begun.elapsed()
    );
    assert!(
        refused.staleness.is_some_and(|age| age > max),
        "{refused:?}"
    );
    assert_eq!(refused.max, max);
    assert!(node.group.reads.no_staler_than(NEVER, late()).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_index_from_a_peer_counts_once_it_is_applied() {
    let node = follower([]).await;
    node.group.reads.learn_read_index(7, Instant::now());
    assert_eq!(
        node.group.reads.staleness(),
        None,
        "index 7 is not applied here"
    );
    node.group.reads.learn_read_index(0, Instant::now());
    assert!(node.group.reads.no_staler_than(NEVER, late()).await.is_ok());
    assert_eq!(node.network.forwarded.load(Ordering::Relaxed), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_a_quorum_by_itself_is_never_stale() {
    let dir = tempfile::tempdir().unwrap();
    let log = scripted::open_log(&dir.path().join("log"));
    let group = alone(1, &log, dir.path()).await;
    let fresh = async {
        while group.raft().past_read_index().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        group.reads.no_staler_than(Duration::ZERO, late()).await
    };
    assert_eq!(now(fresh).await.unwrap(), Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_term_of_a_header_rises_with_the_data_and_not_with_the_election() {
    let node = follower([]).await;
    assert_eq!(node.group.leadership().borrow().term, 1);
    assert_eq!(node.group.applied_term(), 0, "no entry of term 1 is here");
}
