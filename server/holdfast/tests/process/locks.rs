//! The Lock and Election services on real nodes.

pub mod failover;

use std::time::{Duration, Instant};

use holdfast_proto::{
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, lease_client::LeaseClient},
    v3electionpb::{
        CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
        election_client::ElectionClient,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, lock_client::LockClient},
};
use holdfast_server::limits::{REQUEST_TIMEOUT_DEFAULT, lease::LOCK_SHARED_KEPT_FOR};
use rand::RngExt;
use tokio::task::JoinHandle;
use tonic::Status;

use crate::{
    crashes::steps::{ensure, until_ok},
    elsewhere::{self, orders},
    harness::{Cluster, Node, PATIENCE, channel, run, until, within},
    protocol::requests::{get_request, in_keyspace, range_request, with_timeout},
};

/// Grants the leases `1..=count` in a keyspace.
pub async fn grant(node: &Node, keyspace: &str, count: i64) {
    let leases = LeaseClient::new(channel(&node.client_url()));
    for id in 1..=count {
        until_ok("a lease is granted", async || {
            let request = in_keyspace(keyspace, LeaseGrantRequest { id, ttl: 600 });
            leases.clone().lease_grant(request).await
        })
        .await;
    }
}

fn lock(node: &Node, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
    let mut locks = LockClient::new(channel(&node.client_url()));
    let name = "job".into();
    tokio::spawn(async move { within(PATIENCE, locks.lock(LockRequest { name, lease })).await })
}

pub async fn until_contenders(node: &Node, expected: &[&str]) {
    until("the queue is as expected", PATIENCE, async || {
        let all = range_request("job/", "job0");
        let found = node.kv().range(all).await.map_err(|e| e.to_string())?;
        let keys = Vec::from_iter(found.into_inner().kvs.into_iter().map(|kv| kv.key));
        ensure(keys == expected, &keys)
    })
    .await;
}

#[test]
fn a_lock_goes_to_each_contender_in_turn_across_a_failover() {
    run(async |rng| {
        let mut cluster = Cluster::start(rng).await;
        let leader = cluster.leader().await;
        let follower = cluster.others(leader)[0];
        let node = cluster.node(follower);
        grant(node, "default", 5).await;
        let unknown = lock(node, 9).await.unwrap().unwrap_err();
        assert_eq!(unknown.message(), "etcdserver: requested lease not found");
        let first = lock(node, 1).await.unwrap().unwrap();
        let keys = ["job/1", "job/2", "job/3", "job/4", "job/5"];
        let mut waiters = Vec::new();
        for lease in 2..=5 {
            waiters.push(lock(node, lease));
            until_contenders(node, &keys[..lease as usize]).await;
        }
        let [gives_up, expires, second, third] = waiters.try_into().unwrap();

        // A waiter that leaves must not pass the lock to the waiters behind it.
        gives_up.abort();
        let mut leases = LeaseClient::new(channel(&node.client_url()));
        let revoke = |id| LeaseRevokeRequest { id };
        leases.lease_revoke(revoke(3)).await.unwrap();
        let expired = expires.await.unwrap().unwrap_err();
        assert_eq!(expired.message(), "mutex: session is expired");
        until_contenders(node, &["job/1", "job/4", "job/5"]).await;
        cluster.node_mut(leader).kill9();
        cluster.until_leaders().await;
        assert!(!second.is_finished() && !third.is_finished());

        let mut locks = LockClient::new(channel(&cluster.node(follower).client_url()));
        let key = first.key;
        locks.unlock(UnlockRequest { key }).await.unwrap();
        assert_eq!(second.await.unwrap().unwrap().key, "job/4");
        assert!(!third.is_finished());
        leases.lease_revoke(revoke(4)).await.unwrap();
        assert_eq!(third.await.unwrap().unwrap().key, "job/5");
    });
}

#[test]
fn a_call_that_gives_up_spares_a_waiter_and_a_holder_with_its_lease() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let node = cluster.node(1);
        grant(node, "default", 3).await;
        let key = lock(node, 1).await.unwrap().unwrap().key;
        let waiter = lock(node, 2);
        until_contenders(node, &["job/1", "job/2"]).await;
        let last = lock(node, 3);
        until_contenders(node, &["job/1", "job/2", "job/3"]).await;
        let second_call = lock(node, 2);
        until(
            "the second call has written the key",
            PATIENCE,
            async || {
                let found = node.kv().range(get_request("job/2")).await.unwrap();
                let version = found.get_ref().kvs[0].version;
                ensure(version > 1, &version)
            },
        )
        .await;
        second_call.abort();
        let mut locks = LockClient::new(node.channel());
        let request = LockRequest {
            name: "job".into(),
            lease: 1,
        };
        let _ = locks
            .lock(with_timeout(request, Duration::from_millis(1)))
            .await;
        // Sleep past the time at which the abandoned calls could delete a lock key. There is no event to wait for.
        tokio::time::sleep(LOCK_SHARED_KEPT_FOR * 3 / 2).await;
        until_contenders(node, &["job/1", "job/2", "job/3"]).await;
        locks.unlock(UnlockRequest { key }).await.unwrap();
        assert_eq!(waiter.await.unwrap().unwrap().key, "job/2");
        assert!(!last.is_finished());
    });
}

#[test]
fn a_node_that_stops_removes_its_waiters() {
    run(async |rng| {
        let mut cluster = Cluster::start(rng).await;
        grant(cluster.node(1), "default", 2).await;
        lock(cluster.node(1), 1).await.unwrap().unwrap();
        let waiter = lock(cluster.node(2), 2);
        until_contenders(cluster.node(1), &["job/1", "job/2"]).await;
        cluster.node_mut(2).term().await;
        waiter.await.unwrap().unwrap_err();
        until_contenders(cluster.node(1), &["job/1"]).await;
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "waits for the timeout of a write"]
    fn a_key_that_is_written_after_its_call_has_failed_is_deleted() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let leader = cluster.leader().await;
            grant(cluster.node(leader), "default", 2).await;
            let key = lock(cluster.node(leader), 1).await.unwrap().unwrap().key;
            let mut locks = LockClient::new(cluster.node(leader).channel());
            locks.unlock(UnlockRequest { key }).await.unwrap();
            let revision = async |node: &Node| {
                let read = until_ok("a read", async || node.kv().range(get_request("job")).await);
                read.await.into_inner().header.unwrap().revision
            };
            let before = revision(cluster.node(leader)).await;
            for id in cluster.others(leader) {
                cluster.node_mut(id).pause();
            }
            let request = LockRequest {
                name: "job".into(),
                lease: 2,
            };
            locks
                .lock(with_timeout(request, 2 * REQUEST_TIMEOUT_DEFAULT))
                .await
                .unwrap_err();
            for id in cluster.others(leader) {
                cluster.node_mut(id).resume();
            }
            until("the key was written and deleted", PATIENCE, async || {
                let now = revision(cluster.node(leader)).await;
                ensure(now == before + 2, &now)
            })
            .await;
            until_contenders(cluster.node(leader), &[]).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn an_election_runs_through_a_node_without_a_replica() {
        run(async |rng| {
            let (cluster, _, others) = elsewhere::start(rng).await;
            let node = cluster.node(others[0]);
            grant(node, "orders", 2).await;
            let mut elections = ElectionClient::new(channel(&node.client_url()));
            let named = || orders(LeaderRequest { name: "e".into() });
            let none = elections.leader(named()).await.unwrap_err();
            assert_eq!(none.message(), "election: no leader");
            let mut observed = elections.observe(named()).await.unwrap().into_inner();
            let mut next_value = async || {
                let next = tokio::time::timeout(PATIENCE, observed.message()).await;
                next.unwrap().unwrap().unwrap().kv.unwrap().value
            };
            let campaign = |lease, value: &'static str| {
                let (name, value) = ("e".into(), value.into());
                let request = orders(CampaignRequest { name, lease, value });
                let mut elections = elections.clone();
                tokio::spawn(async move { within(PATIENCE, elections.campaign(request)).await })
            };
            let leader = campaign(1, "a").await.unwrap().unwrap().leader;
            assert_eq!(next_value().await, "a");
            let successor = campaign(2, "c");
            let proclamation = || {
                let (leader, value) = (leader.clone(), "b".into());
                orders(ProclaimRequest { leader, value })
            };
            elections.proclaim(proclamation()).await.unwrap();
            assert_eq!(next_value().await, "b");

            let resignation = orders(ResignRequest {
                leader: leader.clone(),
            });
            elections.resign(resignation).await.unwrap();
            assert_eq!(successor.await.unwrap().unwrap().leader.unwrap().key, "e/2");
            assert_eq!(next_value().await, "c");
            let deposed = elections.proclaim(proclamation()).await.unwrap_err();
            assert_eq!(deposed.message(), "election: not leader");
            let now = elections.leader(named()).await.unwrap().into_inner();
            assert_eq!(now.kv.unwrap().value, "c");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn waiters_that_retry_through_different_nodes_and_give_up_leave_the_queue() {
        run(async |rng| {
            let cluster = Cluster::start(rng).await;
            grant(cluster.node(1), "default", 30).await;
            lock(cluster.node(1), 1).await.unwrap().unwrap();
            let begun = Instant::now();
            cluster.client(1).await.put("key", "").await.unwrap();
            let write = begun.elapsed().min(Duration::from_millis(20));
            let mut nodes = [1, 2, 3].map(|id| LockClient::new(cluster.node(id).channel()));
            for lease in 2..=30 {
                for _ in 0..3 {
                    let name = "job".into();
                    let timeout = write.mul_f64(rng.random_range(0.05..1.0));
                    let request = with_timeout(LockRequest { name, lease }, timeout);
                    nodes[rng.random_range(0..3)]
                        .lock(request)
                        .await
                        .unwrap_err();
                }
            }
            until_contenders(cluster.node(1), &["job/1"]).await;
        });
    }
}
