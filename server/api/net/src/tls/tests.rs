use std::fs;

use holdfast_testing::certificates::{Ca, Usage, write_recipes};
use holdfast_tls::{Files, Protocols};

use super::*;

/// Loads TLS settings in which both ports trust `ca.pem`, and the peer port has the certificate `node`.
fn load(dir: &Path, for_clients: &str, change: impl FnOnce(&mut TlsConfig)) -> NodeTls {
    let path = |name: &str| dir.join(format!("{name}.pem"));
    let mut config = Config {
        tls: TlsConfig {
            cert_file: path(for_clients),
            key_file: path(&format!("{for_clients}-key")),
            trusted_ca_file: path("ca"),
            peer_cert_file: path("node"),
            peer_key_file: path("node-key"),
            peer_trusted_ca_file: path("ca"),
            ..TlsConfig::default()
        },
        ..Config::default()
    };
    change(&mut config.tls);
    NodeTls::load(&config).unwrap()
}

fn certificate(port: &PortTls) -> Certificate {
    port.credentials.as_ref().unwrap().certificate().unwrap()
}

/// Reloads the files, and returns the common names in use on the client port and the peer port.
fn reloaded(tls: &NodeTls) -> [String; 2] {
    tls.reload();
    [&tls.clients, &tls.peers].map(|port| certificate(port).common_name)
}

#[track_caller]
fn assert_warns(tls: &NodeTls, text: &str) {
    let warnings = tls.warnings();
    assert!(
        matches!(&warnings[..], [warning] if warning.contains(text)),
        "{warnings:?}"
    );
}

#[test]
fn a_renewal_that_peers_would_refuse_is_not_taken_and_fails_the_check() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (ca, other) = (Ca::new(dir, "ca"), Ca::new(dir, "other"));
    ca.issue("node", "first", Usage::Both, &[]);
    let tls = load(dir, "node", |_| {});
    tls.check().unwrap();
    for (issuer, usage, cause) in [
        (&ca, Usage::Client, "both server and client"),
        (&ca, Usage::Server, "both server and client"),
        (&other, Usage::Both, "not from a CA in that file"),
    ] {
        issuer.issue("node", "second", usage, &[]);
        assert_eq!(reloaded(&tls), ["first", "first"]);
        assert_warns(&tls, cause);
        let restarted = load(dir, "node", |_| {});
        assert!(restarted.check().unwrap_err().why.contains(cause));
        assert_warns(&restarted, cause);
    }

    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    fs::write(dir.join("ca.pem"), read("ca.pem") + &read("other.pem")).unwrap();
    assert_eq!(reloaded(&tls), ["second", "second"]);
    assert_eq!(tls.warnings(), Vec::<String>::new());
}

#[test]
fn a_renewal_that_leaves_the_list_of_allowed_peers_is_not_taken() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (ca, other) = (Ca::new(dir, "ca"), Ca::new(dir, "other"));
    ca.issue("node", "first", Usage::Both, &[]);
    ca.issue("server", "server", Usage::Server, &[]);
    let allowing = |for_clients, names: &[&str]| {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        load(dir, for_clients, |tls| tls.peer_cert_allowed_cn = names)
    };
    let shared = allowing("node", &["first", "third"]);
    let separate = allowing("server", &["first", "server"]);
    // A node's list of allowed peers does not have to include the node itself.
    let unlisted = allowing("node", &["another"]);

    ca.issue("node", "second", Usage::Both, &[]);
    ca.issue("server", "renamed", Usage::Server, &[]);
    assert_eq!(reloaded(&shared), ["first", "first"]);
    assert_warns(&shared, r#""second" is not in --peer-cert-allowed-cn"#);
    assert_eq!(reloaded(&separate), ["renamed", "first"]);
    assert_eq!(reloaded(&unlisted), ["second", "second"]);

    other.issue("node", "third", Usage::Both, &[]);
    assert_eq!(reloaded(&unlisted), ["second", "second"]);
    ca.issue("node", "third", Usage::Both, &[]);
    assert_eq!(reloaded(&shared), ["third", "third"]);
    assert_eq!(shared.warnings(), Vec::<String>::new());
}

#[test]
fn ports_with_the_same_files_both_keep_a_ca_that_is_removed_too_early() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (ca, new) = (Ca::new(dir, "ca"), Ca::new(dir, "new"));
    ca.issue("node", "first", Usage::Both, &[]);
    let tls = load(dir, "node", |_| {});
    let of_old_ca = certificate(&tls.peers);
    let trust_old_ca = || {
        let ports = tls.credentials();
        Vec::from_iter(ports.map(|it| it.trusts_client(&of_old_ca, it)))
    };

    fs::copy(dir.join("new.pem"), dir.join("ca.pem")).unwrap();
    tls.reload();
    assert_eq!(trust_old_ca(), [true, true]);
    assert_warns(&tls, "the former TLS files stay in use");

    new.issue("node", "second", Usage::Both, &[]);
    assert_eq!(reloaded(&tls), ["second", "second"]);
    assert_eq!(trust_old_ca(), [false, false]);
    assert_eq!(tls.warnings(), Vec::<String>::new());
}

#[test]
fn a_node_whose_ca_file_has_only_the_cas_of_others_can_renew() {
    let dir = tempfile::tempdir().unwrap();
    let (_, own) = (Ca::new(dir.path(), "ca"), Ca::new(dir.path(), "own"));
    own.issue("node", "first", Usage::Both, &[]);
    let tls = load(dir.path(), "node", |_| {});
    own.issue("node", "second", Usage::Both, &[]);
    assert_eq!(reloaded(&tls), ["second", "second"]);
    assert_warns(&tls, "refuse the certificate");
}

#[test]
fn the_client_port_takes_any_certificate_that_can_serve() {
    let dir = tempfile::tempdir().unwrap();
    let (ca, public) = (Ca::new(dir.path(), "ca"), Ca::new(dir.path(), "public"));
    ca.issue("node", "node", Usage::Both, &[]);
    ca.issue("server", "first", Usage::Server, &[]);
    let tls = load(dir.path(), "server", |_| {});
    ca.issue("server", "second", Usage::Client, &[]);
    assert_eq!(reloaded(&tls), ["first", "node"]);
    assert_warns(&tls, "must allow server authentication");

    public.issue("server", "third", Usage::Server, &[]);
    assert_eq!(reloaded(&tls), ["third", "node"]);
    assert_warns(&tls, "no longer accept --cert-file");
    let restarted = load(dir.path(), "server", |_| {});
    assert_eq!(restarted.warnings(), Vec::<String>::new());
}

#[test]
fn a_certificate_that_clients_refuse_fails_the_check_and_is_one_warning() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::new(dir.path(), "ca");
    ca.issue("node", "node", Usage::Both, &[]);
    ca.issue("client", "client", Usage::Client, &[]);
    Ca::valid_between(dir.path(), "old", 2020, 2021);
    for (name, cause) in [("old", "expired"), ("client", "server authentication")] {
        let tls = load(dir.path(), name, |_| {});
        assert!(tls.check().unwrap_err().why.contains(cause));
        assert_warns(&tls, cause);
    }
}

#[test]
fn revocation_lists_are_reloaded_apart_from_certificates() {
    let dir = tempfile::tempdir().unwrap();
    write_recipes(dir.path());
    let copy = |from: &str, to: &str| fs::copy(dir.path().join(from), dir.path().join(to)).unwrap();
    let renew = |name: &str| {
        copy(&format!("{name}.pem"), "node.pem");
        copy(&format!("{name}-key.pem"), "node-key.pem");
    };
    renew("plain");
    copy("version-2.crl", "lists");
    let tls = load(dir.path(), "node", |tls| {
        tls.peer_crl_file = dir.path().join("lists")
    });

    renew("ca-true");
    assert_eq!(reloaded(&tls), ["plain", "plain"]);
    assert_warns(&tls, "--peer-crl-file revokes the certificate");

    renew("sha512");
    copy("ca.pem", "lists");
    assert_eq!(reloaded(&tls), ["sha512", "sha512"]);
    assert_warns(&tls, "the former revocation lists stay in use");
    tls.check().unwrap();

    copy("forged.crl", "lists");
    tls.reload();
    assert_warns(&tls, "not signed by the trusted CA");
    let restarted = load(dir.path(), "node", |tls| {
        tls.peer_crl_file = dir.path().join("lists")
    });
    assert_eq!(restarted.warnings(), tls.warnings());

    copy("expired.crl", "lists");
    tls.reload();
    assert!(tls.warnings()[0].contains("expired at 2021-01-01T00:00:00Z, and stays in force"));

    copy("version-1.crl", "lists");
    tls.reload();
    assert!(tls.check().unwrap_err().why.contains("revokes"));
}

#[test]
fn version_1_is_not_taken_for_the_client_port_and_fails_the_check() {
    let dir = tempfile::tempdir().unwrap();
    write_recipes(dir.path());
    let copy = |from: &str, to: &str| fs::copy(dir.path().join(from), dir.path().join(to)).unwrap();
    copy("v1.pem", "node.pem");
    copy("v1-key.pem", "node-key.pem");
    let tls = load(dir.path(), "plain", |_| {});
    tls.check().unwrap();

    copy("v1.pem", "plain.pem");
    copy("v1-key.pem", "plain-key.pem");
    assert_eq!(reloaded(&tls), ["plain", "node-1"]);
    assert_warns(&tls, "version 1");
    let restarted = load(dir.path(), "plain", |_| {});
    assert!(restarted.check().unwrap_err().why.contains("version 1"));
}

#[test]
fn the_lists_of_allowed_peers_mean_what_they_do_in_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = ["db.example.com", "*.nodes.example.com", "10.0.0.1"];
    Ca::new(dir.path(), "ca").issue("node", "first/etcd", Usage::Both, &hosts);
    let list = |text: &str| text.split_terminator(',').map(str::to_owned).collect();
    for (names, hosts, is_allowed) in [
        ("", "", true),
        ("other,etcd", "", true),
        ("ETCD", "", false),
        ("first", "", false),
        ("db.example.com", "", false),
        ("", "other,DB.example.com.", true),
        ("", "a.nodes.example.com", true),
        ("", "a.b.nodes.example.com", false),
        ("", "10.0.0.1", true),
        ("", "etcd", false),
    ] {
        let tls = load(dir.path(), "node", |tls| {
            tls.peer_cert_allowed_cn = list(names);
            tls.peer_cert_allowed_hostname = list(hosts);
        });
        let checked = tls.peers.check_peer(&certificate(&tls.peers));
        assert_eq!(checked.is_ok(), is_allowed, "{names} {hosts}");
        assert_eq!(tls.warnings().is_empty(), is_allowed, "{names} {hosts}");
    }
}

#[test]
fn each_suite_of_rustls_can_be_selected_by_its_name() {
    let all = TlsConfig::default().allowed_suites();
    for &number in &all {
        let name = format!("{:?}", holdfast_tls::rustls::CipherSuite::from(number));
        let tls = TlsConfig {
            max_version: if name.starts_with("TLS13") {
                ""
            } else {
                "TLS1.2"
            }
            .to_owned(),
            cipher_suites: vec![name.replace("TLS13", "TLS")],
            ..TlsConfig::default()
        };
        assert_eq!(tls.allowed_suites(), [number], "{name}");
        assert!(Protocols::only(&[number]).is_some(), "{name}");
    }
}

#[test]
fn suites_that_do_not_fit_the_key_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    Ca::new(dir.path(), "ca").issue("node", "node", Usage::Both, &[]);
    let mut tls = TlsConfig {
        cipher_suites: vec!["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned()],
        ..TlsConfig::default()
    };
    let files = Files {
        cert: Some(dir.path().join("node.pem")),
        key: Some(dir.path().join("node-key.pem")),
        ca: None,
    };
    load_credentials(files.clone(), None, &tls).unwrap();
    tls.max_version = "TLS1.2".to_owned();
    let error = load_credentials(files, None, &tls).unwrap_err();
    assert!(error.why.contains("no suite for this ECDSA key"), "{error}");
}
