//! Tests which certificates a TLS handshake accepts, and which name the server sees.

use std::{fs, path::Path, sync::Arc};

use holdfast_testing::certificates::{Ca, Usage};
use holdfast_tls::{Certificate, Credentials, Dialer, Files, explain};
use tokio::net::{TcpListener, TcpStream};

pub fn load(dir: &Path, name: &str, ca: &str) -> Arc<Credentials> {
    let path = |name: &str| Some(dir.join(format!("{name}.pem")));
    let files = Files {
        cert: path(name),
        key: path(&format!("{name}-key")),
        ca: path(ca),
    };
    Credentials::load(files).unwrap()
}

/// Returns the two ends of a connection.
pub async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await;
    (socket.unwrap(), listener.accept().await.unwrap().0)
}

/// Runs a TLS handshake. Returns the client's common name as the server sees it, or the error of the side that refused.
pub async fn handshake(server: &Credentials, client: Dialer, host: &str) -> Result<String, String> {
    let (socket, accepted) = sockets().await;
    let (served, dialed) = tokio::join!(server.accept(accepted), async {
        client.secure(host, socket).await.map(drop)
    });
    dialed.map_err(|error| error.to_string())?;
    let served = served.map_err(|error| explain(&error).unwrap())?;
    let shown = Certificate::of_peer(served.get_ref().1);
    Ok(shown.unwrap().common_name)
}

#[tokio::test]
async fn the_last_common_name_counts() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, ca) = (dir.path(), Ca::new(dir.path(), "ca"));
    ca.issue("node", "node", Usage::Both, &["localhost"]);
    ca.issue("bob", "root/bob", Usage::Client, &[]);
    let bob = load(dir, "bob", "ca");
    assert!(!bob.certificate().unwrap().has_name("root"));
    let seen = handshake(&load(dir, "node", "ca"), Dialer::ToHost(bob), "localhost").await;
    assert_eq!(seen.as_deref(), Ok("bob"));
}

#[tokio::test]
async fn a_server_needs_a_certificate_for_its_host() {
    let dir = tempfile::tempdir().unwrap();
    Ca::new(dir.path(), "ca").issue("node", "node", Usage::Both, &["localhost"]);
    let node = load(dir.path(), "node", "ca");
    let refusal = handshake(&node, Dialer::ToHost(node.clone()), "other.example").await;
    assert!(refusal.unwrap_err().contains("not valid for name"));
}

#[tokio::test]
async fn a_ca_counts_only_between_its_dates() {
    for (from, until) in [(2000, 2001), (4000, 4001)] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        Ca::new(dir, "ca").issue("good", "good", Usage::Both, &["localhost"]);
        Ca::valid_between(dir, "old", from, until).issue("bad", "bad", Usage::Both, &["localhost"]);
        let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
        fs::write(dir.join("both.pem"), read("old.pem") + &read("ca.pem")).unwrap();
        let (good, bad) = (load(dir, "good", "both"), load(dir, "bad", "both"));

        let seen = handshake(&good, Dialer::ToHost(good.clone()), "localhost").await;
        assert_eq!(seen.as_deref(), Ok("good"));
        let any_node = Dialer::ToNode(good.clone(), Arc::new(|_| Ok(())));
        for (server, client) in [
            (&good, Dialer::ToHost(bad.clone())),
            (&load(dir, "good", "old"), Dialer::ToHost(bad.clone())),
            (&bad, Dialer::ToHost(good.clone())),
            (&bad, any_node),
        ] {
            let refusal = handshake(server, client, "localhost").await.unwrap_err();
            assert!(
                refusal.contains("CA of its certificate has expired"),
                "{refusal}"
            );
        }
    }
}
