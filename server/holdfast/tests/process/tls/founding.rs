//! A cluster with `auth.found_with_root`, which `holdfast init` sets.

use holdfast_client::{Client, Password};

use super::*;

/// Returns a cluster of one node that has not started.
fn down(rng: &mut StdRng) -> Cluster {
    let mut cluster = Cluster::down(rng, |config| config.auth.bcrypt_cost = 4);
    cluster.nodes.truncate(1);
    secure_all(&mut cluster);
    let root = issue(&certs(&cluster), "root", Holder::Client);
    let node = cluster.node_mut(1);
    node.config.cluster.members.truncate(1);
    node.config.tls.client_cert_auth = true;
    node.config.auth.found_with_root = true;
    node.connect_with(root);
    cluster
}

fn without_user(cluster: &Cluster) -> Client {
    let url = cluster.node(1).client_url().replace("http:", "https:");
    let builder = Client::builder().endpoints([url]);
    let files = authority::files(&certs(cluster), "app");
    builder.tls(files).connect_lazy().unwrap()
}

/// Asks from the node's first moment on, and fails if any request succeeds.
async fn until_denied(client: &Client) {
    until("the certificate has no rights", PATIENCE, async || {
        let error = client.put("a", "b").await.unwrap_err().to_string();
        ensure(error.contains("permission denied"), &error)
    })
    .await;
}

#[test]
fn no_certificate_but_roots_has_rights_until_root_switches_authentication_off() {
    run(async |rng| {
        let mut cluster = down(rng);
        let app = without_user(&cluster);
        cluster.node_mut(1).start();
        until_denied(&app).await;

        let root = cluster.client(1).await;
        let admin = || root.admin();
        admin().user_add("root", Password::None).await.unwrap();
        admin().auth_enable().await.unwrap();
        let add = || admin().user_add("root", Password::Text("secret"));
        add().await.unwrap();
        root.authenticate("root", "secret").await.unwrap();
        assert!(add().await.unwrap_err().to_string().contains("exists"));

        admin().auth_disable().await.unwrap();
        cluster.node_mut(1).kill9();
        cluster.start_and_wait(1).await;
        crate::crashes::steps::until_ok("a write", async || app.put("a", "b").await).await;
    });
}

#[test]
fn a_backup_without_users_is_restored_first_and_is_not_open() {
    run(async |rng| {
        let mut cluster = down(rng);
        cluster.node_mut(1).config.auth.found_with_root = false;
        cluster.start_and_wait(1).await;
        cluster.client(1).await.put("a", "saved").await.unwrap();
        let (dir, file) = (certs(&cluster), cluster.dir().join("all.snap"));
        let mut save = std::process::Command::new(holdfast_testing::program("holdfastctl"));
        let url = cluster.node(1).client_url().replace("http:", "https:");
        save.current_dir(dir).args(["--endpoints", &url]);
        save.args(
            "--cacert ca.pem --cert root.pem --key root-key.pem snapshot save --all".split(' '),
        );
        let saved = save.arg(&file).output().unwrap();
        assert!(saved.status.success(), "{saved:?}");

        let app = without_user(&cluster);
        let node = cluster.node_mut(1);
        node.kill9();
        node.wipe();
        node.config.auth.found_with_root = true;
        node.config.restore.from = file.display().to_string();
        node.start();
        until_denied(&app).await;
        let root = cluster.client(1).await;
        assert_eq!(root.get("a").first().await.unwrap().unwrap().value, "saved");
    });
}
