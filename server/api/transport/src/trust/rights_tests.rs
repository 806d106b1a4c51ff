//! Tests the rights of certificates in a cluster with users. Clients and nodes share a CA unless a test says otherwise.

use std::time::{Duration, SystemTime};

use holdfast_config::Config;
use holdfast_proto::v1::{FormerMember, MemberState};
use holdfast_testing::certificates::{Ca, Usage, write_recipes};
use holdfast_tls::{
    Files,
    authority::{self, Authority, Holder},
};
use tempfile::TempDir;

use super::*;

const FOUNDING_ID: u64 = 7;

/// The view of node 1 in a cluster of `db-1` (10.0.0.1) and `db-2` (10.0.0.2), with authentication on.
struct Fixture {
    dir: TempDir,
    ca: Ca,
    trust: Trust,
}

fn node(name: &str, number: u64) -> Member {
    Member {
        id: number,
        first_id: number,
        incarnation: number,
        name: name.to_owned(),
        zone: "a".to_owned(),
        peer_url: format!("https://10.0.0.{number}:2380"),
        client_url: format!("https://10.0.0.{number}:2379"),
        ..Member::default()
    }
}

/// Builds a join request from a node with a new data directory and the address 10.0.0.`number`.
fn request(name: &str, number: u64) -> JoinRequest {
    JoinRequest {
        member: Some(Member {
            incarnation: 99,
            ..node(name, number)
        }),
        ..JoinRequest::default()
    }
}

impl Fixture {
    fn new(change: impl FnOnce(&mut holdfast_config::TlsConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::new(dir.path(), "ca");
        Ca::new(dir.path(), "other");
        ca.issue("own", "db-1", Usage::Both, &["10.0.0.1"]);
        let mut config = Config::default();
        let (tls, path) = (&mut config.tls, |name: &str| dir.path().join(name));
        (tls.cert_file, tls.peer_cert_file) = (path("own.pem"), path("own.pem"));
        (tls.key_file, tls.peer_key_file) = (path("own-key.pem"), path("own-key.pem"));
        (tls.trusted_ca_file, tls.peer_trusted_ca_file) = (path("ca.pem"), path("ca.pem"));
        change(tls);
        let members = Members::new(Roster {
            members: vec![node("db-1", 1), node("db-2", 2)],
            next_id: 3,
            features: vec![features::AUTH.to_owned()],
            ..Roster::default()
        });
        let trust = Trust::new(&NodeTls::load(&config).unwrap(), Arc::new(members));
        Self { dir, ca, trust }
    }

    fn issue(&self, name: &str, usage: Usage, hosts: &[&str]) -> Certificate {
        self.ca.issue("new", name, usage, hosts);
        let path = |name: &str| Some(self.dir.path().join(name));
        let files = Files {
            cert: path("new.pem"),
            key: path("new-key.pem"),
            ca: path("ca.pem"),
        };
        Credentials::load(files).unwrap().certificate().unwrap()
    }

    fn announce(&self, name: &str, number: u64) {
        let mut roster = (*self.trust.members.now()).clone();
        let url = node(name, number).peer_url;
        changes::reserve(&mut roster, name, &url, MemberState::Active).unwrap();
        roster.version += 1;
        self.trust.members.adopt(&roster);
    }

    fn admits(&self, certificate: Option<&Certificate>, request: &JoinRequest) -> bool {
        let roster = self.trust.members.now();
        let judged = changes::admit(&mut (*roster).clone(), request, FOUNDING_ID);
        judged.is_ok_and(|admission| {
            let place = self.trust.place(certificate, admission, &roster);
            self.trust.judge(certificate, place).is_ok()
        })
    }
}

#[test]
fn a_new_member_needs_a_certificate_that_no_client_can_have() {
    let shared = Fixture::new(|_| {});
    let no_client_ca = Fixture::new(|tls| tls.trusted_ca_file.clear());
    let own_ca = Fixture::new(|tls| tls.trusted_ca_file.set_file_name("other.pem"));
    let listed = Fixture::new(|tls| tls.peer_cert_allowed_cn = vec!["db-3".into(), "ann".into()]);
    let wanted = [false, false, true, true];
    for (name, usage, hosts) in [
        ("db-3", Usage::Both, &["localhost"][..]),
        ("db-3", Usage::Unset, &["10.0.0.3"]),
        ("db-3", Usage::Unset, &[]),
        ("db-3", Usage::Both, &[]),
        ("ann", Usage::Both, &["10.0.0.3"]),
    ] {
        let admitted = [&shared, &no_client_ca, &own_ca, &listed]
            .map(|it| it.admits(Some(&it.issue(name, usage, hosts)), &request(name, 3)));
        assert_eq!(admitted, wanted, "{name} {usage:?} {hosts:?}");
    }
    assert!(!shared.admits(None, &request("db-3", 3)));
}

#[test]
fn a_ca_below_that_of_the_clients_is_not_the_peers_own() {
    let mut fixture = Fixture::new(|_| {});
    fixture.ca = fixture.ca.intermediate("nodes");
    let peers = fixture.trust.tls.credentials.clone().unwrap();
    let files = Files {
        ca: Some(fixture.dir.path().join("nodes.pem")),
        ..peers.files().clone()
    };
    fixture.trust.tls.credentials = Some(Credentials::load(files).unwrap());
    // The client port would not recognize this certificate without its chain.
    let ann = fixture.issue("ann", Usage::Unset, &[]);
    assert!(!fixture.admits(Some(&ann), &request("ann", 3)));
}

#[test]
fn a_certificate_that_expires_after_the_handshake_gains_no_right() {
    let fixture = Fixture::new(|tls| {
        tls.trusted_ca_file.set_file_name("shared/ca.pem");
        tls.peer_trusted_ca_file.set_file_name("shared/ca.pem");
        tls.peer_cert_allowed_cn = vec!["db-3".into()];
        Authority::open(tls.trusted_ca_file.parent().unwrap()).unwrap();
    });
    let ca = Authority::open(&fixture.dir.path().join("shared")).unwrap();
    let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
    for (name, until, wanted) in [
        ("db-3", now + hour, true),
        ("ann", now + hour, false),
        ("ann", now - hour, false),
        ("db-3", now - hour, false),
    ] {
        let files = ca.issue(name, Holder::Node(&[]), until).unwrap();
        let certificate = Credentials::load(files).unwrap().certificate().unwrap();
        let is_admitted = fixture.admits(Some(&certificate), &request(name, 3));
        assert_eq!(is_admitted, wanted, "{name} until {until:?}");
        assert!(!fixture.trust.has_issuer_for_nodes(&certificate));
    }
}

#[test]
fn a_ca_that_has_expired_or_was_removed_is_no_ca_for_nodes() {
    let mut fixture = Fixture::new(|_| {});
    let path = |name: &str| fixture.dir.path().join(name);
    fixture.ca = Ca::valid_between(fixture.dir.path(), "old", 2000, 2001);
    let ann = fixture.issue("ann", Usage::Unset, &[]);
    assert!(!fixture.trust.excludes_clients(&ann));

    std::fs::copy(path("old.pem"), path("ca.pem")).unwrap();
    let ports = [&fixture.trust.client_port, &fixture.trust.tls.credentials];
    for port in ports.into_iter().flatten() {
        assert!(port.reload().unwrap());
    }
    assert!(!fixture.trust.excludes_clients(&ann));
}

#[test]
fn a_ca_file_that_only_the_client_port_has_read_again_makes_no_ca_for_nodes() {
    let fixture = Fixture::new(|_| {});
    let path = |name: &str| fixture.dir.path().join(name);
    let ann = fixture.issue("ann", Usage::Both, &["ann.example"]);
    std::fs::copy(path("other.pem"), path("ca.pem")).unwrap();
    assert!(
        fixture
            .trust
            .client_port
            .as_ref()
            .unwrap()
            .reload()
            .unwrap()
    );
    assert!(!fixture.admits(Some(&ann), &request("db-3", 3)));
}

#[test]
fn two_cas_with_one_name_are_told_apart_by_their_keys() {
    let fixture = Fixture::new(|tls| {
        tls.trusted_ca_file.set_file_name("clients/ca.pem");
        Ca::new(tls.trusted_ca_file.parent().unwrap(), "ca");
    });
    let node = fixture.issue("db-3", Usage::Unset, &[]);
    assert!(fixture.admits(Some(&node), &request("db-3", 3)));
}

/// Builds the fixture for `node-1`, which has an X.509 v1 certificate. `node-2` has `CA:TRUE`; `node-3` is self-signed.
fn with_recipes(change: impl FnOnce(&mut holdfast_config::TlsConfig)) -> Fixture {
    Fixture::new(|tls| {
        write_recipes(tls.cert_file.parent().unwrap());
        tls.peer_cert_file.set_file_name("v1.pem");
        tls.peer_key_file.set_file_name("v1-key.pem");
        tls.trusted_ca_file.set_file_name("all.pem");
        tls.peer_trusted_ca_file.set_file_name("all.pem");
        change(tls);
    })
}

/// Returns a certificate as the peer port sees it.
fn shown_at(fixture: &Fixture, name: &str) -> Certificate {
    let holder = Credentials::load(authority::files(fixture.dir.path(), name));
    let own = fixture.trust.tls.credentials.as_ref().unwrap();
    own.with_signers(holder.unwrap().certificate().unwrap())
}

#[test]
fn a_certificate_that_a_node_has_signed_is_not_that_of_another_member() {
    let fixture = with_recipes(|_| {});
    let (trust, mut roster) = (&fixture.trust, (*fixture.trust.members.now()).clone());
    roster.members.push(node("db-3", 3));
    roster.version += 1;
    trust.members.adopt(&roster);
    let owners = |name| {
        let certificate = shown_at(&fixture, name);
        Vec::from_iter((1..=3).filter(|id| trust.is_of(&certificate, *id)))
    };
    assert_eq!(["v1", "ca-true", "self"].map(owners), [[1], [2], [3]]);
    assert!(owners("by-ca-true").is_empty() && owners("by-self").is_empty());

    // The signer counts as an intermediate CA, because the member's own server certificate comes from it.
    trust
        .check_server(&shown_at(&fixture, "by-ca-true"), 3)
        .unwrap();
    assert_eq!(owners("by-ca-true"), [3]);
}

#[test]
fn no_form_of_certificate_gives_a_client_the_right_to_join() {
    let shared = with_recipes(|_| {});
    let revoked =
        with_recipes(|tls| tls.client_crl_file = tls.cert_file.with_file_name("version-1.crl"));
    let listed = with_recipes(|tls| tls.peer_cert_allowed_cn = vec!["node-3".into()]);
    let admits = |it: &Fixture, name| it.admits(Some(&shown_at(it, name)), &request("node-3", 3));
    for name in ["v1-below", "self", "sha512", "by-ca-true", "by-self"] {
        assert!(!admits(&shared, name) && !admits(&revoked, name), "{name}");
    }
    assert!(admits(&listed, "self") && !admits(&listed, "by-ca-true"));

    shared
        .trust
        .note_client(&shown_at(&shared, "ca-true-client"));
    let warning = shared.trust.client_warning().unwrap();
    assert!(warning.contains(r#"can issue one for any user: "ca-true""#));
}

#[test]
fn an_announcement_admits_only_a_certificate_that_fits_it() {
    let fixture = Fixture::new(|_| {});
    fixture.announce("db-3", 3);
    fixture.announce("", 4);
    let issue = |name, hosts| fixture.issue(name, Usage::Unset, hosts);
    let ann = issue("ann", &[]);
    assert!(fixture.admits(Some(&issue("db-3", &[])), &request("db-3", 3)));
    assert!(fixture.admits(Some(&issue("etcd", &["10.0.0.4"])), &request("db-4", 4)));
    assert!(fixture.admits(None, &request("db-4", 4)));
    for (name, number) in [("ann", 3), ("ann", 4), ("db-3", 5), ("ann", 5)] {
        assert!(!fixture.admits(Some(&ann), &request(name, number)));
    }
}

#[test]
fn an_announcement_of_loopback_needs_a_certificate_for_loopback() {
    let fixture = Fixture::new(|_| {});
    let mut roster = (*fixture.trust.members.now()).clone();
    changes::reserve(&mut roster, "", "https://localhost:1", MemberState::Active).unwrap();
    let fits = |hosts| {
        let certificate = fixture.issue("web", Usage::Both, hosts);
        let place = fixture
            .trust
            .place(Some(&certificate), Admitted::Joined(3), &roster);
        place == proof::Place::Announced
    };
    assert!(fits(&["127.0.0.1"]) && fits(&["localhost"]));
    assert!(!fits(&["web.example"]) && !fits(&[]));
}

#[test]
fn only_its_own_certificate_takes_the_place_of_a_member() {
    let fixture = Fixture::new(|_| {});
    let [own, ann] = ["db-2", "ann"].map(|name| fixture.issue(name, Usage::Unset, &[]));
    let former = |incarnation| JoinRequest {
        former: Some(FormerMember {
            id: 2,
            founding_id: FOUNDING_ID,
            incarnation,
            ..FormerMember::default()
        }),
        ..request("ann", 2)
    };
    let by_url = request("ann", 2);
    for request in [request("db-2", 5), by_url, former(0), former(2)] {
        assert!(fixture.admits(Some(&own), &request), "{request:?}");
        assert!(!fixture.admits(Some(&ann), &request), "{request:?}");
    }
}

#[test]
fn a_certificate_without_usage_does_not_speak_for_a_member_that_has_a_better_one() {
    let fixture = Fixture::new(|_| {});
    let trust = &fixture.trust;
    let [beside_1, beside_2] =
        ["10.0.0.1", "10.0.0.2"].map(|host| fixture.issue("app", Usage::Unset, &[host]));
    assert!(!trust.is_of(&beside_1, 1));

    let better = fixture.issue("db-2", Usage::Both, &["10.0.0.2"]);
    trust.check_server(&better, 2).unwrap();
    assert!(trust.is_of(&better, 2) && !trust.is_of(&beside_2, 2));
    assert!(!fixture.admits(Some(&beside_2), &request("db-2", 2)));

    // The member itself may change to such a certificate.
    trust.check_server(&beside_2, 2).unwrap();
    assert!(trust.is_of(&beside_2, 2));
}

#[test]
fn clients_that_could_act_as_nodes_are_reported_and_nodes_are_not() {
    let warning = |fixture: &Fixture, name: &str, usage, host| {
        let certificate = fixture.issue(name, usage, &[host]);
        fixture.trust.note_client(&certificate);
        let later = std::time::Instant::now() + crate::limits::SUSPECT_CLIENT_REPORTED_AFTER;
        fixture.trust.client_warning_at(later).unwrap_or_default()
    };
    let listed = Fixture::new(|tls| tls.peer_cert_allowed_cn = vec!["db-1".into(), "bob".into()]);
    assert_eq!(warning(&listed, "ann", Usage::Both, "10.0.0.1"), "");
    assert!(warning(&listed, "bob", Usage::Unset, "localhost").contains(r#": "bob"."#));
    let own_ca = Fixture::new(|tls| tls.peer_trusted_ca_file.set_file_name("other.pem"));
    assert_eq!(warning(&own_ca, "ann", Usage::Both, "10.0.0.1"), "");

    let shared = Fixture::new(|_| {});
    assert_eq!(warning(&shared, "bob", Usage::Client, "10.0.0.1"), "");
    assert_eq!(warning(&shared, "bob", Usage::Both, "localhost"), "");
    assert_eq!(warning(&shared, "db-1", Usage::Both, "localhost"), "");
    assert_eq!(warning(&shared, "db-2", Usage::Both, "localhost"), "");
    assert!(warning(&shared, "ann", Usage::Both, "10.0.0.1").contains(r#": "ann"."#));
    for number in 0..2 * crate::limits::SUSPECT_CLIENTS_MAX {
        warning(&shared, &format!("app-{number}"), Usage::Both, "10.0.0.1");
    }
    let suspects = shared.trust.suspects.lock().len();
    assert_eq!(suspects, crate::limits::SUSPECT_CLIENTS_MAX);
}

#[test]
fn a_node_has_time_to_join_before_its_certificate_is_reported() {
    let fixture = Fixture::new(|tls| tls.peer_cert_allowed_cn = vec!["db-9".into()]);
    let certificate = fixture.issue("db-9", Usage::Both, &["db-9.example"]);
    fixture.trust.note_client(&certificate);
    assert_eq!(fixture.trust.client_warning(), None);
}

#[test]
fn a_shared_host_lets_only_the_certificate_of_the_nodes_replace_a_member() {
    let fixture = Fixture::new(|tls| tls.peer_identity = holdfast_config::PeerIdentity::Host);
    let mut roster = (*fixture.trust.members.now()).clone();
    roster.members[1].peer_url = "https://10.0.0.1:2381".to_owned();
    roster.version += 1;
    fixture.trust.members.adopt(&roster);
    let proves = |name| {
        let certificate = fixture.issue(name, Usage::Both, &["10.0.0.1"]);
        let replacing = Admitted::Replaces { old: 2, new: 3 };
        fixture.trust.place(Some(&certificate), replacing, &roster) == proof::Place::Member
    };
    assert!(proves("db-1"));
    assert!(!proves("ann"));

    roster.features.push(features::AUTH.to_owned());
    let may_call = |name| {
        let certificate = fixture.issue(name, Usage::Both, &["10.0.0.1"]);
        fixture
            .trust
            .check_caller(&certificate, &roster.members[1], &roster)
    };
    assert!(may_call("db-1").is_ok() && may_call("ann").is_err());
}
