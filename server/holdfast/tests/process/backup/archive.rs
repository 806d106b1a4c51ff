//! Scheduled and continuous backup, and `restore --at`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    time::{Duration, SystemTime},
};

use holdfast_server::config::BackupMode;
use rand::rngs::StdRng;

use super::{
    store::Folder,
    tool::{S3_KEYS, command_of, ctl, keys, put, refused, until_archived},
};
use crate::{
    harness::{Cluster, Node, PATIENCE, Workdir, run, until},
    http::client::Http,
};

fn start(node: &mut Node) {
    node.start_as(|command| {
        command.env_clear().envs(S3_KEYS);
    });
}

async fn cluster_with_archive(rng: &mut StdRng, to: &str) -> Cluster {
    let mut cluster = Cluster::down(rng, |config| config.backup.to = to.to_owned());
    cluster.nodes.iter_mut().for_each(start);
    cluster.until_leaders().await;
    until(
        "the members have agreed on the archive",
        PATIENCE,
        async || {
            for node in &cluster.nodes {
                metric(node, "holdfast_backup_failures_total").await?;
            }
            Ok(())
        },
    )
    .await;
    cluster
}

#[test]
fn a_user_who_cannot_read_the_archive_learns_its_owner() {
    const CAP_DAC_OVERRIDE: libc::c_ulong = 1;
    const CAP_DAC_READ_SEARCH: libc::c_ulong = 2;
    run(async |rng| {
        let folder = Folder::new();
        let mut cluster = Cluster::start_of(rng, 1, |it| folder.as_destination(it)).await;
        until_archived(&cluster, put(&cluster.client(1).await, "a", "1").await).await;
        cluster.kill_all();

        let archive = folder.archive();
        let line = format!("restore --list --from {}", archive.display());
        let folders = [archive.clone(), archive.join("default")];
        // With the second mode, the user can list the names in a folder, but cannot use them.
        for (closed, mode) in folders.iter().flat_map(|it| [(it, 0o000), (it, 0o444)]) {
            let mut command = command_of(&cluster, &line);
            // SAFETY: `prctl` is async-signal-safe. It fails for a user other than root, who has no such rights.
            unsafe {
                command.pre_exec(|| {
                    libc::prctl(libc::PR_CAPBSET_DROP, CAP_DAC_OVERRIDE);
                    libc::prctl(libc::PR_CAPBSET_DROP, CAP_DAC_READ_SEARCH);
                    Ok(())
                })
            };
            let before = fs::metadata(closed).unwrap();
            fs::set_permissions(closed, Permissions::from_mode(mode)).unwrap();
            let output = command.output().await.unwrap();
            fs::set_permissions(closed, before.permissions()).unwrap();
            let said = String::from_utf8_lossy(&output.stderr);
            let (closed, owner) = (closed.display(), before.uid());
            let expected = format!("cannot read {closed}, whose owner has the id {owner}");
            assert!(
                !output.status.success() && said.contains(&expected),
                "{said}"
            );
        }
    });
}

/// Restores earlier states in a cluster that loses its leader. Then restores the last state in another cluster.
pub async fn check_continuous_backup(rng: &mut StdRng, to: &str, base_megabytes: usize) {
    let mut cluster = cluster_with_archive(rng, to).await;
    let client = cluster.client(1).await;
    let first = put(&client, "a", "1").await;
    until_archived(&cluster, first).await;
    let lease = client.lease_grant(600).await.unwrap().id;
    client.put("leased", "value").lease(lease).await.unwrap();
    let load = cluster.load(2).await;
    load.until_more(30).await;
    let middle = put(&client, "a", "2").await;
    let leader = cluster.leader().await;
    cluster.node_mut(leader).kill9();
    load.until_more(30).await;
    load.stop().await;
    start(cluster.node_mut(leader));
    let (at_middle, before) = (
        keys(&client, "default", middle).await,
        put(&client, "a", "3").await,
    );
    let periods = until_archived(&cluster, before).await;
    assert_eq!(periods.len(), 1, "a new leader leaves no gap: {periods:?}");
    let (time, at_time) = (&periods[0]["last_time"], keys(&client, "default", 0).await);
    client.delete("load").prefix().await.unwrap();
    for number in 0..base_megabytes {
        put(&client, &format!("large-{number}"), &"v".repeat(1 << 20)).await;
    }
    let last = put(&client, "a", "4").await;
    client.compact(last).await.unwrap();
    until_archived(&cluster, last).await;

    ctl(&cluster, &format!("restore --at {middle} --as middle")).await;
    assert_eq!(keys(&client, "middle", 0).await, at_middle);
    let line = format!("restore --at {} --as before", time.as_str().unwrap());
    assert_eq!(ctl(&cluster, &line).await["backup_revision"], before);
    assert_eq!(keys(&client, "before", 0).await, at_time);
    refused(&cluster, "restore --at 1h --as x", 1, "there is no backup").await;

    let expected = keys(&client, "default", 0).await;
    drop((client, cluster));
    let new = cluster_with_archive(rng, to).await;
    let restored = ctl(&new, "restore").await;
    let client = new.client(1).await;
    assert_eq!(keys(&client, "default", 0).await, expected);
    let time = client.lease_time_to_live(lease).await.unwrap();
    assert_eq!(time.granted_ttl, 600);
    // The restored keyspace starts its own history in the archive, with a full snapshot (a base).
    let revision = restored["revision"].as_i64().unwrap();
    assert!(revision > last);
    assert_eq!(until_archived(&new, revision).await.len(), 2);
    let again = ctl(&new, "restore --as again").await;
    assert_eq!(again["backup_revision"], revision);
    assert_eq!(keys(&client, "again", 0).await, expected);
}

pub async fn metric(node: &Node, name: &str) -> Result<f64, String> {
    let (_, text) = Http::connect(node).await.get("/metrics").await;
    let line = text.lines().find(|line| line.starts_with(name));
    let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.ok_or(format!("no {name}"))
}

#[test]
fn scheduled_backup_keeps_the_newest_bases() {
    run(async |rng| {
        let archive = Workdir::new();
        let cluster = Cluster::start_of(rng, 1, |config| {
            config.backup.to = archive.path().to_str().unwrap().to_owned();
            config.backup.mode = BackupMode::Scheduled;
            config.backup.interval_ms = 1000;
            config.backup.keep = "2".into();
        });
        let cluster = cluster.await;
        let (client, begun) = (cluster.client(1).await, SystemTime::now());
        for value in ["1", "2", "3"] {
            until_archived(&cluster, put(&client, "a", value).await).await;
        }
        assert!(begun.elapsed().unwrap() >= Duration::from_secs(2));
        until("the oldest base is deleted", PATIENCE, async || {
            let periods = until_archived(&cluster, 4).await;
            let first: Vec<_> = periods.iter().map(|it| &it["first_revision"]).collect();
            (first == [3, 4]).then_some(()).ok_or(format!("{first:?}"))
        })
        .await;
    });
}

#[test]
fn a_node_with_a_wrong_location_does_not_start() {
    run(async |rng| {
        let to = "s3://bucket?endpoint=http://127.0.0.1:1&zone=a";
        let mut cluster = Cluster::down(rng, |config| config.backup.to = to.to_owned());
        let node = cluster.node_mut(1);
        start(node);
        assert!(!node.exit(PATIENCE).await.success());
        let log = node.log();
        assert!(log.contains("backup.to: the options"), "{log}");
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn continuous_backup_outlives_a_leader_and_the_cluster() {
        run(async |rng| {
            let archive = Workdir::new();
            check_continuous_backup(rng, archive.path().to_str().unwrap(), 1).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_broken_archive_stops_no_write_and_is_reported_until_it_recovers() {
        run(async |rng| {
            let archive = Workdir::new();
            let to = archive.path().to_str().unwrap();
            let cluster = Cluster::start_of(rng, 1, |it| it.backup.to = to.to_owned()).await;
            let client = cluster.client(1).await;
            until_archived(&cluster, put(&client, "a", "1").await).await;
            let (folder, moved) = (archive.path().join("default"), cluster.dir().join("moved"));
            fs::rename(&folder, &moved).unwrap();
            fs::write(&folder, "a file is in the way").unwrap();
            let lost = put(&client, "a", "2").await;
            cluster.until_logged(1, 0, &["the backup has failed"]).await;
            cluster.node(1).until_event("backup", "has failed").await;
            put(&client, "a", "3").await;
            let last = put(&client, "a", "4").await;
            client.compact(last).await.unwrap();
            let node = cluster.node(1);
            let failures = metric(node, "holdfast_backup_failures_total").await;
            assert!(failures.unwrap() > 0.0);
            assert!(metric(node, "holdfast_backup_lag_seconds").await.unwrap() > 0.0);

            fs::remove_file(&folder).unwrap();
            fs::rename(&moved, &folder).unwrap();
            let periods = until_archived(&cluster, last).await;
            assert_eq!(periods.len(), 2, "the compaction has left a gap");
            let line = format!("restore --at {lost} --as x");
            refused(&cluster, &line, 1, "no backup").await;
            until("the lag is gone", PATIENCE, async || {
                let lag = metric(node, "holdfast_backup_lag_seconds").await?;
                (lag == 0.0).then_some(()).ok_or(lag.to_string())
            })
            .await;
        });
    }
}
