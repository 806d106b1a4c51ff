//! `holdfast dev` with authentication on.

use holdfast_client::Password;

use super::*;

#[test]
fn a_cluster_with_users_is_shown_after_a_restart() {
    let _shared = MACHINE.read();
    let (dir, port) = (tempfile::tempdir().unwrap(), free_base_port());
    let dev = Dev::start(dir.path(), port, &[]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect([format!("127.0.0.1:{port}")])
            .await
            .unwrap();
        client
            .user_add("root", Password::Text("secret"))
            .await
            .unwrap();
        client.user_grant_role("root", "root").await.unwrap();
        client.auth_enable().await.unwrap();
    });
    dev.signal(libc::SIGINT);
    dev.finish();
    Dev::spawn(command(dir.path(), port, &[]).env("HOLDFAST_USER", "root:secret")).ready();
}
