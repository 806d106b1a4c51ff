//! Tests of when a `LeaseKeeper` reports the loss of its lease.

use std::time::{Duration, Instant};

use holdfast_client::{Client, ErrorKind};

use crate::mock::{self, Mock};

async fn cluster(ttl: i64) -> (Mock, Client) {
    let mock = Mock::holdfast(&["a", "b", "c"]);
    mock.world.leases.lock().ttl = ttl;
    let client = mock.client().await;
    (mock, client)
}

#[tokio::test]
async fn grant_and_revoke_are_repeated_under_their_retry_ids() {
    let (mock, client) = cluster(5).await;
    client.lease_grant(5).await.unwrap();
    client.lease_revoke(1).await.unwrap();
    let mut ids = mock.world.leases.lock().retry_ids.clone();
    assert!(ids.len() >= 4 && ids.iter().all(|id| id.0.is_some()));
    ids.dedup();
    assert_eq!(ids.len(), 2);
}

#[tokio::test]
async fn the_time_counts_from_when_the_renewal_was_sent() {
    let (mock, client) = cluster(100).await;
    mock.world.leases.lock().delay = Duration::from_millis(100);
    let begun = Instant::now();
    let keeper = client.lease_keep_alive(1).await.unwrap();
    let arrived = mock.world.leases.lock().renewals.last().unwrap().1;
    let counted_from = keeper.valid_until() - Duration::from_secs(90);
    assert!(begun <= counted_from && counted_from <= arrived);
}

#[tokio::test]
async fn a_lease_survives_one_dead_and_one_silent_node() {
    let (mut mock, client) = cluster(6).await;
    let keeper = client.lease_keep_alive(1).await.unwrap();
    let first = mock.world.leases.lock().renewals[0].0 as usize - 1;
    mock.nodes[first].kill();
    mock.nodes[(first + 1) % 3].stall();
    let before = keeper.valid_until();
    keeper.renewed().await.unwrap();
    assert!(keeper.valid_until() > before && !keeper.is_lost());
}

#[tokio::test]
async fn a_lease_without_answers_is_lost_permanently_before_it_can_expire() {
    let (mock, client) = cluster(2).await;
    let keeper = client.lease_keep_alive(1).await.unwrap();
    mock.nodes.iter().for_each(mock::Node::stall);
    let error = keeper.lost().await;
    assert!(matches!(error.kind(), ErrorKind::LeaseLost(_)), "{error}");
    assert!(Instant::now() >= keeper.valid_until());
    let arrived = mock.world.leases.lock().renewals.last().unwrap().1;
    assert!(keeper.valid_until() < arrived + Duration::from_secs(2));

    mock.nodes.iter().for_each(mock::Node::resume);
    client.lease_keep_alive_once(1).await.unwrap();
    assert!(keeper.is_lost());
    assert!(client.lock("name", &keeper).await.is_err());
}

#[tokio::test]
async fn a_revoked_lease_is_lost_at_the_next_renewal() {
    let (mock, client) = cluster(6).await;
    let keeper = client.lease_keep_alive(1).await.unwrap();
    mock.world.leases.lock().ttl = 0;
    assert!(keeper.lost().await.to_string().contains("revoked"));
    let error = client.lease_keep_alive(1).await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::LeaseNotFound), "{error}");
}
