//! The permission check on a lease's keys covers exactly its current keys. No lease call waits for slow readers.

use super::*;

#[test]
fn one_foreign_key_among_many_former_ones_protects_a_lease() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let ann = through(&cluster, 1, "ann").await;
        let lease = ann.lease_grant(600).await.unwrap().id;
        for part in 0..3 {
            let puts = (0..100).map(|n| Put::new(format!("b/{part}/{n}"), "").lease(lease));
            root.txn().and_then(puts).await.unwrap();
        }
        root.put("c", "").lease(lease).await.unwrap();
        root.delete("b/").prefix().await.unwrap();
        assert_denied(ann.put("a/1", "v").lease(lease).await);
        assert_denied(ann.lease_keep_alive_once(lease).await);
        root.put("c", "").await.unwrap();
        ann.put("a/1", "v").lease(lease).await.unwrap();
        ann.lease_keep_alive_once(lease).await.unwrap();
    });
}

#[test]
fn a_revocation_never_deletes_a_forbidden_key_that_is_attached_at_the_same_moment() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let ann = through(&cluster, 1, "ann").await;
        for round in 0..100 {
            let (lease, key) = (
                root.lease_grant(600).await.unwrap().id,
                format!("b/{round}"),
            );
            let put = Put::new(key.clone(), "").lease(lease);
            let attach = async { root.txn().and_then([put]).await };
            let revoke = async { ann.lease_revoke(lease).await };
            let (attached, revoked) = tokio::join!(attach, revoke);
            if attached.is_ok() {
                assert_denied(revoked);
                assert_eq!(root.get(key).await.unwrap().count, 1);
            } else {
                revoked.unwrap();
            }
        }
    });
}

#[test]
fn two_users_never_share_a_lease_by_attaching_their_keys_at_the_same_moment() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        root.user_add("bob", Password::Text(PASSWORD))
            .await
            .unwrap();
        root.role_add("bob").await.unwrap();
        root.user_grant_role("bob", "bob").await.unwrap();
        let permission = Permission {
            perm_type: PermissionType::Write.into(),
            key: "b/".into(),
            range_end: "b0".into(),
        };
        root.role_grant_permission("bob", permission).await.unwrap();
        let (ann, bob) = (
            through(&cluster, 1, "ann").await,
            through(&cluster, 1, "bob").await,
        );
        for _ in 0..50 {
            let lease = root.lease_grant(600).await.unwrap().id;
            let of_ann = async { ann.put("a/1", "").lease(lease).await };
            let of_bob = async { bob.txn().and_then([Put::new("b/1", "").lease(lease)]).await };
            match tokio::join!(of_ann, of_bob) {
                (Ok(_), of_bob) => assert_denied(of_bob),
                (of_ann, of_bob) => {
                    assert_denied(of_ann);
                    of_bob.unwrap();
                }
            }
        }
    });
}

mod slow {
    use holdfast_proto::v3lockpb::LockRequest;

    use super::*;
    use crate::protocol::requests::range_request;

    /// Together, the HTTP/2 flow-control windows of the stalled reads would exceed that of a connection between two
    /// nodes.
    #[test]
    #[ignore = "slow"]
    fn stalled_readers_on_a_node_without_a_replica_block_no_lease_lock_or_small_read() {
        const READERS: usize = 70;
        run(async |rng| {
            let (cluster, root) = start(rng, 4, |_| {}).await;
            let ([_, node], orders) =
                (create_orders(&root).await, root.keyspace("orders").unwrap());
            grant(&orders, "a/").await;
            for n in 0..16 {
                let put = orders.put(format!("b/{n}"), vec![0; 1 << 20]);
                put.await.unwrap();
            }
            let ann = ann_in_orders(&cluster, node).await;
            let lease = ann.lease_grant(600).await.unwrap().id;
            let token = root.authenticate("root", PASSWORD).await.unwrap();
            let (mut stalled, node) = (Vec::new(), cluster.node(node));
            for _ in 0..READERS {
                let beside = [(TOKEN, &*token), (KEYSPACE, "orders")];
                let all = with_metadata(range_request("b/", "b0"), &beside);
                stalled.push(succeeds(node.kv().range_stream(all)).await);
            }
            until("the windows are full", 6 * PATIENCE, async || {
                let before = node.memory_kib("VmRSS");
                tokio::time::sleep(Duration::from_secs(2)).await;
                let after = node.memory_kib("VmRSS");
                ensure(after < before + 1024, &after)
            })
            .await;

            let token = root.authenticate("ann", PASSWORD).await.unwrap();
            let beside = [(TOKEN, &*token), (KEYSPACE, "orders")];
            let (wire, name) = (Wire::connect(node).await, "a/lock".into());
            ann.lease_keep_alive_once(lease).await.unwrap();
            let lock = LockRequest { name, lease };
            wire.ask("/v3lockpb.Lock/Lock", &lock, &beside)
                .await
                .unwrap();
            assert_eq!(ann.get("a/").prefix().await.unwrap().count, 1);
        });
    }
}
