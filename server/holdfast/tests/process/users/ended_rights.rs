//! A right ends with its keyspace or its user, also on an open stream and on a node without a quorum.

use holdfast_proto::{
    etcdserverpb::SnapshotRequest,
    v1::{Right, WatchGroupsRequest},
};
use holdfast_testing::within_a_minute;

use super::*;

#[test]
fn a_new_keyspace_inherits_no_right_from_a_dropped_one_with_its_name() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let create = async |name| {
            root.create_keyspace(name, Default::default())
                .await
                .unwrap()
        };
        for name in ["orders", "stock"] {
            create(name).await;
            grant(&root.keyspace(name).unwrap(), "a/").await;
            root.role_grant_right("ann", Right::own(name))
                .await
                .unwrap();
        }
        root.user_set_default_keyspace("ann", Some("orders"))
            .await
            .unwrap();
        let ann = through(&cluster, 1, "ann").await;
        ann.put("a/1", "former").await.unwrap();

        root.drop_keyspace("orders", "orders", true).await.unwrap();
        create("orders").await;
        assert_denied(ann.get("a/1").await);
        assert_denied(ann.put("a/1", "v").await);
        assert_denied(ann.lease_grant(60).await);
        assert_denied(ann.snapshot().await);
        assert_eq!(root.get("a/1").await.unwrap().count, 0, "not in `default`");
        assert_eq!(
            root.role_rights("ann").await.unwrap(),
            [Right::own("stock")]
        );
        let stock = ann.keyspace("stock").unwrap();
        stock.put("a/1", "v").await.unwrap();

        // A keyspace that is dropped only to be restored keeps its rights.
        root.admin()
            .drop_keeping_rights("stock", "stock")
            .await
            .unwrap();
        create("stock").await;
        let again = through(&cluster, 1, "ann").await.keyspace("stock").unwrap();
        again.put("a/1", "v").await.unwrap();
    });
}

#[test]
fn a_stream_of_the_cluster_state_ends_with_its_user() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        let token = root.authenticate("ann", PASSWORD).await.unwrap();
        let request = with_metadata(WatchGroupsRequest::default(), &[(TOKEN, &token)]);
        let mut stream = succeeds(cluster.node(1).admin().watch_groups(request)).await;
        root.user_delete("ann").await.unwrap();
        let created = root.create_keyspace("later", Default::default());
        created.await.unwrap();
        let end = loop {
            match within_a_minute("the end of the stream", stream.message()).await {
                Ok(groups) => assert!(!format!("{:?}", groups.unwrap()).contains("later")),
                Err(status) => break status,
            }
        };
        assert_eq!(end.code(), Code::Unauthenticated, "{end}");
    });
}

mod slow {
    use holdfast_proto::Rpc;

    use super::*;

    /// The node cannot tell a lost quorum from a cut, behind which the user may have been deleted.
    #[test]
    #[ignore = "slow"]
    fn without_a_quorum_no_right_of_a_role_works_beyond_the_status() {
        run(async |rng| {
            let (mut cluster, root) = start(rng, 3, |it| it.auth.staleness_max_ms = 1_000).await;
            root.user_grant_role("ann", "root").await.unwrap();
            let ann = through(&cluster, 1, "ann").await;
            let token = ann.authenticate("ann", PASSWORD).await.unwrap();
            let (wire, beside) = (Wire::connect(cluster.node(1)).await, [(TOKEN, &*token)]);
            cluster.kill_others(1);
            let read = serializable_get("a/1");
            let ask = async || wire.ask(RANGE, &read, &beside).await;
            until_error("auth.staleness_max_ms", ask).await;

            let request = with_metadata(SnapshotRequest {}, &beside);
            let refusal = fails(cluster.node(1).maintenance().snapshot(request)).await;
            assert_error(Err::<(), _>(refusal), "cannot confirm its permissions");
            for rpc in [
                Rpc::BackupsAccounts,
                Rpc::MembershipListEvents,
                Rpc::MonitorClients,
                Rpc::MonitorListIncidents,
                Rpc::MonitorGetIncident,
                Rpc::MaintenanceHash,
            ] {
                let answer = wire.ask(rpc.path(), &(), &beside).await;
                assert_error(answer, "cannot confirm its permissions");
            }
            let status = wire.ask(Rpc::MaintenanceStatus.path(), &(), &beside);
            status.await.unwrap();
            let of_root = ann.authenticate("root", PASSWORD).await.unwrap();
            let beside = [(TOKEN, &*of_root)];
            let incidents = wire.ask(Rpc::MonitorListIncidents.path(), &(), &beside);
            incidents.await.unwrap();
        });
    }
}
