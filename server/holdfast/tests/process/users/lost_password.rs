//! An operator who has lost the password of `root` sets a new one through a data directory.

use std::fs;

use super::*;

#[test]
fn a_file_on_one_disk_gives_root_a_new_password_once() {
    run(async |rng| {
        let (mut cluster, root) = start(rng, 3, |_| {}).await;
        let old_token = root.authenticate("root", PASSWORD).await.unwrap();
        let file = cluster.node(2).data_dir().join("new-root-password");
        for (content, logged) in [
            ("one\ntwo\n", "it has more than one line"),
            ("\u{feff}new one\r\n", "root has the password"),
        ] {
            fs::write(&file, content).unwrap();
            cluster.node_mut(2).term().await;
            cluster.node_mut(2).start();
            cluster.node(2).until_line(0, &[logged]).await;
        }
        assert!(!file.exists());

        let ann = through(&cluster, 3, "ann").await;
        ann.authenticate("root", "new one").await.unwrap();
        let with_old = ann.authenticate("root", PASSWORD).await;
        assert_error(with_old, "invalid user ID or password");
        tokens::until_ended(&Wire::connect(cluster.node(3)).await, &old_token).await;
    });
}
