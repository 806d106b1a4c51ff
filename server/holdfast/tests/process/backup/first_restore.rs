//! A new cluster starts from a backup, by the setting `restore.from`.

use std::fs;

use holdfast_client::ErrorKind;
use holdfast_proto::{
    etcdserverpb::{AuthRoleAddRequest, RangeRequest, auth_client::AuthClient},
    v1::WarningsRequest,
};
use holdfast_server::config::Config;
use holdfast_testing::wait::holds_in;
use tonic::Code;

use super::{
    store::Folder,
    tool::{ctl, keys, pairs, put, try_ctl, until_archived},
};
use crate::harness::{Cluster, Node, PATIENCE, run, until};

/// Reads a key as an unauthenticated etcd client does. Returns the status code of the response.
async fn plain_read(node: &Node) -> Code {
    let request = RangeRequest {
        key: "a".into(),
        serializable: true,
        ..Default::default()
    };
    let answer = node.kv().range(request).await;
    answer.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[test]
fn the_log_has_the_plan_of_each_of_many_similar_keyspaces() {
    run(async |rng| {
        let old = Cluster::start_of(rng, 1, |_| {}).await;
        for number in 1..=4 {
            try_ctl(&old, &format!("keyspace create shop-{number}"))
                .await
                .unwrap();
        }
        ctl(&old, "snapshot save all --all").await;
        let file = old.dir().join("all").display().to_string();
        let new = Cluster::start_of(rng, 1, |it| it.restore.from.clone_from(&file)).await;
        new.until_logged(1, 0, &["keyspace restored"]).await;
        let log = new.node(1).log();
        assert_eq!(log.matches("  reaches ").count(), 5, "{log}");
    });
}

#[test]
fn a_founder_that_waits_for_the_others_reports_no_failure() {
    run(async |rng| {
        let folder = Folder::new();
        let archive = folder.archive().display().to_string();
        let mut new = Cluster::down(rng, |it| it.restore.from.clone_from(&archive));
        new.node_mut(1).start();
        let warnings = until("the node says why it waits", PATIENCE, async || {
            let warnings = new.node(1).admin().warnings(WarningsRequest {}).await;
            let warnings = format!("{warnings:?}");
            holds_in(warnings.contains("directory, which"), warnings.clone())?;
            Ok(warnings)
        })
        .await;
        assert!(warnings.contains("which is delayed"), "{warnings}");
    });
}

#[test]
fn a_snapshot_starts_a_cluster_but_never_replaces_the_data_of_one() {
    run(async |rng| {
        let mut cluster = Cluster::start_of(rng, 1, |_| {}).await;
        let client = cluster.client(1).await;
        put(&client, "a", "1").await;
        ctl(&cluster, "snapshot save one").await;
        let seen = put(&client, "a", "2").await;
        let file = cluster.dir().join("one").display().to_string();
        cluster
            .node_mut(1)
            .configure(|it| it.restore.from.clone_from(&file));
        cluster.kill_all();
        cluster.start_all_and_wait().await;
        assert_eq!(pairs(&client).await, ["a=2"]);

        cluster.kill_all();
        fs::remove_dir_all(cluster.node(1).data_dir()).unwrap();
        cluster.start_all_and_wait().await;
        let client = cluster.client(1).await;
        assert_eq!(pairs(&client).await, ["a=1"]);
        let old_read = client.get("a").revision(seen).await.unwrap_err();
        assert!(
            matches!(old_read.kind(), ErrorKind::Compacted),
            "{old_read}"
        );
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn no_client_is_served_before_the_data_and_the_users_are_in() {
        run(async |rng| {
            let folder = Folder::new();
            let settings = |config: &mut Config| {
                folder.as_destination(config);
                config.auth.bcrypt_cost = 4;
            };
            let old = Cluster::start_of(rng, 1, settings).await;
            until_archived(&old, put(&old.client(1).await, "a", "1").await).await;
            for line in ["restore --as orders", "user add root:secret", "auth enable"] {
                try_ctl(&old, line).await.unwrap();
            }
            ctl(&old, "--user root:secret backup verify --all").await;
            drop(old);

            folder.begin_outage();
            let mut new = Cluster::down(rng, |config| {
                settings(config);
                config.restore.from.clone_from(&config.backup.to);
            });
            // Node 2 lacks the setting `restore.from`, and node 3 is lost before the users are restored.
            new.node_mut(2).configure(|it| it.restore.from.clear());
            new.start_all();
            for node in &new.nodes {
                until("a node says why it waits", PATIENCE, async || {
                    let warnings = format!("{:?}", node.admin().warnings(WarningsRequest {}).await);
                    holds_in(warnings.contains("which fails"), warnings)
                })
                .await;
            }
            let role = AuthRoleAddRequest {
                name: "early".into(),
            };
            let refusal = AuthClient::new(new.node(1).channel())
                .role_add(role)
                .await
                .unwrap_err();
            assert!(refusal.message().contains("restore.from"), "{refusal}");
            new.node_mut(3).kill9();
            folder.end_outage();
            for node in &new.nodes[..2] {
                until("a node asks for a user", PATIENCE, async || {
                    let code = plain_read(node).await;
                    assert_ne!(
                        code,
                        Code::Ok,
                        "node {} has served without its users",
                        node.id
                    );
                    holds_in(code == Code::InvalidArgument, code)
                })
                .await;
            }
            let root = new
                .connect(1, |it| it.user("root", "secret").timeout(PATIENCE))
                .await;
            assert_eq!(keys(&root, "orders", 0).await.len(), 1);
            put(&root, "a", "2").await;

            new.kill_all();
            new.start_all();
            assert_eq!(
                pairs(&root).await,
                ["a=2"],
                "the setting stays, and has no effect any more"
            );
        });
    }
}
