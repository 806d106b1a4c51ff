//! The Lock and Election services on real nodes.

use holdfast_proto::{
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, lease_client::LeaseClient},
    v3electionpb::{
        CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
        election_client::ElectionClient,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, lock_client::LockClient},
};
use tokio::task::JoinHandle;
use tonic::Status;

use crate::{
    crashes::steps::{ensure, until_ok},
    elsewhere::{self, orders},
    harness::{Cluster, Node, PATIENCE, channel, run, until, within},
    protocol::requests::{in_keyspace, range_request},
};

/// Grants the leases `1..=count` in a keyspace.
async fn grant(node: &Node, keyspace: &str, count: i64) {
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

async fn until_contenders(node: &Node, expected: &[&str]) {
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
