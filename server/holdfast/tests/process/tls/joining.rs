//! Clients and nodes have certificates from one CA without an extended key usage, which is cert-manager's default.

use holdfast_proto::{
    peer::{Presence, RosterNews, rosters_client::RostersClient},
    v1::Roster,
};
use holdfast_testing::certificates::{Ca, Usage};
use tonic::{Code, Status};

use super::{
    ports::{channel, founding_id},
    *,
};
use crate::crashes::steps::ensure;

/// Starts up to three nodes whose certificates have no extended key usage. The test connects as `root`.
async fn start(rng: &mut StdRng, nodes: usize, change: impl Fn(&mut TlsConfig)) -> (Cluster, Ca) {
    let mut cluster = Cluster::down(rng, |config| config.auth.bcrypt_cost = 4);
    cluster.nodes.truncate(nodes);
    let dir = certs(&cluster);
    let ca = Ca::new(&dir, "ca");
    ca.issue("ann", "ann", Usage::Unset, &[]);
    ca.issue("root", "root", Usage::Client, &[]);
    for node in &mut cluster.nodes {
        let name = format!("node-{}", node.id);
        ca.issue(&name, &name, Usage::Unset, &["127.0.0.1"]);
        secure(node, authority::files(&dir, &name));
        node.config.cluster.members.truncate(nodes);
        node.config.tls.client_cert_auth = true;
        node.config.audit.to = node.config.node.data_dir.with_extension("audit");
        change(&mut node.config.tls);
        node.connect_with(authority::files(&dir, "root"));
        node.start();
    }
    cluster.until_leaders().await;
    (cluster, ca)
}

/// Adds a node that has the certificate of this name, and does not start it.
fn applicant<'a>(cluster: &'a mut Cluster, rng: &mut StdRng, name: &str) -> &'a mut Node {
    let (dir, number) = (certs(cluster), cluster.add_node(rng, "zone-c"));
    let node = cluster.node_mut(number);
    node.config.node.name = name.to_owned();
    node.config.cluster.join.truncate(1);
    secure(node, authority::files(&dir, name));
    node
}

/// Sends a roster exchange to the peer port of node 1, with the certificate of the client `ann`.
async fn exchange_as_ann(cluster: &Cluster, news: RosterNews) -> Result<RosterNews, Status> {
    let (node, ann) = (cluster.node(1), authority::files(&certs(cluster), "ann"));
    let mut rosters = RostersClient::new(channel(node.peer_url(), Some(ann)));
    let news = RosterNews {
        founding_id: founding_id(node),
        ..news
    };
    rosters.exchange(news).await.map(|it| it.into_inner())
}

async fn until_member(cluster: &Cluster, name: &str) {
    until("a node has joined", PATIENCE, async || {
        let listed = cluster.node(1).members().await?;
        let mut members = listed.members.iter().flat_map(|status| &status.member);
        let has_joined = members.any(|it| it.name == name && it.has_started());
        ensure(has_joined, &listed)
    })
    .await;
}

#[test]
fn a_node_joins_without_a_certificate_that_the_client_port_accepts() {
    run(async |rng| {
        let mut cluster = Cluster::down(rng, |_| {});
        cluster.nodes.truncate(1);
        let dir = certs(&cluster);
        let (ca, clients) = (Ca::new(&dir, "ca"), Ca::new(&dir, "clients"));
        Ca::new(&dir, "public").issue("server", "server", Usage::Server, &["127.0.0.1"]);
        clients.issue("app", "app", Usage::Client, &[]);
        let path = |name: &str| dir.join(format!("{name}.pem"));
        let configure = |node: &mut Node, name: &str| {
            ca.issue(name, name, Usage::Both, &[]);
            secure(node, authority::files(&dir, name));
            let tls = &mut node.config.tls;
            (tls.cert_file, tls.key_file) = (path("server"), path("server-key"));
            tls.trusted_ca_file = path("clients");
            node.connect_with(Files {
                ca: Some(path("public")),
                ..authority::files(&dir, "app")
            });
        };
        let first = cluster.node_mut(1);
        first.config.cluster.members.truncate(1);
        configure(first, "node-1");
        first.start();
        cluster.until_leaders().await;

        // The node waits with the certificate of another CA, and joins when that is replaced.
        let second = applicant(&mut cluster, rng, "db-2");
        configure(second, "db-2");
        clients.issue("db-2", "db-2", Usage::Both, &[]);
        second.start();
        let why = "with --peer-cert-file: TLS with the server failed: it does not trust the CA";
        cluster.until_logged(2, 0, &[why]).await;
        cluster.node(2).signal(libc::SIGHUP);
        cluster
            .until_logged(2, 0, &["SIGHUP: the node is still starting"])
            .await;
        ca.issue("db-2", "db-2", Usage::Both, &[]);
        until_member(&cluster, "db-2").await;
    });
}

#[test]
fn a_service_with_mutual_tls_stays_out_until_root_announces_it_and_each_join_is_audited() {
    run(async |rng| {
        let (mut cluster, ca) = start(rng, 1, |_| {}).await;
        let root = cluster.client(1).await;
        crate::users::enable(&root).await;
        ca.issue("web", "web", Usage::Both, &["127.0.0.1"]);
        let web = applicant(&mut cluster, rng, "web");
        web.start();
        assert!(!web.exit(PATIENCE).await.success());

        let url = web.peer_url().replace("http:", "https:");
        root.add_node("web", &url).await.unwrap();
        web.start();
        until_member(&cluster, "web").await;
        for (result, cause) in [
            (
                "FailedPrecondition",
                "neither a list of peers nor a CA only for nodes",
            ),
            ("OK", "is member 2, because root has announced it"),
        ] {
            until("the join is audited", PATIENCE, async || {
                let log = fs::read_to_string(&cluster.node(1).config.audit.to).unwrap();
                let result = format!(r#""result":"{result}""#);
                let parts = [
                    r#""user":"web","from":"127.0.0.1:"#,
                    "Rosters/Join",
                    &url,
                    cause,
                    &result,
                ];
                let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
                ensure(log.lines().any(has_all), &log)
            })
            .await;
        }
    });
}

#[test]
fn with_users_a_client_brings_no_roster() {
    run(async |rng| {
        let (cluster, _) = start(rng, 1, |_| {}).await;
        let root = cluster.client(1).await;
        let removed = root.add_node("", "https://127.0.0.1:1").await.unwrap().id;
        root.remove_node(removed, false).await.unwrap();
        crate::users::enable(&root).await;
        let forged = Roster {
            cluster_id: cluster.node(1).members().await.unwrap().cluster_id,
            version: 1000,
            ..Roster::default()
        };
        let news = |node_id| RosterNews {
            node_id,
            roster: Some(forged.clone()),
            is_superseded: true,
            presence: Some(Presence::default()),
            ..RosterNews::default()
        };
        for id in [0, 1, 99] {
            let refusal = exchange_as_ann(&cluster, news(id)).await.unwrap_err();
            assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
        }
        // A removed node whose certificate has no extended key usage must still learn that it was removed.
        let answer = exchange_as_ann(&cluster, news(removed)).await.unwrap();
        assert_eq!(answer.roster.unwrap().members.len(), 1);
        root.put("a", "b").await.unwrap();
        let groups = cluster.node(1).groups().await.unwrap();
        assert_eq!(groups.stays_out_because, "");
    });
}

#[test]
fn a_node_joins_by_itself_once_the_members_have_the_list_of_peers() {
    run(async |rng| {
        let names = ["node-1", "db-2"].map(str::to_owned);
        let (mut cluster, ca) =
            start(rng, 1, |tls| tls.peer_cert_allowed_cn = names.to_vec()).await;
        crate::users::enable(&cluster.client(1).await).await;
        ca.issue("db-2", "db-2", Usage::Both, &["127.0.0.1"]);
        applicant(&mut cluster, rng, "db-2").start();
        until_member(&cluster, "db-2").await;
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn with_users_a_client_stays_out_and_an_announced_node_joins() {
        run(async |rng| {
            let (mut cluster, ca) = start(rng, 1, |_| {}).await;
            let (dir, root) = (certs(&cluster), cluster.client(1).await);
            crate::users::enable(&root).await;

            let ann = applicant(&mut cluster, rng, "ann");
            ann.start();
            assert!(!ann.exit(PATIENCE).await.success());
            assert!(ann.log().contains(r#""ann" may be a client's"#));

            // A certificate that was made for a node is no proof either.
            issue(&dir, "db-2", Holder::Node(&[]));
            let unannounced = applicant(&mut cluster, rng, "db-2");
            unannounced.start();
            assert!(!unannounced.exit(PATIENCE).await.success());

            ca.issue("db-3", "db-3", Usage::Unset, &["127.0.0.1"]);
            let announced = applicant(&mut cluster, rng, "db-3");
            announced.start();
            assert!(!announced.exit(PATIENCE).await.success());
            let url = announced.peer_url().replace("http:", "https:");
            root.add_node("db-3", &url).await.unwrap();
            announced.start();
            until_member(&cluster, "db-3").await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn with_users_a_member_with_such_a_certificate_heals() {
        run(async |rng| {
            let (mut cluster, _) = start(rng, 3, |_| {}).await;
            crate::users::enable(&cluster.client(1).await).await;
            cluster.node_mut(2).kill9();
            cluster.node(2).wipe();
            cluster.node_mut(2).start();
            cluster.until_voters(1, &[1, 3, 4]).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_list_of_allowed_peers_counts_on_both_sides_of_a_connection() {
        run(async |rng| {
            let allowed = ["node-1", "node-2", "node-3"].map(str::to_owned);
            let (mut cluster, ca) =
                start(rng, 3, |tls| tls.peer_cert_allowed_cn = allowed.to_vec()).await;
            let refusal = exchange_as_ann(&cluster, RosterNews::default()).await;
            refusal.unwrap_err();
            let refused = [
                "a connection was refused",
                "is not in --peer-cert-allowed-cn",
            ];
            cluster.until_logged(1, 0, &refused).await;

            // The certificate's DNS name matches node 2, so only the list of allowed common names refuses it.
            ca.issue("node-2", "other", Usage::Both, &["node-2", "127.0.0.1"]);
            cluster.node_mut(2).kill9();
            cluster.node_mut(2).start();
            let refused = ["TLS with the server failed: the common name"];
            cluster.until_logged(1, 0, &refused).await;
        });
    }
}
