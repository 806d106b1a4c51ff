//! Tests the table in `docs/security.md` that says which callers each port accepts.

use holdfast_client::{Client, Effect};
use holdfast_proto::{
    etcdserverpb::kv_client::KvClient,
    metadata,
    peer::{RosterNews, rosters_client::RostersClient},
};
use holdfast_tls::{Credentials, Dialer};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint},
};

use super::*;
use crate::protocol::requests::{get_request, succeeds};

fn dialer(files: Option<Files>) -> Dialer {
    let credentials = files.map(|files| Credentials::load(files).unwrap());
    credentials.map_or(Dialer::Plain, Dialer::ToHost)
}

pub(super) fn channel(url: String, files: Option<Files>) -> Channel {
    dialer(files).channel(&Endpoint::from_shared(url).unwrap())
}

/// Sends bytes, and returns all that the node sends until it closes the connection.
pub(super) async fn exchange(url: &str, files: Option<Files>, request: &[u8]) -> String {
    let socket = TcpStream::connect(url.trim_start_matches("http://")).await;
    let stream = dialer(files).secure("127.0.0.1", socket.unwrap()).await;
    let (mut stream, mut answer) = (stream.unwrap(), Vec::new());
    let _ = stream.write_all(request).await;
    let _ = stream.read_to_end(&mut answer).await;
    String::from_utf8_lossy(&answer).into_owned()
}

pub fn founding_id(node: &Node) -> u64 {
    node.identity("cluster_id")
}

/// Reads a key at the peer port of node 1, with metadata that names node 2 as the sender.
async fn read_as_node_2(cluster: &Cluster, files: Option<Files>) -> Result<(), Status> {
    let mut request = Request::new(get_request("a"));
    let signature = request.metadata_mut();
    signature.insert(metadata::CLUSTER_ID, founding_id(cluster.node(1)).into());
    signature.insert(metadata::NODE_ID, 2_u64.into());
    signature.insert(metadata::TO_NODE, 1_u64.into());
    let mut kv = KvClient::new(channel(cluster.node(1).peer_url(), files));
    kv.range(request).await.map(drop)
}

#[test]
fn the_metrics_urls_need_no_client_certificate() {
    run(async |rng| {
        let mut cluster = crate::data_directory::single_node(rng, |_| {});
        let client = secure_all(&mut cluster);
        let [plain, secure] = [(); 2].map(|()| holdfast_testing::ports::free_address());
        let node = cluster.node_mut(1);
        node.config.node.listen_metrics_urls =
            vec![format!("http://{plain}"), format!("https://{secure}")];
        node.connect_with(client.clone());
        cluster.start_and_wait(1).await;
        let anonymous = Files {
            ca: client.ca,
            ..Files::default()
        };
        for (address, files) in [(plain, None), (secure, Some(anonymous))] {
            let request = b"GET /livez HTTP/1.1\r\n\r\n";
            let answer = exchange(&address.to_string(), files, request).await;
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        }
    });
}

#[test]
fn the_peer_port_answers_a_node_only_in_its_own_name() {
    run(async |rng| {
        let cluster = secure_cluster(rng).await;
        let (dir, node) = (certs(&cluster), cluster.node(1));
        let of = |name| Some(authority::files(&dir, name));
        read_as_node_2(&cluster, of("node-2")).await.unwrap();
        let refusal = read_as_node_2(&cluster, of("node-3")).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");

        let news = RosterNews {
            founding_id: founding_id(node),
            node_id: 2,
            ..RosterNews::default()
        };
        let mut rosters = RostersClient::new(channel(node.peer_url(), of("node-3")));
        let refusal = rosters.exchange(news).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");

        // This certificate has the right name, but it is a client certificate.
        let posing = issue(&dir, "node-2", Holder::Client);
        read_as_node_2(&cluster, Some(posing)).await.unwrap_err();
        cluster
            .until_logged(1, 0, &["that of a client, not of a node"])
            .await;
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn both_ports_refuse_callers_without_a_valid_certificate() {
        run(async |rng| {
            let cluster = secure_cluster(rng).await;
            let (dir, node) = (certs(&cluster), cluster.node(1));
            let ca = Some(dir.join("ca.pem"));
            let foreign = issue(&cluster.dir().join("other"), "node-2", Holder::Node(&[]));
            let authority = Authority::open(&dir).unwrap();
            let expired = authority.issue("old", Holder::Node(&[]), SystemTime::now() - DAY);
            let anonymous = Files {
                ca: ca.clone(),
                ..Files::default()
            };
            for (files, logged, message) in [
                (None, "it speaks plain text to a TLS port", ""),
                (
                    Some(anonymous),
                    "it sent no certificate",
                    "requires a client certificate",
                ),
                (
                    Some(Files { ca, ..foreign }),
                    "not from a trusted CA",
                    "does not trust the CA",
                ),
                (
                    Some(expired.unwrap()),
                    "certificate expired",
                    "our certificate has expired",
                ),
            ] {
                let client = Client::builder().endpoints([node.client_url()]);
                let client = client
                    .tls(files.clone())
                    .connect_timeout(Duration::from_secs(1));
                let error = client.connect().await.map(drop).unwrap_err();
                assert!(error.to_string().contains(message), "{error}");
                assert_eq!(error.effect(), Effect::None);
                let request = b"GET /health HTTP/1.0\r\n\r\n";
                assert_eq!(
                    exchange(&node.client_url(), files.clone(), request).await,
                    ""
                );
                read_as_node_2(&cluster, files).await.unwrap_err();
                cluster
                    .until_logged(1, 0, &[logged, "from=127.0.0.1"])
                    .await;
            }
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_node_with_the_certificate_of_another_gets_no_connection() {
        run(async |rng| {
            let mut cluster = secure_cluster(rng).await;
            let anothers = authority::files(&certs(&cluster), "node-3");
            cluster.node_mut(2).kill9();
            secure(cluster.node_mut(2), anothers);
            let from = cluster.node(1).log().len();
            cluster.node_mut(2).start();
            cluster
                .until_logged(2, 0, &["other nodes refuse this node"])
                .await;
            cluster
                .until_logged(1, from, &[r#"is not that of node-2"#])
                .await;
            // The puts give the failure detectors of both nodes time to attempt a connection.
            let client = cluster.client(1).await;
            for count in 0..100 {
                client.put("a", count.to_string()).await.unwrap();
            }
            let seen = succeeds(cluster.node(1).admin().peers(PeersRequest {})).await;
            let second = seen.peers.iter().find(|peer| peer.node_id == 2);
            assert_ne!(second.unwrap().state(), PeerState::Alive);
        });
    }
}
