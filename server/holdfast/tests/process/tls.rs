//! Clusters with TLS: new certificates and the move to TLS under load, joining and healing, and warnings.

mod expiry;
mod founding;
mod joining;
pub mod ports;
mod protocols;
mod recipes;
mod reloading;
mod revoking;

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use holdfast_proto::v1::{PeerState, PeersRequest, WarningsRequest};
use holdfast_server::config::TlsConfig;
use holdfast_tls::{
    Files,
    authority::{self, Authority, Holder},
};
use rand::rngs::StdRng;

use crate::{
    crashes::steps::{ensure, until_error},
    harness::{Cluster, Node, PATIENCE, run, until},
};

const DAY: Duration = Duration::from_secs(24 * 3600);

pub fn issue(dir: &Path, name: &str, holder: Holder<'_>) -> Files {
    let until = SystemTime::now() + 100 * DAY;
    let issued = Authority::open(dir).unwrap().issue(name, holder, until);
    issued.unwrap()
}

pub fn certs(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("certs")
}

/// Configures both ports of a node with these TLS files.
fn secure(node: &mut Node, files: Files) {
    let [cert, key, ca] = [files.cert, files.key, files.ca].map(Option::unwrap);
    node.config.tls = TlsConfig {
        cert_file: cert.clone(),
        key_file: key.clone(),
        trusted_ca_file: ca.clone(),
        peer_cert_file: cert,
        peer_key_file: key,
        peer_trusted_ca_file: ca,
        ..TlsConfig::default()
    };
}

/// Gives every node its certificate, and returns a client certificate for the test.
fn secure_all(cluster: &mut Cluster) -> Files {
    let dir = certs(cluster);
    for node in &mut cluster.nodes {
        let name = format!("node-{}", node.id);
        secure(node, issue(&dir, &name, Holder::Node(&[])));
    }
    issue(&dir, "app", Holder::Client)
}

pub async fn secure_cluster(rng: &mut StdRng) -> Cluster {
    let mut cluster = Cluster::down(rng, |_| {});
    start_secured(&mut cluster).await;
    cluster
}

/// Starts all nodes with TLS, and waits for the leaders.
pub async fn start_secured(cluster: &mut Cluster) {
    let client = secure_all(cluster);
    for node in &mut cluster.nodes {
        node.connect_with(client.clone());
        node.start();
    }
    cluster.until_leaders().await;
}

/// Waits until the failure detector of every node has a connection to every other one.
async fn until_detectors_meet(cluster: &Cluster) {
    for node in &cluster.nodes {
        until("the detectors meet", PATIENCE, async || {
            let seen = node.admin().peers(PeersRequest {}).await;
            let seen = seen.map_err(|status| status.to_string())?.into_inner();
            let is_alive = seen.peers.iter().all(|it| it.state() == PeerState::Alive);
            ensure(is_alive, &seen)
        })
        .await;
    }
}

async fn restart(cluster: &mut Cluster, id: u64) {
    cluster.node_mut(id).stop().await;
    cluster.start_and_wait(id).await;
    until_detectors_meet(cluster).await;
}

/// Waits until the node has exactly one warning for each text in `wanted`, in this order.
pub async fn until_warnings(node: &Node, wanted: &[&str]) {
    until("the warnings", PATIENCE, async || {
        let reply = node.admin().warnings(WarningsRequest {}).await;
        let reply = reply.map_err(|it| it.to_string())?.into_inner().warnings;
        let mut pairs = reply.iter().zip(wanted);
        let is_right = reply.len() == wanted.len() && pairs.all(|(it, text)| it.contains(text));
        ensure(is_right, &reply)
    })
    .await;
}

#[test]
fn only_a_node_with_its_own_certificate_joins() {
    run(async |rng| {
        let mut cluster = secure_cluster(rng).await;
        let (dir, new) = (certs(&cluster), cluster.add_node(rng, "zone-c"));
        let node = cluster.node_mut(new);
        node.config.node.name = "db-4".to_owned();
        let own = issue(&dir, "db-4", Holder::Node(&[]));

        secure(node, authority::files(&dir, "node-1"));
        node.start();
        assert!(!node.exit(PATIENCE).await.success());
        assert!(node.log().contains(r#""node-1" is not that of db-4"#));

        // The client port accepts this node's certificate. That alone must not let the node join.
        secure(node, own.clone());
        let tls = &mut node.config.tls;
        for path in [
            &mut tls.peer_cert_file,
            &mut tls.peer_key_file,
            &mut tls.peer_trusted_ca_file,
        ] {
            path.clear();
        }
        node.start();
        assert!(!node.exit(PATIENCE).await.success());
        assert!(node.log().contains("needs --peer-cert-file"));

        secure(node, own);
        node.connect_with(authority::files(&dir, "app"));
        node.start();
        node.until_event("member", "joined as member 4").await;
        until_detectors_meet(&cluster).await;
    });
}

mod needs_etcd {
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "needs etcdctl in PATH"]
    fn etcdctl_works_with_a_certificate_and_not_without() {
        run(async |rng| {
            let cluster = secure_cluster(rng).await;
            let etcdctl = |words: &str| {
                let url = cluster.node(1).client_url().replace("http:", "https:");
                let mut command = Command::new("etcdctl");
                command.current_dir(certs(&cluster));
                command.args(["--endpoints", &url, "--cacert=ca.pem"]);
                command.args(words.split(' ')).output().unwrap()
            };
            let put = etcdctl("--cert=app.pem --key=app-key.pem put a b");
            assert_eq!(put.stdout, b"OK\n", "{put:?}");
            let health = etcdctl("--cert=app.pem --key=app-key.pem endpoint health --cluster");
            assert!(health.status.success(), "{health:?}");
            assert!(!etcdctl("--command-timeout=1s get a").status.success());
            cluster
                .until_logged(1, 0, &["it sent no certificate"])
                .await;
        });
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_ca_and_all_certificates_change_under_load_and_no_request_fails() {
        run(async |rng| {
            let mut cluster = secure_cluster(rng).await;
            // These clients never retry, so a dropped connection would appear as a failed write.
            let steady = cluster.load_that_gives_up(6).await;
            let (old, new) = (certs(&cluster), cluster.dir().join("new"));
            issue(&new, "app", Holder::Client);
            let ca = |dir: &Path| fs::read_to_string(dir.join("ca.pem")).unwrap();
            let both = ca(&old) + &ca(&new);
            let trust = |text: &str| fs::write(old.join("ca.pem"), text).unwrap();
            let renew = || {
                for name in ["node-1", "node-2", "node-3", "app"] {
                    if name != "app" {
                        issue(&new, name, Holder::Node(&[]));
                    }
                    for file in [format!("{name}.pem"), format!("{name}-key.pem")] {
                        fs::rename(new.join(&file), old.join(&file)).unwrap();
                    }
                }
            };
            let steps: [&dyn Fn(); 3] = [&|| trust(&both), &renew, &|| trust(&ca(&new))];
            for step in steps {
                let logged: Vec<_> = cluster.nodes.iter().map(|it| it.log().len()).collect();
                step();
                for (id, from) in (1..).zip(logged) {
                    let lines = ["new TLS files are in use"];
                    cluster.until_logged(id, from, &lines).await;
                }
                steady.until_more(50).await;
            }
            let mut history = steady.stop().await;

            // The nodes close the connections that they have made with the old CA, and connect again.
            let load = cluster.load(6).await;
            let closed = ["connections of a CA that is no longer trusted are closed"];
            cluster.until_logged(1, 0, &closed).await;
            load.until_more(50).await;
            let leader = cluster.leader().await;
            cluster.node_mut(leader).kill9();
            load.until_more(50).await;
            cluster.start_and_wait(leader).await;
            until_detectors_meet(&cluster).await;
            history.extend(load.stop().await);
            history.assert_no_failures();
            cluster.verify(&history).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_plain_cluster_moves_to_tls_under_load_and_no_request_fails() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let plain = cluster.load(3).await;
            let client = secure_all(&mut cluster);
            for id in 1..=3 {
                cluster.node_mut(id).config.tls.allow_plain = true;
                restart(&mut cluster, id).await;
                plain.until_more(20).await;
            }
            until_warnings(cluster.node(1), &["client port also", "peer port also"]).await;
            for node in &mut cluster.nodes {
                node.connect_with(client.clone());
            }
            let secure = cluster.load(3).await;
            let mut history = plain.stop().await;
            for id in 1..=3 {
                cluster.node_mut(id).config.tls.allow_plain = false;
                restart(&mut cluster, id).await;
                secure.until_more(20).await;
            }
            until_warnings(cluster.node(1), &[]).await;

            // The configuration still has the URLs of the plain cluster.
            cluster.node_mut(2).kill9();
            cluster.node(2).wipe();
            cluster.node_mut(2).start();
            let listed = cluster.until_voters(1, &[1, 3, 4]).await;
            for member in listed.members.iter().flat_map(|status| &status.member) {
                assert!(member.peer_url.starts_with("https://"), "{member:?}");
                assert!(member.client_url.starts_with("https://"), "{member:?}");
            }
            history.extend(secure.stop().await);
            history.assert_no_failures();
            cluster.verify(&history).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn an_expiring_broken_or_foreign_certificate_raises_a_warning() {
        run(async |rng| {
            let cluster = secure_cluster(rng).await;
            let (dir, node) = (certs(&cluster), cluster.node(1));
            until_warnings(node, &[]).await;
            let soon = SystemTime::now() + 13 * DAY;
            let ca = Authority::open(&dir).unwrap();
            ca.issue("node-1", Holder::Node(&[]), soon).unwrap();
            until_warnings(node, &["node-1.pem expires at"]).await;
            cluster.until_logged(1, 0, &["node-1.pem expires at"]).await;
            let app = authority::files(&dir, "app");
            let request = b"GET /metrics HTTP/1.0\r\n\r\n";
            let metrics = ports::exchange(&node.client_url(), Some(app), request).await;
            let seconds = soon
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap()
                .as_secs();
            assert!(
                metrics.contains(&format!("node-1.pem\"}} {seconds}\n")),
                "{metrics}"
            );
            assert!(metrics.contains("\nholdfast_warnings 1\n"));

            fs::copy(dir.join("node-2.pem"), dir.join("node-1.pem")).unwrap();
            until_warnings(node, &["expires at", "the key does not belong"]).await;
            let client = cluster.client(1).await;
            client.status(&node.client_url()).await.unwrap();
            fs::copy(dir.join("node-2-key.pem"), dir.join("node-1-key.pem")).unwrap();
            until_warnings(node, &["other nodes refuse this node"]).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn the_common_name_of_a_certificate_is_a_user() {
        run(async |rng| {
            let mut cluster = Cluster::down(rng, |_| {});
            secure_all(&mut cluster);
            let dir = certs(&cluster);
            for node in &mut cluster.nodes {
                node.config.tls.client_cert_auth = true;
                node.config.tls.peer_cert_allowed_hostname = vec![authority::PEER_HOST.to_owned()];
                node.config.auth.bcrypt_cost = 4;
                node.connect_with(issue(&dir, "root", Holder::Client));
                node.start();
            }
            cluster.until_leaders().await;
            let root = cluster.client(1).await;
            let connect = async |name| {
                cluster
                    .connect(1, |it| it.tls(issue(&dir, name, Holder::Client)))
                    .await
            };
            let (ann, outsider) = (connect("ann").await, connect("outsider").await);
            // A watch opened before authentication is enabled continues, because its certificate already names a user.
            let mut watch = ann.watch("a/1").await.unwrap();
            crate::users::enable(&root).await;
            ann.put("a/1", "v").await.unwrap();
            assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
            for (client, key) in [(&ann, "b"), (&outsider, "a/1")] {
                until_error("permission denied", async || client.get(key).await).await;
            }
            let request = b"GET /console/names.json HTTP/1.0\r\n\r\n";
            let files = Some(authority::files(&dir, "ann"));
            let names = ports::exchange(&cluster.node(1).client_url(), files, request).await;
            assert!(names.contains(r#""certificate_user":"ann""#), "{names}");
            assert!(names.contains(r#""cluster":""#), "{names}");
            until_warnings(cluster.node(1), &[]).await;
        });
    }
}
