//! The library's watches, leases, locks, elections and namespaces. `needs_etcd` runs the same checks against etcd.

mod patterns;

use std::{pin::pin, time::Duration};

use holdfast_client::{Client, Compare, Delete, ErrorKind, Get, LeaseKeeper, Op, Put, Txn};
use tokio::{runtime::Runtime, time::timeout};

use crate::cluster::{Cluster, THREE_ZONES};

const TIMEOUT: Duration = Duration::from_secs(120);

async fn connect(endpoint: &str) -> Client {
    let builder = Client::builder().endpoints([endpoint]);
    let builder = builder.timeout(TIMEOUT / 4).connect_timeout(TIMEOUT / 4);
    builder.connect().await.unwrap()
}

async fn lease(client: &Client) -> LeaseKeeper {
    client.lease_grant(60).keep_alive().await.unwrap()
}

async fn until_keys(client: &Client, prefix: &'static str, count: i64) {
    while client.get(prefix).prefix().await.unwrap().count != count {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub fn check_all(endpoint: &str) {
    let checks = async {
        let client = connect(endpoint).await;
        tokio::join!(
            namespaces(&client),
            lock_order(client.namespace("order/")),
            fencing(client.namespace("fencing/")),
            election(client.namespace("election/")),
            expiry(client.namespace("expiry/")),
        );
        // A node that lags could still serve the compacted revisions, so use only one.
        let one_node = Client::builder().endpoints([endpoint]).discover(false);
        let one_node = one_node.timeout(TIMEOUT).connect_timeout(TIMEOUT);
        patterns::check(&one_node.connect().await.unwrap()).await;
    };
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async { timeout(TIMEOUT, checks).await.unwrap() });
}

async fn namespaces(root: &Client) {
    let inner = root.namespace("ns/").namespace("a/");
    let lease = lease(root).await;
    let outside = root.put("ns/b/k", "outside").lease(lease.id()).await;
    let revision = outside.unwrap().header.unwrap().revision;
    let watch = inner.watch("").from_key().start_revision(revision);
    let mut watch = watch.prev_kv().await.unwrap();

    inner.put("k", "1").lease(lease.id()).await.unwrap();
    assert_eq!(root.get("ns/a/k").await.unwrap().count, 1);
    let stale = inner.get("k").max_staleness(Duration::ZERO).await.unwrap();
    assert_eq!(stale.response.kvs[0].key, "k");
    let leased = inner.lease_time_to_live(lease.id()).keys().await.unwrap();
    assert_eq!(leased.keys, ["k"]);
    let error = inner.put("", "v").await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::EmptyKey), "{error}");

    let nested = Txn::new().and_then([Delete::new("").from_key().prev_kv()]);
    let ops: [Op; 2] = [Get::new("").prefix().into(), nested.into()];
    let txn = inner.txn().when([Compare::value("k").equal("1")]);
    let answer = format!("{:?}", txn.and_then(ops).await.unwrap());
    assert_eq!(answer.matches("key: b\"k\"").count(), 2, "{answer}");
    assert_eq!(root.get("ns/").prefix().await.unwrap().count, 1);

    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(watch.message().await.unwrap().unwrap().events);
    }
    assert_eq!(events[0].kv.as_ref().unwrap().key, "k");
    assert_eq!(events[1].prev_kv, events[0].kv);
}

/// Checks the order in which contenders with one shared lease get a lock. The second one cancels while it waits.
async fn lock_order(client: Client) {
    let lease = lease(&client).await;
    let first = client.lock("l", &lease).await.unwrap();
    assert_eq!(first.key(), &format!("l/{:x}", lease.id()));
    assert!(client.try_lock("l", &lease).await.unwrap().is_none());
    let mut waiters = Vec::new();
    for count in 2..=4 {
        let (contender, lease) = (client.clone(), lease.clone());
        waiters.push(tokio::spawn(async move {
            contender.lock("l", &lease).await.unwrap()
        }));
        until_keys(&client, "l/", count).await;
    }
    waiters.remove(0).abort();
    until_keys(&client, "l/", 3).await;

    // Cancel contenders while their keys are being written. A leftover key would block the last `try_lock`.
    for micros in (0..5_000).step_by(500) {
        let limit = Duration::from_micros(micros);
        assert!(timeout(limit, client.lock("l", &lease)).await.is_err());
    }

    let mut holder = first;
    while !waiters.is_empty() {
        assert!(client.txn().when([holder.fence()]).await.unwrap().succeeded);
        assert!(waiters.iter().all(|waiter| !waiter.is_finished()));
        let revision = holder.revision();
        drop(holder);
        holder = waiters.remove(0).await.unwrap();
        assert!(holder.revision() > revision);
    }
    holder.unlock().await.unwrap();
    while client.try_lock("l", &lease).await.unwrap().is_none() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn fencing(client: Client) {
    let (one, other) = (lease(&client).await, lease(&client).await);
    let old = client.lock("l", &one).await.unwrap();
    let (new, revoked) = tokio::join!(client.lock("l", &other), client.lease_revoke(one.id()));
    revoked.unwrap();
    let new = new.unwrap();
    for (lock, holds) in [(&old, false), (&new, true)] {
        let write = client
            .txn()
            .when([lock.fence()])
            .and_then([Put::new("k", "v")]);
        assert_eq!(write.await.unwrap().succeeded, holds);
    }

    // A waiter whose key was deleted must not take the lock.
    let delete_all = async {
        until_keys(&client, "l/", 2).await;
        client.delete("l/").prefix().await.unwrap();
    };
    let (waiter, lost, ()) = tokio::join!(client.lock("l", &other), new.lost(), delete_all);
    for error in [waiter.unwrap_err(), lost] {
        assert!(matches!(error.kind(), ErrorKind::LockLost), "{error}");
    }
}

async fn election(client: Client) {
    let lease = lease(&client).await;
    assert_eq!(client.leader("e").await.unwrap(), None);
    let mut observer = client.observe("e").await.unwrap();
    let first = client.campaign("e", "a", &lease).await.unwrap();
    let hand_over = async {
        until_keys(&client, "e/", 2).await;
        first.proclaim("a2").await.unwrap();
        assert_eq!(client.leader("e").await.unwrap().unwrap().value, "a2");
        first.resign().await.unwrap();
    };
    let (second, ()) = tokio::join!(client.campaign("e", "b", &lease), hand_over);
    let second = second.unwrap();
    client.delete(second.key().clone()).await.unwrap();
    let error = second.proclaim("late").await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::LockLost), "{error}");
    for value in ["a", "a2", "b"] {
        assert_eq!(observer.message().await.unwrap().value, value);
    }
}

/// The holder learns that its lease expired before the next contender gets the lock.
async fn expiry(client: Client) {
    let short = client.lease_grant(3).keep_alive().await.unwrap();
    let _held = client.lock("l", &short).await.unwrap();
    short.stop();
    let _next = client.lock("l", &lease(&client).await).await.unwrap();
    assert!(short.is_lost());
}

#[test]
fn coordination_works_on_holdfast() {
    check_all(&Cluster::start(&THREE_ZONES).endpoint(2));
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_watch_and_a_waiting_lock_survive_their_node() {
        let mut cluster = Cluster::start(&THREE_ZONES);
        let endpoint = cluster.endpoint(3);
        let runtime = Runtime::new().unwrap();
        let scenario = async {
            let builder = Client::builder().endpoints([&endpoint]).zone("zone-c");
            let client = builder.timeout(TIMEOUT / 4).connect().await.unwrap();
            let lease = lease(&client).await;
            let held = client.lock("l", &lease).await.unwrap();
            let watch = client.watch("k").start_revision(held.revision());
            let mut watch = watch.await.unwrap();
            let mut waiter = pin!(client.lock("l", &lease));
            let writes = async {
                until_keys(&client, "l/", 2).await;
                let mut written = Vec::new();
                for n in 0..40 {
                    if n == 20 {
                        tokio::task::block_in_place(|| cluster.stop_node(3));
                    }
                    let put = client.put("k", n.to_string()).await.unwrap();
                    written.push(put.header.unwrap().revision);
                }
                written
            };
            let written = tokio::select! {
                written = writes => written,
                early = &mut waiter => panic!("{early:?}"),
            };
            let mut seen = Vec::new();
            while seen.last() != written.last() {
                let events = watch.message().await.unwrap().unwrap().events;
                seen.extend(
                    events
                        .into_iter()
                        .map(|event| event.kv.unwrap().mod_revision),
                );
            }
            assert_eq!(seen, written);
            held.unlock().await.unwrap();
            waiter.await.unwrap().unlock().await.unwrap();
        };
        runtime.block_on(async { timeout(TIMEOUT, scenario).await.unwrap() });
    }
}
