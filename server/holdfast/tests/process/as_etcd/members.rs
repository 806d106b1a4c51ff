//! etcd's runbooks for members: wait for health, move the leader, change a peer URL, and force a new cluster.

use std::{fs, net::TcpStream, os::unix::net::UnixDatagram, path::Path};

use holdfast_proto::etcdserverpb::{
    AlarmRequest, MemberAddRequest, MemberListRequest, MemberUpdateRequest, MoveLeaderRequest,
    StatusRequest, cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
};
use holdfast_testing::wait::holds_in;
use tonic::transport::Channel;

use super::{Machine, as_etcd, ask, initial_cluster};
use crate::{
    crashes::steps::until_ok,
    harness::{PATIENCE, Process, Workdir, channel, run, until},
};

fn cluster(at: &Machine) -> ClusterClient<Channel> {
    ClusterClient::new(channel(&at.client_url))
}

fn maintenance(at: &Machine) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(channel(&at.client_url))
}

async fn found(machines: &[Machine], dir: &Path) -> Vec<Process> {
    let flags = initial_cluster(machines);
    let processes = machines.iter().map(|it| it.start(dir, &flags)).collect();
    machines[0].put("first").await;
    machines[0].until_lists(machines).await;
    processes
}

/// Adds `new` at the member `at`, and returns the flags for its start.
async fn add(at: &Machine, new: &Machine, is_learner: bool) -> String {
    let request = MemberAddRequest {
        peer_ur_ls: vec![new.peer_url.clone()],
        is_learner,
    };
    cluster(at).member_add(request).await.unwrap();
    initial_cluster([at, new]) + " --initial-cluster-state existing"
}

async fn until_logged(machine: &Machine, dir: &Path, text: &str) {
    until(text, PATIENCE, async || {
        let log = fs::read_to_string(dir.join(format!("{}.log", machine.name))).unwrap();
        holds_in(log.contains(text), log)
    })
    .await;
}

fn passes(machine: &Machine, path: &str) -> bool {
    let socket = TcpStream::connect(machine.client_url.trim_start_matches("http://")).unwrap();
    ask(socket, &format!("GET {path}")).starts_with("HTTP/1.0 200")
}

#[test]
fn stale_and_missing_flags_change_no_record_of_a_member() {
    run(async |_| {
        let workdir = Workdir::new();
        let (dir, mut all) = (workdir.path(), ["a", "b", "c"].map(Machine::new));
        let flags = initial_cluster(&all) + " --zone west";
        let [_a, b, c] = all.each_ref().map(|it| it.start(dir, &flags));
        all[2].put("first").await;
        all[0].until_lists(&all).await;

        // The member is down during the update, so its own data directory still has the old URL.
        drop(c);
        let stale = std::mem::replace(&mut all[2], Machine::new("c")).peer_url;
        let update = MemberUpdateRequest {
            id: 3,
            peer_ur_ls: vec![all[2].peer_url.clone()],
        };
        until_ok("the update", async || {
            cluster(&all[0]).member_update(update.clone()).await
        })
        .await;
        let _c = all[2].start(dir, &format!("--initial-advertise-peer-urls {stale}"));
        // The new client URL shows that the member has updated its record in the roster.
        all[0].until_lists(&all).await;
        drop(b);
        all[0].put("second").await;
        let members = all[0].client().await.node_list().await.unwrap().members;
        let own = members[2].member.as_ref().unwrap();
        assert_eq!((&own.peer_url, &*own.zone), (&all[2].peer_url, "west"));
    });
}

mod slow {
    use super::*;

    const FORCE: &str = "--force-new-cluster";

    async fn cluster_id(at: &Machine) -> u64 {
        let request = MemberListRequest { linearizable: true };
        let list = until_ok("the list", async || cluster(at).member_list(request).await).await;
        list.into_inner().header.unwrap().cluster_id
    }

    #[test]
    #[ignore = "slow"]
    fn a_new_cluster_is_forced_only_by_a_new_flag_and_without_a_quorum() {
        run(async |_| {
            let workdir = Workdir::new();
            let (dir, all) = (workdir.path(), ["a", "b"].map(Machine::new));
            let [a, b] = &all;
            drop(found(&all, dir).await);

            let mut first = a.start(dir, FORCE);
            a.until_lists(&all[..1]).await;
            a.put("alone").await;
            let forced = cluster_id(a).await;
            fs::remove_dir_all(dir.join("b.etcd")).unwrap();
            let mut second = b.start(dir, &add(a, b, false).await);
            b.until_lists(&all).await;

            // `a` restarts with `--force-new-cluster` still set. `b` gets the flag for the first time, and finds a
            // quorum.
            drop((first, second));
            fs::remove_file(dir.join("a.log")).unwrap();
            first = a.start(dir, FORCE);
            until_logged(a, dir, "this node serves clients").await;
            assert!(!passes(a, "/health"));
            let log = fs::read_to_string(dir.join("a.log")).unwrap();
            assert!(!log.contains("ready to serve"), "{log}");
            second = b.start(dir, FORCE);
            until_logged(a, dir, "ready to serve").await;
            until_logged(b, dir, "the cluster has a quorum").await;
            b.put("together").await;
            assert_eq!([cluster_id(a).await, cluster_id(b).await], [forced; 2]);

            // After one start without `--force-new-cluster`, the flag works again for a second loss of the quorum.
            drop((first, second));
            fs::remove_file(dir.join("a.log")).unwrap();
            first = a.start(dir, "");
            until_logged(a, dir, "this node serves clients").await;
            drop(first);
            let _first = a.start(dir, FORCE);
            a.until_lists(&all[..1]).await;
            a.put("alone again").await;
            assert_eq!(a.client().await.get("").prefix().await.unwrap().count, 4);
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_learner_is_not_healthy_and_forces_no_empty_cluster() {
        run(async |_| {
            let workdir = Workdir::new();
            let (dir, all) = (workdir.path(), ["a", "b"].map(Machine::new));
            let (founder, learner) = (found(&all[..1], dir).await, &all[1]);
            // Pause the autopilot, so that the learner gets no replica.
            let client = all[0].client().await;
            client.pause_autopilot(PATIENCE).await.unwrap();
            let process = learner.start(dir, &add(&all[0], learner, true).await);
            until_logged(learner, dir, "ready to serve").await;
            let refused = maintenance(learner).alarm(AlarmRequest::default()).await;
            assert!(refused.unwrap_err().message().ends_with("for learner"));

            drop((founder, process));
            assert_eq!(learner.start(dir, FORCE).exit_code(), 1);
            until_logged(learner, dir, "has no replica of keyspace").await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_fourth_member_is_healthy_only_as_a_voter_and_can_then_lead() {
        run(async |_| {
            let workdir = Workdir::new();
            let (dir, all) = (workdir.path(), ["a", "b", "c", "d"].map(Machine::new));
            let _founders = found(&all[..3], dir).await;
            let (client, new) = (all[0].client().await, &all[3]);
            let systemd = UnixDatagram::bind(dir.join("notify")).unwrap();
            systemd.set_nonblocking(true).unwrap();
            let heard = || systemd.recv(&mut [0; 64]).map_err(|it| it.to_string());
            let alarms = async || maintenance(new).alarm(AlarmRequest::default()).await;

            // Pause the autopilot, so that no replica moves. This simulates the slow move of a large keyspace.
            client.pause_autopilot(PATIENCE).await.unwrap();
            let mut program = as_etcd();
            program.env("NOTIFY_SOCKET", dir.join("notify"));
            let _fourth = new.run(program, dir, &add(&all[0], new, false).await);
            until_logged(new, dir, "takes clients once").await;
            assert!(!passes(new, "/health") && !passes(new, "/readyz"));
            assert!(passes(new, "/livez") && passes(new, "/health?serializable=true"));
            assert!(alarms().await.is_err() && heard().is_err());

            client.resume_autopilot().await.unwrap();
            until("systemd hears", PATIENCE, async || heard()).await;
            alarms().await.unwrap();
            assert!(passes(new, "/health"));
            until_ok("the fourth member leads", async || {
                let status = maintenance(new)
                    .status(StatusRequest {})
                    .await?
                    .into_inner();
                assert!(!status.is_learner);
                let leader = &all[status.leader.saturating_sub(1) as usize];
                maintenance(leader)
                    .move_leader(MoveLeaderRequest { target_id: 4 })
                    .await
            })
            .await;
        });
    }
}
