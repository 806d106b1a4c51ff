//! `holdfastctl rolling-restart` brings a bad change. It must stop at the first node, and undo it there.

use std::{process::Stdio, time::Duration};

use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_tls::{Credentials, Dialer, authority::Holder};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    task::JoinSet,
};

use crate::{
    harness::{Cluster, Node, run},
    integrity::alter_key,
    rolling::holdfastctl,
    tls::{issue, secure_cluster},
};

/// The beginning of the line with which the tool starts to watch node 1.
const WATCHING: &str = "holdfastctl: canary node-1: watching";

/// Restarts node 1 with `change`. Calls `later` when the watch begins. Checks that the change goes no further and is
/// undone, and returns what the tool has printed.
async fn stopped_roll(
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
    assert!(
        !output.status.success() && text.contains("\tundone"),
        "{text}"
    );
    let events = holdfastctl(cluster, "events --kind roll").output().await;
    let events = String::from_utf8(events.unwrap().stdout).unwrap();
    assert!(events.contains("restarts, as node 1 of 3"), "{events}");
    text
}

/// Repeats an action of a client, until the set is dropped.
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
        });
    }

    #[test]
    #[ignore = "slow"]
    fn clients_that_reject_the_certificate_stop_the_restart() {
        run(async |rng| {
            let mut cluster = secure_cluster(rng).await;
            let own = cluster.node(1).client_tls.clone().unwrap();
            let [ca, cert, key] =
                [own.ca, own.cert, own.key].map(|it| it.unwrap().display().to_string());
            let flags = format!("--canary-time 4s --cacert {ca} --cert {cert} --key {key}");
            let of_other_ca = issue(&cluster.dir().join("other"), "app", Holder::Client);
            let dialer = Dialer::ToHost(Credentials::load(of_other_ca).unwrap());
            let mut clients = JoinSet::new();
            let reject = |node: &mut Node| {
                let (address, dialer) = (node.config.node.client_addr, dialer.clone());
                repeat(&mut clients, move || {
                    let dialer = dialer.clone();
                    async move {
                        dialer
                            .secure("127.0.0.1", TcpStream::connect(address).await?)
                            .await
                    }
                });
            };
            let text = stopped_roll(&mut cluster, &flags, Node::start, reject).await;
            assert!(text.contains("clients: bad: TLS handshake"), "{text}");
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
            // The regular comparison can be faster than the canary's.
            assert!(
                text.contains("data: bad") || text.contains("quarantines: bad"),
                "{text}"
            );
        });
    }
}
