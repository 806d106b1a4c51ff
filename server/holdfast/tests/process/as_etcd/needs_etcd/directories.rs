//! Holdfast starts on the directories of a real etcd: stopped, killed, restored, damaged or stale.

use std::{
    collections::BTreeMap,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use holdfast_client::{Client, Compare, Put};
use holdfast_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, cluster_client::ClusterClient,
};
use holdfast_server::{exit::EXIT_NO_SPACE, limits::IMPORT_WITH_CACHES_BYTES_MAX};
use holdfast_testing::wait::holds_in;
use holdfast_tls::authority::Holder;
use rand::RngExt;

use super::{State, state, tool, write_randomly};
use crate::{
    as_etcd::{Machine, initial_cluster},
    crashes::steps::until_ok,
    data_directory::walk,
    harness::{PATIENCE, Process, Workdir, channel, run, until},
    tls::issue,
};

impl Machine {
    fn start_real(&self, dir: &Path, more: &str) -> Process {
        let flags = format!("--heartbeat-interval 50 --election-timeout 500 {more}");
        self.run(Command::new("etcd"), dir, &flags)
    }

    fn path(&self, dir: &Path, name: &str) -> PathBuf {
        dir.join(format!("{}.etcd/{name}", self.name))
    }

    async fn until_logged(&self, dir: &Path, text: &str) {
        until(text, PATIENCE, async || {
            let log = fs::read_to_string(dir.join(format!("{}.log", self.name))).unwrap();
            holds_in(log.contains(text), log)
        })
        .await;
    }

    /// Checks that the member has the keys and leases that etcd had, and a revision that is higher by one.
    async fn assert_continues(&self, of_etcd: &State) {
        let mut found = state(&self.client().await).await;
        assert_eq!(found.revision, of_etcd.revision + 1);
        found.revision -= 1;
        assert!(found == *of_etcd, "{} has other keys or leases", self.name);
    }

    /// Replaces etcd's `member` by a restored directory, as some installers do. `member` may be Holdfast's marker file.
    fn restore(&self, dir: &Path, file: &str, all: &[Machine]) {
        let (name, url, cluster) = (&self.name, &self.peer_url, initial_cluster(all));
        let flags = format!("--name {name} --initial-advertise-peer-urls {url} {cluster}");
        tool(
            dir,
            &format!("etcdutl snapshot restore {file} --data-dir restored {flags}"),
        );
        let member = self.path(dir, "member");
        fs::remove_file(&member)
            .or_else(|_| fs::remove_dir_all(&member))
            .unwrap();
        fs::rename(dir.join("restored/member"), member).unwrap();
    }
}

fn stop_cleanly(mut process: Process) {
    // SAFETY: the call takes two numbers, and the child has not been waited for.
    unsafe { libc::kill(process.0.id() as i32, libc::SIGTERM) };
    process.0.wait().unwrap();
}

fn hashes(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let hashed = |file: PathBuf| {
        let mut hasher = DefaultHasher::new();
        fs::read(&file).unwrap().hash(&mut hasher);
        (file.strip_prefix(dir).unwrap().to_owned(), hasher.finish())
    };
    walk(dir)
        .into_iter()
        .filter(|it| it.is_file())
        .map(hashed)
        .collect()
}

/// Runs etcd, and leaves its directory as after a kill before any of the writes has reached the database.
async fn only_in_log<T>(machine: &Machine, dir: &Path, write: impl AsyncFnOnce() -> T) -> T {
    let file = machine.path(dir, "member/snap/db");
    let before = fs::read(&file).unwrap();
    let etcd = machine.start_real(dir, "");
    let result = write().await;
    drop(etcd);
    fs::write(file, before).unwrap();
    result
}

#[test]
#[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
fn writes_that_are_only_in_the_log_come_along_and_a_watch_resumes() {
    run(async |rng| {
        let (workdir, machine) = (Workdir::new(), Machine::new("a"));
        let dir = workdir.path();
        let etcd = machine.start_real(dir, "");
        for key in ["compared", "deleted-1", "deleted-2", "kept-value"] {
            machine.put(key).await;
        }
        let client = machine.client().await;
        write_randomly(&client, rng).await;
        let revoked = client.lease_grant(900).await.unwrap().id;
        client.put("leased", "").lease(revoked).await.unwrap();
        assert_eq!(Machine::new("a").start(dir, "").exit_code(), 1);
        machine.until_logged(dir, "stop etcd first").await;
        stop_cleanly(etcd);

        let expected = only_in_log(&machine, dir, async || {
            machine.put("new").await;
            let client = machine.client().await;
            client.lease_revoke(revoked).await.unwrap();
            client.put("refused", "").lease(revoked).await.unwrap_err();
            client.delete("deleted-").prefix().await.unwrap();
            client.put("kept-value", "").ignore_value().await.unwrap();
            for value in ["v", "other"] {
                let txn = client.txn().when([Compare::value("compared").equal(value)]);
                txn.and_then([Put::new("then", value)])
                    .or_else([Put::new("else", value)])
                    .await
                    .unwrap();
            }
            client.lease_grant(900).await.unwrap();
            write_randomly(&client, rng).await;
            state(&client).await
        })
        .await;
        let holdfast = machine.start(dir, "");
        machine.assert_continues(&expected).await;
        let lease = expected.leases.keys().next().unwrap();
        tool(
            dir,
            &format!(
                "etcdctl --endpoints {} lease keep-alive --once {lease:x}",
                machine.client_url
            ),
        );
        machine.put("later").await;
        let client = machine.client().await;
        let mut watch = client
            .watch("")
            .prefix()
            .start_revision(expected.revision + 1)
            .await
            .unwrap();
        let events = watch.message().await.unwrap().unwrap().events;
        assert_eq!(events[0].kv.as_ref().unwrap().key, "later");

        drop(holdfast);
        assert_ne!(machine.start_real(dir, "").exit_code(), 0);
    });
}

#[test]
#[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
fn a_write_that_etcd_has_denied_is_not_applied_and_users_keep_their_rights() {
    run(async |_| {
        let (workdir, machine) = (Workdir::new(), Machine::new("a"));
        let (dir, url) = (workdir.path(), &machine.client_url);
        let etcd = machine.start_real(dir, "--bcrypt-cost 4");
        machine.put("app").await;
        for line in [
            "user add root:secret",
            "user add ann:hers",
            "role add shop",
            "role grant-permission shop readwrite app --prefix",
            "user grant-role ann shop",
            "auth enable",
        ] {
            tool(dir, &format!("etcdctl --endpoints {url} {line}"));
        }
        stop_cleanly(etcd);
        let sign_in = async |user, password| {
            until_ok("a user reads", async || {
                let client = Client::builder()
                    .endpoints([url])
                    .user(user, password)
                    .connect()
                    .await?;
                client.get("app").await.map(|_| client)
            })
            .await
        };
        let put = async |key: &'static str| sign_in("ann", "hers").await.put(key, "").await;
        only_in_log(&machine, dir, async || put("denied").await.unwrap_err()).await;
        assert_eq!(machine.start(dir, "").exit_code(), 1);
        machine.until_logged(dir, "Start etcd again").await;

        let etcd = machine.start_real(dir, "");
        sign_in("root", "secret").await;
        stop_cleanly(etcd);
        only_in_log(&machine, dir, async || put("app-1").await.unwrap()).await;
        let _holdfast = machine.start(dir, "");
        put("denied").await.unwrap_err();
        let all = sign_in("root", "secret")
            .await
            .get("")
            .prefix()
            .await
            .unwrap();
        assert_eq!(
            Vec::from_iter(all.kvs.into_iter().map(|kv| kv.key)),
            ["app", "app-1"]
        );
    });
}

#[test]
#[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
fn a_damaged_file_or_a_full_disk_is_named_and_changes_nothing() {
    run(async |_| {
        let (workdir, machine) = (Workdir::new(), Machine::new("a"));
        let dir = workdir.path();
        let etcd = machine.start_real(dir, "--wal-dir wal");
        machine.put("key").await;
        let expected = state(&machine.client().await).await;
        stop_cleanly(etcd);
        let start = || machine.start(dir, "--wal-dir wal");
        for name in [
            "a.etcd/member/snap/db",
            "wal/0000000000000000-0000000000000000.wal",
        ] {
            let mut bytes = fs::read(dir.join(name)).unwrap();
            bytes[40] ^= 1;
            fs::write(dir.join(name), &bytes).unwrap();
            assert_eq!(start().exit_code(), 1);
            machine
                .until_logged(dir, &format!("{name}: it is damaged"))
                .await;
            bytes[40] ^= 1;
            fs::write(dir.join(name), &bytes).unwrap();
        }
        let first_written = machine.path(dir, "etcd-import.json.new");
        std::os::unix::fs::symlink("/dev/full", &first_written).unwrap();
        assert_eq!(start().exit_code(), i32::from(EXIT_NO_SPACE));
        assert!(machine.path(dir, "member").is_dir());
        fs::remove_file(first_written).unwrap();

        let holdfast = start();
        machine.assert_continues(&expected).await;
        drop(holdfast);
        fs::remove_file(machine.path(dir, "member")).unwrap();
        fs::rename(
            machine.path(dir, "etcd-member-1"),
            machine.path(dir, "member"),
        )
        .unwrap();
        assert_eq!(start().exit_code(), 1);
        machine.until_logged(dir, "on which etcd has run").await;
    });
}

mod clusters {
    use super::*;

    #[test]
    #[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
    fn a_member_that_is_forced_before_or_after_the_load_has_all_keys() {
        run(async |_| {
            let workdir = Workdir::new();
            let (dir, all) = (workdir.path(), ["a", "b"].map(Machine::new));
            let url = &all[0].client_url;
            let etcd = all[0].start_real(dir, "");
            all[0].put("key").await;
            all[0].put("other").await;
            tool(
                dir,
                &format!("etcdctl --endpoints {url} snapshot save saved.db"),
            );
            drop(etcd);
            fs::create_dir_all(all[1].path(dir, "member")).unwrap();
            let restore = |machine: &Machine| {
                machine.restore(dir, "saved.db", &all);
                machine.start(dir, "")
            };
            let keys_when_forced = async || {
                let _alone = all[0].start(dir, "--force-new-cluster");
                // Each attempt uses a new client, because the cluster id changes meanwhile.
                let read = async || all[0].client().await.get("").prefix().await;
                until_ok("the member serves alone", read).await.count
            };

            // The load needs both members. One dies while the other has only just passed the point of no return.
            let lost = restore(&all[1]);
            all[1].until_logged(dir, "waits for etcd's other").await;
            let survivor = restore(&all[0]);
            all[0].until_logged(dir, "is set aside").await;
            drop(lost);
            all[0].until_logged(dir, "state opened").await;
            drop(survivor);
            assert_eq!(keys_when_forced().await, 2);

            let running = all.each_ref().map(restore);
            all[0].put("later").await;
            drop(running);
            assert_eq!(keys_when_forced().await, 3);
        });
    }

    #[test]
    #[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
    fn members_meet_over_tls_and_take_the_newest_state_whenever_they_are_killed() {
        run(async |rng| {
            let workdir = Workdir::new();
            let (dir, mut all) = (workdir.path(), ["a", "b", "c"].map(Machine::new));
            for machine in &mut all {
                machine.peer_url = machine.peer_url.replace("http:", "https:");
            }
            let tls = |machine: &Machine, authority: &str| {
                let url: http::Uri = machine.peer_url.parse().unwrap();
                let hosts = ["127.0.0.1", url.host().unwrap()].map(str::to_owned);
                let files = issue(&dir.join(authority), &machine.name, Holder::Node(&hosts));
                let [cert, key, ca] =
                    [files.cert, files.key, files.ca].map(|it| it.unwrap().display().to_string());
                format!("--peer-cert-file {cert} --peer-key-file {key} --peer-trusted-ca-file {ca}")
            };
            let flags = all.each_ref().map(|it| tls(it, "certs"));
            let start_real = |at: usize| {
                all[at].start_real(dir, &format!("{} {}", flags[at], initial_cluster(&all)))
            };
            let [behind, second, third] = [0, 1, 2].map(start_real);
            all[0].put("first").await;
            stop_cleanly(behind);
            // Holdfast replaces etcd on one member while the other members still run etcd, as in a rolling update.
            let start = |at: usize| {
                all[at].start(
                    dir,
                    &format!("{} --initial-cluster-state existing", flags[at]),
                )
            };
            let early = start(0);
            all[0].until_logged(dir, "is missing").await;
            all[1].put("second").await;
            let client = all[1].client().await;
            write_randomly(&client, rng).await;
            let expected = state(&client).await;
            drop((second, third));
            // Extend each database file with free space, so that the import treats it as large.
            for machine in &all[1..] {
                let file = fs::File::options()
                    .write(true)
                    .open(machine.path(dir, "member/snap/db"));
                file.unwrap()
                    .set_len(IMPORT_WITH_CACHES_BYTES_MAX + 1)
                    .unwrap();
            }
            let before = all.each_ref().map(|it| hashes(&it.path(dir, "member")));

            let with_stranger = (start(1), all[2].start(dir, &tls(&all[2], "other")));
            all[2].until_logged(dir, "is missing").await;
            all[2].until_logged(dir, "a connection was refused").await;
            drop((early, with_stranger));
            assert!(all.iter().all(|it| it.path(dir, "member").is_dir()));

            let mut running = [0, 1, 2].map(|at| Some(start(at)));
            for step in [
                "LOCK",
                "etcd-member-1",
                "identity.json",
                "log",
                "state",
                "groups.json",
            ] {
                for delay_ms_max in [0, 1000] {
                    let at = rng.random_range(0..3);
                    let began = Instant::now();
                    // Poll often, because the steps of the import follow each other within milliseconds.
                    while !all[at].path(dir, step).exists() {
                        assert!(began.elapsed() < PATIENCE, "{step} is missing");
                        std::thread::sleep(Duration::from_micros(200));
                    }
                    std::thread::sleep(Duration::from_millis(rng.random_range(0..=delay_ms_max)));
                    drop(running[at].take());
                    running[at] = Some(start(at));
                }
            }
            for (machine, before) in all.iter().zip(before) {
                machine.assert_continues(&expected).await;
                assert_eq!(hashes(&machine.path(dir, "etcd-member-1")), before);
            }
            all[0].until_lists(&all).await;
            all[1]
                .until_logged(dir, r#""memory_limit":"256 MiB""#)
                .await;
        });
    }

    #[test]
    #[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
    fn a_restore_counts_only_when_all_members_have_the_same_snapshot() {
        run(async |_| {
            let workdir = Workdir::new();
            let (dir, all) = (workdir.path(), ["a", "b", "c"].map(Machine::new));
            let start = |at: usize| all[at].start(dir, &initial_cluster(&all));
            let save = |file| {
                tool(
                    dir,
                    &format!(
                        "etcdctl --endpoints {} snapshot save {file}",
                        all[0].client_url
                    ),
                )
            };
            let restored = |at: usize, file, running: Process| {
                drop(running);
                all[at].restore(dir, file, &all);
                start(at)
            };
            let [a, b, c] = [0, 1, 2].map(start);
            all[0].put("saved").await;
            let expected = state(&all[0].client().await).await;
            save("first.db");
            all[0].put("mistake").await;
            save("second.db");

            let _a = restored(0, "first.db", a);
            let _b = restored(1, "first.db", b);
            let c = restored(2, "second.db", c);
            all[0].until_logged(dir, "does not match").await;
            let c = restored(2, "first.db", c);
            for machine in &all {
                machine.assert_continues(&expected).await;
                assert!(machine.path(dir, "set-aside/log").is_dir());
            }

            all[0].put("later").await;
            let stale = restored(2, "first.db", c);
            all[2]
                .until_logged(dir, "began without this directory")
                .await;
            all[0].put("last").await;
            drop(stale);
            fs::remove_dir_all(all[2].path(dir, "")).unwrap();
            let _c = start(2);
            assert_eq!(state(&all[2].client().await).await.keys.len(), 3);
        });
    }

    #[test]
    #[ignore = "needs etcd, etcdctl and etcdutl in PATH"]
    fn a_learner_stays_one_and_a_forced_member_founds_alone() {
        run(async |_| {
            let workdir = Workdir::new();
            let (dir, all) = (workdir.path(), ["a", "b"].map(Machine::new));
            let voter = all[0].start_real(dir, "--snapshot-count 2");
            all[0].put("key").await;
            // After a restart, etcd's in-memory log begins at a snapshot. So the learner's log begins there too.
            stop_cleanly(voter);
            let voter = all[0].start_real(dir, "--snapshot-count 2");
            all[0].put("key").await;
            let cluster = || ClusterClient::new(channel(&all[0].client_url));
            let request = MemberAddRequest {
                peer_ur_ls: vec![all[1].peer_url.clone()],
                is_learner: true,
            };
            cluster().member_add(request).await.unwrap();
            let joins = initial_cluster(&all) + " --initial-cluster-state existing";
            let learner = all[1].start_real(dir, &joins);
            all[0].put("other").await;
            all[1]
                .until_logged(dir, "ready to serve client requests")
                .await;
            let expected = state(&all[0].client().await).await;
            drop((voter, learner));
            // Many releases of etcd 3.5 do not record in the database that a member has been started.
            for machine in &all {
                let file = machine.path(dir, "member/snap/db");
                let mut bytes = fs::read(&file).unwrap();
                while let Some(at) = bytes.windows(10).position(|it| it == br#""name":"b""#) {
                    bytes[at + 1] = b'x';
                }
                fs::write(file, bytes).unwrap();
            }
            tool(dir, "cp -r a.etcd copy");

            let running = (all[0].start(dir, ""), all[1].start(dir, &joins));
            all[0].assert_continues(&expected).await;
            let list = cluster().member_list(MemberListRequest::default()).await;
            let members = list.unwrap().into_inner().members;
            assert_eq!(
                Vec::from_iter(members.iter().map(|it| it.is_learner)),
                [false, true]
            );
            let request = MemberPromoteRequest { id: members[1].id };
            until_ok("the learner is promoted", async || {
                cluster().member_promote(request).await
            })
            .await;
            all[1].until_lists(&all).await;
            drop(running);

            let _alone = all[0].start(dir, "--data-dir copy --force-new-cluster");
            all[0].assert_continues(&expected).await;
            all[0].until_lists(&all[..1]).await;
        });
    }
}
