//! Tests the revocation lists that `openssl ca -gencrl` makes.

use std::{fs, path::Path, sync::Arc, time::Duration};

use holdfast_testing::certificates::recipe;
use holdfast_tls::{Credentials, Dialer, FileError, Revocable};
use rustls::pki_types::{CertificateRevocationListDer, pem::PemObject};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    recipes::directory,
    trust::{handshake, load, sockets},
};

fn der(list: &str) -> Vec<u8> {
    let list = CertificateRevocationListDer::from_pem_slice(recipe(list).as_bytes());
    list.unwrap().to_vec()
}

fn with_lists(dir: &Path, lists: impl AsRef<[u8]>) -> Result<Arc<Credentials>, FileError> {
    fs::write(dir.join("lists"), lists).unwrap();
    let files = load(dir, "plain", "all").files().clone();
    Credentials::load_with_revocations(files, Some(dir.join("lists")))
}

/// Returns the certificates that are refused. Checks that this is the same on both sides of a connection.
async fn revoked(dir: &Path, own: &Arc<Credentials>) -> String {
    let dialer = |it: &Arc<Credentials>| Dialer::ToNode(it.clone(), Arc::new(|_| Ok(())));
    let mut revoked = Vec::new();
    for name in ["plain", "v1", "v1-below", "ca-true", "self", "sha512"] {
        let other = load(dir, name, "all");
        let as_client = handshake(own, dialer(&other), "localhost").await;
        let as_server = handshake(&other, dialer(own), "localhost").await;
        assert_eq!(as_client.is_ok(), as_server.is_ok(), "{name}");
        if let Err(why) = as_client {
            assert_eq!(why, "its certificate is revoked");
            revoked.push(name);
        }
        // `trusts_client` must ignore revocations: a revoked certificate was still issued for a client.
        assert!(own.trusts_client(&other.certificate().unwrap(), own));
    }
    revoked.join(" ")
}

#[tokio::test]
async fn a_list_revokes_every_form_of_certificate_of_its_ca() {
    let dir = directory();
    for (lists, wanted) in [
        (&["empty.crl"][..], ""),
        (&["version-1.crl"], "v1 v1-below ca-true sha512"),
        (&["version-2.crl", "of-self.crl"], "ca-true self"),
        (&["expired.crl"], "v1"),
        (&["of-go.crl"], "v1"),
        // This list of another CA has the serial number of the test certificate `plain`, and must not revoke it.
        (&["of-other.crl"], ""),
    ] {
        let pem = lists.iter().flat_map(|name| recipe(name).bytes());
        let der = lists.iter().flat_map(|name| der(name));
        for bytes in [Vec::from_iter(pem), Vec::from_iter(der)] {
            let own = with_lists(dir.path(), bytes).unwrap();
            assert_eq!(revoked(dir.path(), &own).await, wanted, "{lists:?}");
        }
    }
}

#[test]
fn a_list_counts_only_for_the_ca_with_its_whole_name() {
    let dir = directory();
    // The three CAs have one common name, and these certificates have one serial number.
    let holders =
        ["east", "west", "mail"].map(|name| load(dir.path(), name, "all").certificate().unwrap());
    for (list, wanted) in [
        ("of-east.crl", [true, false, false]),
        ("of-go-mail.crl", [false, false, true]),
    ] {
        let own = with_lists(dir.path(), recipe(list)).unwrap();
        assert_eq!(
            holders.each_ref().map(|it| own.is_revoked(it)),
            wanted,
            "{list}"
        );
    }
}

#[test]
fn a_list_of_a_former_key_is_reported_and_stops_no_start() {
    let dir = directory();
    let running = with_lists(dir.path(), recipe("version-2.crl")).unwrap();
    assert_eq!(running.doubtful_revocations(), None);

    // `twin` has the name of the CA, and another key.
    fs::write(dir.path().join("all.pem"), recipe("twin.pem")).unwrap();
    running.reload().unwrap();
    assert_eq!(running.reload_revocations(), Ok(false));
    let restarted = with_lists(dir.path(), recipe("version-2.crl")).unwrap();
    let doubt = restarted.doubtful_revocations().unwrap();
    assert!(
        doubt.why.contains("not signed by the trusted CA"),
        "{doubt}"
    );
    assert_eq!(running.doubtful_revocations(), Some(doubt));
    assert!(restarted.is_revoked(&load(dir.path(), "ca-true", "ca").certificate().unwrap()));
}

#[tokio::test]
async fn a_file_with_a_list_in_doubt_adds_revocations_and_takes_none_back() {
    let dir = directory();
    let own = with_lists(dir.path(), recipe("version-2.crl")).unwrap();
    let publish = |lists: &[&str]| {
        let text = String::from_iter(lists.iter().map(|name| recipe(name)));
        fs::write(dir.path().join("lists"), text).unwrap();
        assert_eq!(own.reload_revocations(), Ok(true));
    };
    let is_revoked = |name| own.is_revoked(&load(dir.path(), name, "all").certificate().unwrap());
    publish(&["forged.crl", "of-self.crl"]);
    assert!(own.doubtful_revocations().is_some());
    assert_eq!(
        ["ca-true", "self", "plain", "v1"].map(is_revoked),
        [true, true, true, false]
    );

    publish(&["empty.crl", "of-self.crl"]);
    assert_eq!(own.doubtful_revocations(), None);
    assert_eq!(revoked(dir.path(), &own).await, "ca-true self");
}

#[test]
fn no_sequence_of_lists_and_restarts_takes_a_revocation_back() {
    const LISTS: [(&str, &[&str]); 5] = [
        ("empty.crl", &[]),
        ("of-other.crl", &[]),
        ("version-2.crl", &["ca-true"]),
        ("expired.crl", &["v1"]),
        ("of-self.crl", &["self"]),
    ];
    let dir = directory();
    let (dir, kept) = (dir.path(), dir.path().join("kept"));
    let holders = ["plain", "ca-true", "v1", "self"];
    let holders = holders.map(|name| (name, load(dir, name, "all").certificate().unwrap()));
    let start = |list| {
        let own = with_lists(dir, recipe(list)).unwrap();
        own.keep_revocations_in(kept.clone()).unwrap();
        own
    };
    // Each of two steps has one of the lists, and is a reload or a restart.
    for steps in 0..100 {
        let _ = fs::remove_file(&kept);
        let (mut own, mut wanted) = (start("empty.crl"), Vec::new());
        for step in [steps / 10, steps % 10] {
            let (list, revokes) = LISTS[step / 2];
            if step % 2 == 0 {
                fs::write(dir.join("lists"), recipe(list)).unwrap();
                own.reload_revocations().unwrap();
            } else {
                own = start(list);
            }
            wanted.extend_from_slice(revokes);
            for (name, holder) in &holders {
                assert_eq!(
                    own.is_revoked(holder),
                    wanted.contains(name),
                    "{steps} {name}"
                );
            }
        }
    }
}

#[test]
fn a_missing_list_is_reported_and_a_new_ca_of_that_name_starts_afresh() {
    let dir = directory();
    let dir = dir.path();
    let own = with_lists(dir, recipe("version-2.crl")).unwrap();
    own.check_revocations_are_of_own_ca().unwrap();
    let holder = load(dir, "ca-true", "all").certificate().unwrap();
    let trust = |ca| {
        fs::write(dir.join("all.pem"), recipe(ca)).unwrap();
        own.reload().unwrap();
        own.reload_revocations().unwrap();
    };
    fs::write(dir.join("lists"), recipe("of-other.crl")).unwrap();
    trust("ca.pem");
    assert!(
        own.doubtful_revocations()
            .unwrap()
            .why
            .contains("is missing")
    );
    own.check_revocations_are_of_own_ca().unwrap_err();

    // `twin` has the name of the CA, and another key.
    trust("twin.pem");
    assert!(!own.is_revoked(&holder) && own.doubtful_revocations().is_none());
    trust("ca.pem");
    assert!(own.is_revoked(&holder));
}

#[test]
fn revocations_that_cannot_be_saved_are_enforced_reported_and_saved_later() {
    let dir = directory();
    let (dir, kept) = (dir.path(), dir.path().join("data/kept"));
    let own = with_lists(dir, recipe("version-2.crl")).unwrap();
    own.keep_revocations_in(kept.clone()).unwrap();
    assert!(own.is_revoked(&load(dir, "ca-true", "all").certificate().unwrap()));
    assert_eq!(own.doubtful_revocations().unwrap().path, kept);

    fs::create_dir(dir.join("data")).unwrap();
    assert_eq!(own.reload_revocations(), Ok(false));
    assert!(own.doubtful_revocations().is_none() && kept.exists());
}

#[tokio::test]
async fn a_bad_file_is_refused_with_the_cause_and_the_former_lists_stay() {
    let dir = directory();
    let own = with_lists(dir.path(), recipe("version-2.crl")).unwrap();
    for (bytes, cause) in [
        (&b""[..], "is empty"),
        (b"0 words", "has no revocation list"),
        (
            recipe("ca.pem").as_bytes(),
            "has a certificate, but no revocation list",
        ),
        (&recipe("empty.crl").as_bytes()[..100], "is cut short"),
        (&der("empty.crl")[..100], "is damaged"),
    ] {
        let error = with_lists(dir.path(), bytes).unwrap_err();
        assert!(error.why.contains(cause), "{error}");
        assert_eq!(own.reload_revocations(), Err(error));
    }
    fs::remove_file(dir.path().join("lists")).unwrap();
    own.reload_revocations().unwrap_err();
    assert_eq!(revoked(dir.path(), &own).await, "ca-true");

    fs::write(dir.path().join("lists"), recipe("empty.crl")).unwrap();
    assert_eq!(own.reload_revocations(), Ok(true));
    assert_eq!(own.reload_revocations(), Ok(false));
    assert_eq!(revoked(dir.path(), &own).await, "ca-true");
}

#[tokio::test]
async fn a_revocation_ends_only_the_connections_of_its_certificate() {
    let dir = directory();
    let own = with_lists(dir.path(), recipe("empty.crl")).unwrap();
    let connect = async |name| {
        let (socket, accepted) = sockets().await;
        let client = Dialer::ToHost(load(dir.path(), name, "all"));
        let (served, dialed) =
            tokio::join!(own.accept(accepted), client.secure("localhost", socket));
        let served = served.unwrap();
        let revocation = own.revocation(served.get_ref().1);
        (Revocable::new(served, revocation), dialed.unwrap())
    };
    let (mut idle, _open) = connect("v1-below").await;
    let (mut kept, mut client) = connect("plain").await;
    let reading = tokio::spawn(async move { (idle.read_u8().await, idle.write_u8(1).await) });
    tokio::task::yield_now().await;

    fs::write(dir.path().join("lists"), recipe("version-1.crl")).unwrap();
    own.reload_revocations().unwrap();
    assert!(matches!(reading.await.unwrap(), (Err(_), Err(_))));
    client.write_u8(7).await.unwrap();
    assert_eq!(kept.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn the_removal_of_a_ca_ends_only_the_connections_of_its_certificates() {
    let dir = directory();
    let own = load(dir.path(), "plain", "all");
    let connect = async |name| {
        let (socket, accepted) = sockets().await;
        let client = Dialer::ToHost(load(dir.path(), name, "all"));
        let (served, _) = tokio::join!(own.accept(accepted), client.secure("localhost", socket));
        own.revocation(served.unwrap().get_ref().1)
    };
    let mut open = Vec::new();
    for name in ["plain", "v1-below", "ca-true-client", "self", "self"] {
        open.push(connect(name).await);
    }
    assert_eq!(own.end_untrusted_connections(Duration::ZERO), 0);

    fs::write(dir.path().join("all.pem"), recipe("ca.pem")).unwrap();
    own.reload().unwrap();
    assert_eq!(own.end_untrusted_connections(Duration::MAX), 0);
    assert_eq!(own.end_untrusted_connections(Duration::ZERO), 2);
    let stay = Vec::from_iter(open.iter_mut().map(|it| it.check().is_ok()));
    assert_eq!(stay, [true, true, true, false, false]);
}
