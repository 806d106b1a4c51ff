//! `holdfast dev` with authentication on.

use holdfast_client::Password;

use super::*;

#[test]
fn a_cluster_with_users_is_shown_after_a_restart() {
    let _one = one_at_a_time();
    let (dir, port) = (tempfile::tempdir().unwrap(), free_base_port());
    let mut dev = Dev::start(dir.path(), port, &[]);
    dev.line("`ready`", |line| line == "ready");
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
    let mut dev = Dev::spawn(command(dir.path(), port, &[]).env("HOLDFAST_USER", "root:secret"));
    dev.line("`ready`", |line| line == "ready");
}
