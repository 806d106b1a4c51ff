//! `holdfastctl rolling-restart` applies a bad change. It must stop at the first node, and undo the change there.

use std::{fs, process::Stdio, sync::Arc, time::Duration};

use holdfast_links::{LinkFault, LinkState};
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_testing::wait::holds_in;
use holdfast_tls::{Credentials, Dialer, authority::Holder};
use rand::Rng;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    sync::watch,
    task::JoinSet,
};

use crate::{
    distance::route_to,
    harness::{Cluster, Node, PATIENCE, run, until},
    integrity::alter_key,
    rolling::holdfastctl,
    tls::{issue, secure_cluster},
};

/// The beginning of the line that `holdfastctl` prints when it starts to monitor node 1 as the canary.
const WATCHING: &str = "holdfastctl: canary node-1: watching";

/// Like [`roll_until_stop`], and checks that the change is undone.
async fn stopped_roll(
    cluster: &mut Cluster,
    flags: &str,
    change: impl Fn(&mut Node),
    later: impl FnMut(&mut Node),
) -> String {
    let text = roll_until_stop(cluster, flags, change, later).await;
    assert!(text.contains("\tundone"), "{text}");
    text
}

/// Restarts node 1 with `change`. Calls `later` when `holdfastctl` begins to monitor that node. Checks that no other
/// node is changed, and returns the output of `holdfastctl`.
async fn roll_until_stop(
    cluster: &mut Cluster,
    flags: &str,
    change: impl Fn(&mut Node),
    mut later: impl FnMut(&mut Node),
) -> String {
    let mut tool = holdfastctl(cluster, &format!("rolling-restart --settle 200ms {flags}"))
        .args(["--command", r#"echo "change $NODE_ID"; read done"#])
        .args(["--undo-command", r#"echo "undo $NODE_ID"; read done"#])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = tool.stdin.take().unwrap();
    let mut lines = BufReader::new(tool.stderr.take().unwrap()).lines();
    let (node, mut text) = (cluster.node_mut(1), String::new());
    let former = node.config.clone();
    while let Some(line) = lines.next_line().await.unwrap() {
        text += &format!("{line}\n");
        if line.starts_with(WATCHING) {
            later(node);
        }
        let Some((command @ ("change" | "undo"), id)) = line.split_once(' ') else {
            continue;
        };
        assert_eq!(id, "1", "{text}");
        if node.is_up() {
            node.stop().await;
        }
        if command == "change" {
            change(node);
        } else {
            node.configure(|config| config.clone_from(&former));
            node.start();
        }
        stdin.write_all(b"\n").await.unwrap();
    }
    let output = tool.wait_with_output().await.unwrap();
    text += &String::from_utf8(output.stdout).unwrap();
    assert!(!output.status.success(), "{text}");
    text
}

/// Repeats a client's action until `tasks` is dropped.
fn repeat<F: Future + Send>(tasks: &mut JoinSet<()>, action: impl Fn() -> F + Send + 'static) {
    tasks.spawn(async move {
        loop {
            action().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_setting_that_refuses_writes_stops_at_the_first_node() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let put = PutRequest {
                key: "key".into(),
                value: vec![0; 20_000].into(),
                ..PutRequest::default()
            };
            let (mut kv, mut clients) = (cluster.node(1).kv(), JoinSet::new());
            kv.put(put.clone()).await.unwrap();
            repeat(&mut clients, move || {
                let (mut kv, put) = (kv.clone(), put.clone());
                async move { kv.put(put).await }
            });
            let change = |node: &mut Node| {
                node.configure(|config| config.limits.request_bytes_max = 16 << 10);
                node.start();
            };
            let text = stopped_roll(&mut cluster, "--canary-time 4s", change, |_| {}).await;
            assert!(text.contains("clients: bad: Put"), "{text}");
            // Retry, because a node that cannot catch up within a second lists only the events that it already has.
            until("the events of the roll", PATIENCE, async || {
                let events = holdfastctl(&cluster, "events --kind roll").output().await;
                let events = String::from_utf8(events.unwrap().stdout).unwrap();
                let wanted = ["restarts, as node 1 of 3", "its change was undone"];
                holds_in(wanted.iter().all(|it| events.contains(it)), (events, &text))
            })
            .await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_closed_client_address_stops_at_the_first_node() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let second = holdfast_testing::ports::free_address();
            let node = cluster.node_mut(1);
            node.stop().await;
            node.configure(|config| config.node.extra_client_addrs = vec![second]);
            cluster.start_and_wait(1).await;
            let _client = TcpStream::connect(second).await.unwrap();
            let change = |node: &mut Node| {
                node.configure(|config| config.node.extra_client_addrs.clear());
                node.start();
            };
            let text = stopped_roll(&mut cluster, "--canary-time 2s", change, |_| {}).await;
            assert!(text.contains(&format!("address {second}: bad")), "{text}");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn clients_that_reject_the_certificate_stop_the_restart() {
        run(async |rng| {
            let mut cluster = secure_cluster(rng).await;
            let own = cluster.node(1).client_tls.clone().unwrap();
            let renewed = issue(&cluster.dir().join("new-ca"), "node-1", Holder::Node(&[]));
            // The operator already trusts the new CA, but the application does not.
            let both_cas = cluster.dir().join("both-cas.pem");
            let pems = [&own.ca, &renewed.ca].map(|it| fs::read(it.as_ref().unwrap()).unwrap());
            fs::write(&both_cas, pems.concat()).unwrap();
            let [ca, cert, key] = [&Some(both_cas), &own.cert, &own.key]
                .map(|it| it.as_ref().unwrap().display().to_string());
            let flags = format!("--canary-time 4s --cacert {ca} --cert {cert} --key {key}");
            let dialer = Dialer::ToHost(Credentials::load(own).unwrap());
            let address = cluster.node(1).config.node.client_addr;
            let mut clients = JoinSet::new();
            repeat(&mut clients, move || {
                let dialer = dialer.clone();
                async move {
                    dialer
                        .secure("127.0.0.1", TcpStream::connect(address).await?)
                        .await
                }
            });
            let change = |node: &mut Node| {
                node.configure(|config| {
                    config.tls.cert_file = renewed.cert.clone().unwrap();
                    config.tls.key_file = renewed.key.clone().unwrap();
                });
                node.start();
            };
            let text = stopped_roll(&mut cluster, &flags, change, |_| {}).await;
            assert!(text.contains("clients: bad: TLS handshake"), "{text}");
        });
    }

    /// The change routes the node through a slow link. Its bandwidth is enough for a follower, but not for a leader.
    #[test]
    #[ignore = "slow"]
    fn a_node_that_cannot_lead_stops_the_restart() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            cluster.make_leader(2).await;
            // Pause the autopilot. Otherwise placement could make node 1 the leader before the rolling restart does.
            cluster
                .client(2)
                .await
                .pause_autopilot(Duration::from_secs(600))
                .await
                .unwrap();
            let thin = Arc::<LinkState>::default();
            thin.set(LinkFault {
                bytes_per_second: 50_000,
                ..LinkFault::default()
            });
            let routes = [
                route_to(cluster.node(2), &thin).await,
                route_to(cluster.node(3), &thin).await,
            ];
            let mut value = vec![0; 100_000];
            rng.fill_bytes(&mut value);
            let (client, mut clients) = (cluster.stock_client(2).await, JoinSet::new());
            let client = client.with_timeout(Duration::from_secs(1));
            // The writes wait for the change. Earlier ones would make node 2 the busy node, and so the canary.
            let (changed, is_changed) = watch::channel(false);
            repeat(&mut clients, move || {
                let (client, value) = (client.clone(), value.clone());
                let mut is_changed = is_changed.clone();
                async move {
                    is_changed.wait_for(|is| *is).await.unwrap();
                    client.put("key", value).await
                }
            });
            let change = |node: &mut Node| {
                changed.send_replace(true);
                node.configure(|config| config.node.peer_routes = routes.to_vec());
                node.start();
            };
            let text = stopped_roll(&mut cluster, "--canary-time 12s", change, |_| {}).await;
            assert!(text.contains("leading: bad"), "{text}");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn nodes_that_were_down_do_not_outvote_the_good_copy() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            cluster.client(1).await.put("key", "good").await.unwrap();
            cluster.stock_client(1).await.get("key").await.unwrap();
            for id in [1, 2] {
                cluster.node_mut(id).stop().await;
            }
            let damage = |node: &mut Node| {
                alter_key(node.data_dir(), "default", "key");
                node.start();
            };
            let text = roll_until_stop(&mut cluster, "--grace 2s", damage, |_| {}).await;
            assert!(text.contains("data: bad"), "{text}");
            assert!(text.contains("events may lack this step"), "{text}");
            // The quorum needs the damaged node, so `holdfastctl` does not run the undo command, and leaves that to an
            // operator.
            assert!(text.contains("the undo command was not run"), "{text}");
        });
    }

    #[test]
    #[ignore = "slow"]
    fn other_bad_changes_stop_at_the_first_node() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            cluster.client(1).await.put("key", "good").await.unwrap();
            let short = "--canary-time 4s";

            let text = stopped_roll(&mut cluster, "--wait-timeout 10s", |_| {}, |_| {}).await;
            assert!(text.contains("it does not answer"), "{text}");

            let crash = |node: &mut Node| {
                node.kill9();
                node.start();
            };
            let text = stopped_roll(&mut cluster, short, Node::start, crash).await;
            assert!(text.contains("process: bad"), "{text}");

            let strict = "--canary-time 2s --require-evidence";
            let text = stopped_roll(&mut cluster, strict, Node::start, |_| {}).await;
            assert!(text.contains("clients: unknown"), "{text}");

            let damage = |node: &mut Node| {
                alter_key(node.data_dir(), "default", "key");
                node.start();
            };
            let text = stopped_roll(&mut cluster, short, damage, |_| {}).await;
            // The cluster's periodic comparison of replicas may find the difference before the canary check does.
            assert!(
                text.contains("data: bad") || text.contains("quarantines: bad"),
                "{text}"
            );
        });
    }
}
