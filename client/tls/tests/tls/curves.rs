//! Tests which curve the key exchange uses, and that agreeing on it costs no round trip.

use std::sync::Arc;

use holdfast_tls::{Credentials, Dialer, Files};
use rustls::{ClientConfig, CommonState, HandshakeKind, NamedGroup, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::{
    recipes::{chain, directory, provider},
    trust::{load, sockets},
};

fn assert_agreed_at_once(connection: &CommonState, curve: NamedGroup) {
    let agreed = connection.negotiated_key_exchange_group().unwrap();
    assert_eq!(agreed.name(), curve);
    assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
}

#[tokio::test]
async fn two_nodes_use_x25519() {
    let dir = directory();
    let node = load(dir.path(), "plain", "ca");
    let dialer = Dialer::ToHost(node.clone());
    let (socket, accepted) = sockets().await;
    let (served, _dialed) = tokio::join!(node.accept(accepted), dialer.secure("localhost", socket));
    assert_agreed_at_once(served.unwrap().get_ref().1, NamedGroup::X25519);
}

#[tokio::test]
async fn a_server_takes_the_curve_that_the_client_prefers() {
    let dir = directory();
    let files = load(dir.path(), "plain", "ca").files().clone();
    let server = Credentials::load(Files { ca: None, ..files }).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(chain("ca"));
    for (place, preferred) in provider().kx_groups.iter().enumerate() {
        let mut provider = provider();
        Arc::make_mut(&mut provider).kx_groups.swap(0, place);
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let (socket, accepted) = sockets().await;
        let connector = TlsConnector::from(Arc::new(config));
        let dialed = connector.connect("localhost".try_into().unwrap(), socket);
        let (served, _dialed) = tokio::join!(server.accept(accepted), dialed);
        assert_agreed_at_once(served.unwrap().get_ref().1, preferred.name());
    }
}
