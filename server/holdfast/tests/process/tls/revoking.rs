//! A certificate stays out once its right has ended.

use holdfast_client::Client;

use super::*;

fn client(cluster: &Cluster, files: Files) -> Client {
    let url = cluster.node(1).client_url().replace("http:", "https:");
    let builder = Client::builder()
        .endpoints([url])
        .timeout(Duration::from_secs(1));
    builder.tls(files).connect_lazy().unwrap()
}

#[test]
fn the_list_of_another_cluster_lifts_no_revocation_at_a_restart() {
    run(async |rng| {
        let mut cluster = Cluster::down(rng, |_| {});
        cluster.nodes.truncate(1);
        let (app, dir) = (secure_all(&mut cluster), certs(&cluster));
        let leaked = issue(&dir, "leaked", Holder::Client);
        Authority::open(&dir)
            .unwrap()
            .revoke_name("leaked")
            .unwrap();
        let other = Authority::open(&dir.join("other")).unwrap();

        for list in [dir.join(authority::LIST_FILE), other.write_list().unwrap()] {
            let node = cluster.node_mut(1);
            node.config.cluster.members.truncate(1);
            node.config.tls.client_crl_file = list;
            node.connect_with(app.clone());
            cluster.start_and_wait(1).await;
            let leaked = client(&cluster, leaked.clone());
            until("the certificate is refused", PATIENCE, async || {
                let error = leaked.get("a").await.unwrap_err().to_string();
                ensure(error.contains("our certificate is revoked"), &error)
            })
            .await;
            cluster.node_mut(1).kill9();
        }
    });
}
