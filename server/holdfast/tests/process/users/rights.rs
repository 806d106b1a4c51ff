//! Each operator task needs only its own right, and no right allows more. `operations/rights.rs` tests rolling restarts
//! and drills.

use std::fs;

use holdfast_client::{AlarmAction, AlarmType, Right};
use holdfast_proto::etcdserverpb::{SnapshotRequest, maintenance_client::MaintenanceClient};
use holdfast_server::config::SnapshotFormat;
use rand::Rng;
use tonic::transport::Channel;

use super::*;
use crate::{harness::Workdir, rolling::holdfastctl};

/// Adds a user and a role for each right, both named after that right. The right `own` is for the keyspace `orders`.
pub async fn add_holders(root: &Client) {
    for right in [
        Right::MONITOR,
        Right::BACKUP,
        Right::OPERATE,
        Right::own("orders"),
    ] {
        let name = right.kind().name();
        root.role_add(name).await.unwrap();
        root.role_grant_right(name, right).await.unwrap();
        root.user_add(name, Password::Text(PASSWORD)).await.unwrap();
        root.user_grant_role(name, name).await.unwrap();
    }
}

/// Runs `holdfastctl` in the cluster's directory, and checks its exit code. Returns all that it has printed.
async fn exits(cluster: &Cluster, line: &str, variables: &[(&str, &str)], code: i32) -> String {
    let mut command = holdfastctl(cluster, line);
    command
        .current_dir(cluster.dir())
        .envs(variables.iter().copied());
    let output = command.output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

/// Runs a `holdfastctl` command that must succeed, and must not print "permission denied".
async fn ctl(cluster: &Cluster, user: &str, line: &str) -> String {
    let text = exits(cluster, &format!("--user {user}:{PASSWORD} {line}"), &[], 0).await;
    assert!(!text.contains("permission denied"), "{line}: {text}");
    text
}

async fn refused(cluster: &Cluster, user: &str, line: &str, code: i32, why: &str) {
    let text = exits(
        cluster,
        &format!("--user {user}:{PASSWORD} {line}"),
        &[],
        code,
    )
    .await;
    assert!(text.contains(why), "{line}: {text}");
}

async fn denied(cluster: &Cluster, user: &str, line: &str) {
    refused(cluster, user, line, 1, "permission denied").await;
}

async fn has_users(root: &Client, snapshot: &[u8]) -> bool {
    let hash = root.accounts().await.unwrap().users.remove(0).password_hash;
    snapshot.windows(hash.len()).any(|bytes| bytes == &hash[..])
}

/// Asks for a snapshot of `orders` as etcd's clients do.
async fn stock_snapshot(channel: Channel, token: &str) -> Result<Vec<u8>, tonic::Status> {
    let request = with_metadata(SnapshotRequest {}, &[(TOKEN, token), (KEYSPACE, "orders")]);
    let mut client = MaintenanceClient::new(channel);
    let mut pieces = client.snapshot(request).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.message().await.unwrap() {
        bytes.extend(piece.blob);
    }
    Ok(bytes)
}

fn as_etcd(config: &mut Config) {
    config.etcd.snapshot_format = SnapshotFormat::Etcd;
}

#[test]
fn a_password_file_signs_in_as_any_editor_writes_it() {
    run(async |rng| {
        let (cluster, _) = start(rng, 1, |_| {}).await;
        let file = cluster.dir().join("pw");
        let line = "--user ann --password-file pw members";
        let missing = exits(&cluster, line, &[], 2).await;
        assert!(missing.contains("--password-file pw: "), "{missing}");
        let contents: [(&[u8], i32, &str); 8] = [
            (b"\r\n", 2, "it is empty"),
            (b"secret\nsecret\n", 2, "more than one line"),
            (b"s\xe9cret", 2, "not UTF-8"),
            (&[b's'; 5000], 2, "too large"),
            (b"secret \n", 1, "invalid user ID or password"),
            (b"secret", 0, "node-1"),
            (b"secret\n", 0, "node-1"),
            (b"\xef\xbb\xbfsecret\r\n", 0, "node-1"),
        ];
        for (content, code, wanted) in contents {
            fs::write(&file, content).unwrap();
            let text = exits(&cluster, line, &[], code).await;
            assert!(text.contains(wanted) && !text.contains(PASSWORD), "{text}");
        }
        let wrong = ("HOLDFAST_PASSWORD", "wrong");
        let [found, lost] = ["pw", "lost"].map(|name| ("HOLDFAST_PASSWORD_FILE", name));
        exits(&cluster, line, &[wrong], 0).await;
        exits(&cluster, "--user ann members", &[found], 0).await;
        exits(&cluster, "--user ann:secret members", &[lost], 0).await;
        exits(&cluster, "--user ann members", &[found, wrong], 2).await;
        exits(&cluster, "--password-file pw members", &[], 2).await;
        let anonymous = exits(&cluster, "get k", &[lost], 1).await;
        assert!(anonymous.contains("user name is empty"), "{anonymous}");
    });
}

#[test]
fn a_revocation_ends_the_snapshots_and_watches_of_a_right() {
    run(async |rng| {
        let (cluster, root) = start(rng, 1, |_| {}).await;
        add_holders(&root).await;
        // Write more data than fits in the buffers between the node and a client that does not read.
        for key in 0..8 {
            let mut value = vec![0; 1 << 20];
            rng.fill_bytes(&mut value);
            root.put(key.to_string(), value).await.unwrap();
        }
        let saver = through(&cluster, 1, "backup").await;
        let mut watch = saver.watch("k").await.unwrap();
        let endpoint = Channel::from_shared(cluster.node(1).client_url()).unwrap();
        let narrow = endpoint
            .initial_stream_window_size(1u32 << 16)
            .connect_lazy();
        let token = root.authenticate("backup", PASSWORD).await.unwrap();
        let request = with_metadata(SnapshotRequest {}, &[(TOKEN, &token)]);
        let mut client = MaintenanceClient::new(narrow);
        let mut pieces = succeeds(client.snapshot(request)).await;
        pieces.message().await.unwrap().unwrap();

        root.role_revoke_right("backup", Right::BACKUP)
            .await
            .unwrap();
        let mut next = pieces.message().await;
        while let Ok(Some(_)) = next {
            next = pieces.message().await;
        }
        assert_error(next, "permission denied");
        assert_denied(watch.message().await);
    });
}

mod needs_etcd {
    use super::*;

    #[test]
    #[ignore = "needs etcdctl and etcdutl in PATH"]
    fn etcd_gets_the_users_of_a_snapshot_unless_its_owner_leaves_them_out() {
        run(async |rng| {
            let (cluster, root) = start(rng, 1, as_etcd).await;
            add_holders(&root).await;
            root.role_grant_right("own", Right::own("default"))
                .await
                .unwrap();
            root.put("k", "v").await.unwrap();
            let url = cluster.node(1).client_url();
            let holdfastctl = holdfast_testing::program("holdfastctl");
            for (user, saver, flags) in [
                ("backup", "etcdctl", ""),
                (
                    "own",
                    holdfastctl.to_str().unwrap(),
                    " --format etcd --no-users",
                ),
            ] {
                let save = format!(
                    "--endpoints {url} --user {user}:{PASSWORD} snapshot save {user}{flags}"
                );
                let restore = format!("snapshot restore {user} --data-dir {user}.etcd");
                for (program, line) in [(saver, save), ("etcdutl", restore)] {
                    let mut command = tokio::process::Command::new(program);
                    command.args(line.split(' ')).current_dir(cluster.dir());
                    let output = command.output().await.unwrap();
                    assert!(output.status.success(), "{output:?}");
                }
                let snapshot = fs::read(cluster.dir().join(user)).unwrap();
                assert_eq!(has_users(&root, &snapshot).await, user == "backup");
            }
        });
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn only_root_grants_and_revokes_a_right_and_a_roles_name_gives_none() {
        run(async |rng| {
            let (cluster, root) = start(rng, 1, |_| {}).await;
            root.role_add("monitor").await.unwrap();
            root.user_grant_role("ann", "monitor").await.unwrap();
            denied(&cluster, "ann", "events").await;
            denied(&cluster, "ann", "role grant-right ann monitor").await;

            let said = ctl(&cluster, "root", "role grant-right ann own later").await;
            assert!(said.contains("does not exist"), "{said}");
            for _ in 0..2 {
                ctl(&cluster, "root", "role grant-right ann monitor").await;
            }
            ctl(&cluster, "ann", "events").await;
            let shown = ctl(&cluster, "ann", "role get ann").await;
            assert!(
                shown.ends_with("Rights:\n\tmonitor\n\town later\n"),
                "{shown}"
            );
            let shown = ctl(&cluster, "ann", "role get ann -o json").await;
            let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
            assert_eq!(
                shown["rights"][1],
                json!({"right": "own", "keyspace": "later"})
            );
            assert_denied(through(&cluster, 1, "ann").await.role_rights("other").await);

            for (line, code, why) in [
                ("role grant-right ann own", 2, "name the keyspace"),
                ("role grant-right ann backup later", 2, "all keyspaces"),
                ("role grant-right ann own system", 1, "reserved"),
                ("role grant-right other backup", 1, "role name not found"),
                ("role revoke-right ann own other", 1, "does not have"),
            ] {
                refused(&cluster, "root", line, code, why).await;
            }
            let mut limited = Right::BACKUP;
            limited.keyspace = "later".to_owned();
            for invalid in [limited, Right::default()] {
                assert_error(root.role_grant_right("ann", invalid).await, "a right is");
            }
            ctl(&cluster, "root", "role revoke-right ann monitor").await;
            denied(&cluster, "ann", "events").await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn backup_saves_and_verifies_all_keyspaces_with_the_rights_and_writes_nothing() {
        run(async |rng| {
            let archive = Workdir::new();
            let to = archive.path().to_str().unwrap();
            let (cluster, root) = start(rng, 1, |it| it.backup.to = to.to_owned()).await;
            add_holders(&root).await;
            root.create_keyspace("orders", Default::default())
                .await
                .unwrap();
            let orders = root.keyspace("orders").unwrap();
            let lease = orders.lease_grant(600).await.unwrap().id;
            orders.put("k", "v").lease(lease).await.unwrap();
            for line in [
                "--keyspace orders snapshot save one",
                "--keyspace orders snapshot save etcd --format etcd",
                "snapshot save all --all",
                "--keyspace orders backup verify",
                "backup verify --all",
                "restore --list",
            ] {
                ctl(&cluster, "backup", line).await;
            }
            assert!(has_users(&root, &fs::read(cluster.dir().join("etcd")).unwrap()).await);
            denied(&cluster, "backup", "snapshot restore all --replace").await;
            denied(&cluster, "backup", "put k w").await;
            for line in [
                "--keyspace system get auth/policy",
                "--keyspace system snapshot save s",
            ] {
                refused(&cluster, "backup", line, 1, "system").await;
            }
            let saver = through(&cluster, 1, "backup").await;
            let put = Op::from(Put::new("k", "w"));
            assert_denied(saver.txn().and_then([put]).await);
            // A drill's probes need to revoke leases, but the right `operate` must not allow a revocation that deletes
            // a key.
            let operator = through(&cluster, 1, "operate").await;
            assert_denied(
                operator
                    .keyspace("orders")
                    .unwrap()
                    .lease_revoke(lease)
                    .await,
            );

            let new = Cluster::start_of(rng, 1, |_| {}).await;
            fs::copy(cluster.dir().join("all"), new.dir().join("all")).unwrap();
            exits(&new, "snapshot restore all", &[], 0).await;
            let restored = through(&new, 1, "backup").await.accounts().await.unwrap();
            assert_eq!(restored.roles, root.accounts().await.unwrap().roles);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn an_owner_compacts_and_saves_without_the_users_also_through_a_node_without_a_replica() {
        run(async |rng| {
            let (cluster, root) = start(rng, 4, as_etcd).await;
            add_holders(&root).await;
            let (nodes, orders) = (create_orders(&root).await, root.keyspace("orders").unwrap());
            let write = async || orders.put("k", "v").await.unwrap().header.unwrap().revision;
            let of_owner = root.authenticate("own", PASSWORD).await.unwrap();
            let of_saver = root.authenticate("backup", PASSWORD).await.unwrap();
            for id in nodes {
                let (node, owner) = (cluster.node(id), through(&cluster, id, "own").await);
                let own = owner.keyspace("orders").unwrap();
                own.compact(write().await).await.unwrap();
                assert_denied(own.get("k").await);
                assert_denied(owner.compact(1).await);
                assert_denied(owner.snapshot().await);
                let refusal = stock_snapshot(node.channel(), &of_owner).await;
                assert_error(refusal, "needs the right backup");
                let mut pieces = own.snapshot().await.unwrap();
                let header = pieces.message().await.unwrap().unwrap();
                assert!(header.starts_with(b"HFBACKUP") && !has_users(&root, &header).await);
                let saved = stock_snapshot(node.channel(), &of_saver).await.unwrap();
                assert!(has_users(&root, &saved).await);

                let mut http = Http::connect(node).await;
                for (extra, status) in [
                    ("Host: orders.localhost\r\n", 200),
                    (
                        "Host: orders.localhost\r\nHoldfast-Keyspace: default\r\n",
                        403,
                    ),
                    ("Holdfast-Keyspace: system\r\n", 403),
                ] {
                    http.extra = format!("Authorization: {of_owner}\r\n{extra}").leak();
                    let request = json!({"revision": write().await}).to_string();
                    let answer = http.post("/v3/kv/compaction", &request).await;
                    assert_eq!(answer.0, status, "{extra}: {answer:?}");
                }
            }
            assert_error(orders.get("k").revision(2).await, "compacted");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn own_outlasts_a_restore_and_does_not_cover_a_kept_copy() {
        run(async |rng| {
            let (cluster, root) = start(rng, 1, |_| {}).await;
            add_holders(&root).await;
            for line in [
                "user set-default-keyspace own orders",
                "keyspace create orders",
                "--keyspace orders put k v",
            ] {
                ctl(&cluster, "root", line).await;
            }
            let written = root.keyspace("orders").unwrap().get("k").await.unwrap();
            let compact = format!("compact {}", written.kvs[0].mod_revision);
            ctl(&cluster, "own", &compact).await;
            let said = ctl(&cluster, "own", "snapshot save one").await;
            assert!(said.contains("has no users"), "{said}");
            assert!(!has_users(&root, &fs::read(cluster.dir().join("one")).unwrap()).await);
            let line = "snapshot save etcd --format etcd";
            refused(&cluster, "own", line, 1, "--no-users").await;
            ctl(&cluster, "own", &format!("{line} --no-users")).await;
            assert!(!has_users(&root, &fs::read(cluster.dir().join("etcd")).unwrap()).await);
            refused(
                &cluster,
                "root",
                "snapshot restore one --users-only",
                2,
                "no users",
            )
            .await;
            denied(&cluster, "own", "snapshot save all --all").await;
            denied(&cluster, "own", "keyspace alter orders --bytes-max 9GiB").await;

            ctl(&cluster, "root", "snapshot restore one --replace").await;
            ctl(&cluster, "own", "snapshot save again").await;
            let all = root.keyspaces().await.unwrap();
            let kept = all.iter().find(|it| it.is_kept()).unwrap();
            let line = format!("--keyspace {} snapshot save kept", kept.name);
            denied(&cluster, "own", &line).await;
            ctl(&cluster, "backup", &line).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn monitor_reads_reports_and_operate_drains_but_changes_no_membership() {
        run(async |rng| {
            let (cluster, root) = start(rng, 4, |_| {}).await;
            add_holders(&root).await;
            let [voter, _] = create_orders(&root).await;
            for node in cluster.up() {
                let monitor = through(&cluster, node, "monitor").await;
                assert_denied(monitor.get("a/1").await);
            }
            for line in [
                "status",
                "endpoint status",
                "events",
                "incident list",
                "node list",
            ] {
                ctl(&cluster, "monitor", line).await;
            }
            let token = root.authenticate("monitor", PASSWORD).await.unwrap();
            let mut http = Http::connect(cluster.node(1)).await;
            http.extra = format!("Authorization: {token}\r\n").leak();
            let caller = http.ok("/v3/holdfast/caller", json!({})).await;
            let denied_routes = caller["denied_routes"].as_array().unwrap();
            assert!(denied_routes.contains(&json!("holdfast/note")), "{caller}");
            for report in ["history", "incidents", "events", "clients"] {
                let route = format!("holdfast/report/{report}");
                http.ok(&format!("/v3/{route}"), json!({})).await;
                assert!(!denied_routes.contains(&json!(route)), "{caller}");
            }

            ctl(&cluster, "operate", "status --hash").await;
            for line in [
                format!("--keyspace orders move-leader {voter}"),
                "switch off fast-path".to_owned(),
                format!("node drain {voter} --no-wait --force"),
                format!("node drain {voter} --no-wait --cancel"),
            ] {
                denied(&cluster, "monitor", &line).await;
                ctl(&cluster, "operate", &line).await;
            }
            let operator = through(&cluster, 1, "operate").await;
            assert_denied(operator.get("a/1").await);
            assert_denied(
                operator
                    .alarm(AlarmAction::Activate, AlarmType::Nospace, 1)
                    .await,
            );
            let url = format!("http://{}", holdfast_testing::ports::free_address());
            let learner = root
                .member_add(vec![url], true)
                .await
                .unwrap()
                .member
                .unwrap();
            // Pause the autopilot, so that the removal cannot finish.
            operator.pause_autopilot(PATIENCE).await.unwrap();
            root.remove_node(voter, true).await.unwrap();
            for id in [voter, learner.id] {
                assert_error(operator.cancel_drain(id).await, "only root");
                assert_error(operator.drain_node(id, true).await, "only root");
            }
        });
    }
}
