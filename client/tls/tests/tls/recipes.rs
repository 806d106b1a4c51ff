//! Tests the certificates of OpenSSL's usual commands, on both sides of a connection and in both versions of TLS.

use std::sync::Arc;

use holdfast_testing::certificates::{recipe, write_recipes};
use holdfast_tls::{Credentials, Dialer, PEER_URL_PROTOCOL, explain};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::trust::{handshake, load, sockets};

pub fn directory() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    write_recipes(dir.path());
    dir
}

/// The other side of a connection. It runs plain rustls, and presents its chain and key without checking them.
struct Other {
    identity: Arc<SingleCertAndKey>,
    version: &'static SupportedProtocolVersion,
}

#[allow(deprecated, reason = "the other provider needs a much longer build")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

pub fn chain(name: &str) -> Vec<CertificateDer<'static>> {
    let text = recipe(&format!("{name}.pem")).as_bytes();
    Vec::from_iter(CertificateDer::pem_slice_iter(text).map(Result::unwrap))
}

impl Other {
    fn in_both_versions(chain: Vec<CertificateDer<'static>>, key: &str) -> [Self; 2] {
        let key = PrivateKeyDer::from_pem_slice(recipe(&format!("{key}-key.pem")).as_bytes());
        let key = provider().key_provider.load_private_key(key.unwrap());
        let identity = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            chain,
            key.unwrap(),
        )));
        [&TLS12, &TLS13].map(|version| Self {
            identity: identity.clone(),
            version,
        })
    }

    async fn as_client_of(&self, own: &Credentials) -> Result<(), String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(chain("ca"));
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[self.version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(self.identity.clone());
        let (socket, accepted) = sockets().await;
        let connector = TlsConnector::from(Arc::new(config));
        let (served, ()) = tokio::join!(own.accept(accepted), async {
            let _ = connector
                .connect("localhost".try_into().unwrap(), socket)
                .await;
        });
        served.map(drop).map_err(|error| explain(&error).unwrap())
    }

    async fn as_server_of(&self, own: &Arc<Credentials>) -> Result<(), String> {
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[self.version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(self.identity.clone());
        let (socket, accepted) = sockets().await;
        let dialer = Dialer::ToNode(own.clone(), Arc::new(|_| Ok(())));
        let served = TlsAcceptor::from(Arc::new(config)).accept(accepted);
        let (dialed, _) = tokio::join!(dialer.secure("localhost", socket), served);
        dialed.map(drop).map_err(|error| error.to_string())
    }
}

/// Presents a certificate chain as a client and as a server, in TLS 1.2 and 1.3. Returns the result of each handshake.
async fn verdicts(
    own: &Arc<Credentials>,
    chain: Vec<CertificateDer<'static>>,
    key: &str,
) -> Vec<Result<(), String>> {
    let mut verdicts = Vec::new();
    for other in Other::in_both_versions(chain, key) {
        verdicts.extend([other.as_client_of(own).await, other.as_server_of(own).await]);
    }
    verdicts
}

const ACCEPTED: [&str; 15] = [
    "v1",
    "v1-rsa",
    "v1-sha512",
    "v1-below",
    "ca-true",
    "ca-true-permitted",
    "self",
    "sha512",
    "sha512-p384",
    "uri",
    "no-email",
    "any-usage",
    "policies",
    "t61",
    "bmp",
];

#[tokio::test]
async fn what_etcd_accepts_is_accepted_from_the_holder_of_its_key() {
    let dir = directory();
    let own = load(dir.path(), "plain", "all");
    for name in ACCEPTED {
        assert_eq!(
            verdicts(&own, chain(name), name).await,
            vec![Ok(()); 4],
            "{name}"
        );
        let stolen = verdicts(&own, chain(name), "plain").await;
        assert!(stolen.iter().all(Result::is_err), "{name}: {stolen:?}");
        let holder = load(dir.path(), name, "all");
        assert_eq!(own.check_both_sides(&holder.certificate().unwrap()), Ok(()));
    }
}

#[tokio::test]
async fn every_form_is_checked_and_a_refusal_names_the_cause() {
    let dir = directory();
    let own = load(dir.path(), "plain", "all");
    for (name, cause) in [
        ("v1-expired", "certificate expired"),
        ("ca-true-expired", "certificate expired"),
        ("self-expired", "certificate expired"),
        ("v1-of-expired", "the CA of its certificate has expired"),
        ("v1-forged", "not from a trusted CA"),
        ("ca-true-forged", "not from a trusted CA"),
        ("sha512-forged", "not from a trusted CA"),
        ("self-unknown", "not from a trusted CA"),
        ("ca-true-not-permitted", "a name that its CA may not issue"),
        ("ca-true-excluded", "its CA excludes DNS names"),
        ("ca-true-critical", "unknown critical extension"),
        ("uri-not-permitted", "a name that its CA may not issue"),
        ("uri-excluded", "its CA excludes URIs"),
        (
            "email",
            "constraints on email addresses, which are not supported",
        ),
        (
            "directory",
            "constraints on directory names, which are not supported",
        ),
        ("other-usage", "extended key usage"),
        ("policies-expired", "certificate expired"),
        ("policies-required", "lacks a policy"),
        ("own-policies", "supported only in a CA"),
        // `by-plain` comes with a needless intermediate that only the fallback verifier supports.
        ("by-plain", "may not sign"),
        ("v1-by-v1", "may not sign certificates"),
        ("by-no-signing", "may not sign certificates"),
        ("v1-sha1", "such as one with SHA-1; `holdfastctl cert"),
        ("of-p521", r#"the key of "ca-p521" is not RSA"#),
    ] {
        for verdict in verdicts(&own, chain(name), name).await {
            let why = verdict.expect_err(name);
            assert!(why.contains(cause), "{name}: {why}");
        }
    }
    for (name, wanted) in [
        ("ca-true-client", [true, false]),
        ("ca-true-server", [false, true]),
    ] {
        let verdicts = verdicts(&own, chain(name), name).await;
        let accepted = Vec::from_iter(verdicts.iter().map(Result::is_ok));
        assert_eq!(accepted, wanted.repeat(2), "{name}");
    }
    assert!(own.check_authorities().is_ok());
    let error = load(dir.path(), "plain", "ca-p521").check_authorities();
    assert!(error.unwrap_err().why.contains("`holdfastctl cert"));
}

#[tokio::test]
async fn a_common_name_is_read_in_every_encoding() {
    let dir = directory();
    for name in ["t61", "bmp"] {
        let client = Dialer::ToHost(load(dir.path(), name, "ca"));
        let seen = handshake(&load(dir.path(), "plain", "ca"), client, "localhost").await;
        assert_eq!(seen.as_deref(), Ok("jürgen_1"), "{name}");
    }
}

#[tokio::test]
async fn a_form_that_needs_the_fallback_is_still_unknown_to_another_ca() {
    let dir = directory();
    for ca in ["twin", "self"] {
        let own = load(dir.path(), "plain", ca);
        for name in ["uri", "email", "directory", "any-usage"] {
            for verdict in verdicts(&own, chain(name), name).await {
                let why = verdict.expect_err(name);
                assert!(why.contains("not from a trusted CA"), "{name}: {why}");
            }
        }
    }
}

#[tokio::test]
async fn a_certificate_in_the_ca_file_signs_only_if_it_is_a_ca() {
    let dir = directory();
    let own = load(dir.path(), "plain", "self-no-ca");
    let itself = verdicts(&own, chain("self-no-ca"), "self-no-ca").await;
    assert_eq!(itself, vec![Ok(()); 4]);
    for (ca, name) in [
        ("self-no-ca", "by-self-no-ca"),
        ("ca-true-no-signing", "by-no-signing"),
    ] {
        let own = load(dir.path(), "plain", ca);
        for verdict in verdicts(&own, chain(name), name).await {
            let why = verdict.expect_err(name);
            assert!(why.contains("may not sign it"), "{name}: {why}");
        }
    }
}

#[tokio::test]
async fn every_form_of_a_server_needs_its_host() {
    let dir = directory();
    let client = || Dialer::ToHost(load(dir.path(), "plain", "all"));
    for name in ["ca-true", "self", "sha512"] {
        let server = load(dir.path(), name, "all");
        handshake(&server, client(), "localhost").await.unwrap();
        let refusal = handshake(&server, client(), "other.example").await;
        assert!(refusal.unwrap_err().contains("not valid for name"));
    }
    let refusal = handshake(&load(dir.path(), "v1", "all"), client(), "node-1").await;
    assert!(
        refusal
            .unwrap_err()
            .contains("version 1, so it has no host")
    );
}

#[tokio::test]
async fn a_search_that_gives_up_refuses_and_proves_nothing() {
    let dir = directory();
    let padded = recipe("v1-below.pem").to_owned() + &recipe("v1-below.pem").repeat(110);
    std::fs::write(dir.path().join("v1-below.pem"), padded).unwrap();
    let padded = load(dir.path(), "v1-below", "ca").certificate().unwrap();
    let own = load(dir.path(), "plain", "ca");
    assert!(own.check_both_sides(&padded).is_err());
    assert!(own.trusts_client(&padded, &own));
}

#[tokio::test]
async fn the_credentials_of_peers_serve_only_the_question_for_the_peer_url() {
    let dir = directory();
    let (clients, peers) = (
        load(dir.path(), "plain", "ca"),
        load(dir.path(), "self", "self"),
    );
    let node = Dialer::ToNode(peers.clone(), Arc::new(|_| Ok(())));

    let (socket, accepted) = sockets().await;
    let (url, ()) = tokio::join!(node.ask_for_peer_url("localhost", socket), async {
        let mut stream = clients.accept_beside(Some(&peers), accepted).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(PEER_URL_PROTOCOL));
        stream.write_all(b"https://a:1").await.unwrap();
        stream.shutdown().await.unwrap();
    });
    assert_eq!(url.unwrap(), "https://a:1");

    let (socket, accepted) = sockets().await;
    let node = Dialer::ToHost(load(dir.path(), "self", "all"));
    let (served, ()) = tokio::join!(clients.accept_beside(Some(&peers), accepted), async {
        node.secure("localhost", socket).await.unwrap();
    });
    assert!(served.is_err());
}
