//! Holdfast as a drop-in for etcd: started by installers under the name `etcd`, by systemd, and behind HAProxy.

mod certificates;
mod flags;
mod founding;
#[cfg(target_os = "linux")]
mod live_copy;
mod members;
mod needs_etcd;

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    os::unix::{
        net::{UnixDatagram, UnixStream},
        process::CommandExt,
    },
    path::Path,
    process::{Command, Stdio},
};

use holdfast_client::Client;
use holdfast_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    StatusRequest, cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
};
use holdfast_testing::{ports::free_address, wait::holds_in};

use crate::{
    crashes::steps::until_ok,
    harness::{Cluster, PATIENCE, Process, Workdir, channel, holdfast_command, run, until},
};

/// A member with the flags that every installer gives it.
struct Machine {
    name: String,
    client_url: String,
    peer_url: String,
}

impl Machine {
    fn new(name: &str) -> Self {
        let [client_url, peer_url] = [(); 2].map(|()| format!("http://{}", free_address()));
        Self {
            name: name.to_owned(),
            client_url,
            peer_url,
        }
    }

    /// Starts `program`, which is etcd or stands in for it, in `dir`.
    fn run(&self, mut program: Command, dir: &Path, more: &str) -> Process {
        let log = File::options()
            .create(true)
            .append(true)
            .open(dir.join(format!("{}.log", self.name)));
        program
            .args(["--name", &self.name, "--snapshot-count=10000"])
            .args(["--listen-client-urls", &self.client_url])
            .args(["--advertise-client-urls", &self.client_url])
            .args(["--listen-peer-urls", &self.peer_url])
            .args(["--initial-advertise-peer-urls", &self.peer_url])
            .args(more.split_whitespace())
            .current_dir(dir)
            .stdout(Stdio::null())
            .stderr(log.unwrap());
        Process(program.spawn().unwrap())
    }

    fn start(&self, dir: &Path, more: &str) -> Process {
        self.run(as_etcd(), dir, more)
    }

    async fn client(&self) -> Client {
        let connect = async || {
            Client::builder()
                .endpoints([&self.client_url])
                .connect()
                .await
        };
        until_ok("a member answers", connect).await
    }

    async fn put(&self, key: &'static str) {
        let client = self.client().await;
        until_ok("a member writes", async || client.put(key, "v").await).await;
    }

    /// Waits until this member lists all of `machines` as voters, with their names and client URLs.
    async fn until_lists(&self, machines: &[Machine]) {
        let wanted = machines
            .iter()
            .map(|it| (it.name.clone(), vec![it.client_url.clone()], false));
        let wanted = Vec::from_iter(wanted);
        until("all members are listed", PATIENCE, async || {
            let mut cluster = ClusterClient::new(channel(&self.client_url));
            let list = cluster.member_list(MemberListRequest::default()).await;
            let members = list.map_err(|it| it.to_string())?.into_inner().members;
            let shown = |it: Member| (it.name, it.client_ur_ls, it.is_learner);
            let listed = Vec::from_iter(members.into_iter().map(shown));
            holds_in(listed == wanted, listed)
        })
        .await;
    }
}

fn as_etcd() -> Command {
    let mut command = holdfast_command();
    command.arg0("/usr/local/bin/etcd");
    command
}

fn initial_cluster<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> String {
    let members = machines
        .into_iter()
        .map(|it| format!("{}={}", it.name, it.peer_url));
    format!("--initial-cluster {}", Vec::from_iter(members).join(","))
}

/// Sends an HTTP/1.0 request, and returns the whole response.
fn ask(mut socket: impl Read + Write, request: &str) -> String {
    write!(socket, "{request} HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn founders_with_lists_in_any_order_form_one_cluster_that_reports_the_newest_version() {
    run(async |_| {
        let workdir = Workdir::new();
        let (dir, all) = (workdir.path(), ["a", "b", "c"].map(Machine::new));
        let _processes = [
            all[0].start(dir, &initial_cluster(&all)),
            all[1].start(dir, &(initial_cluster(all.iter().rev()) + " --zone west")),
            all[2].start(dir, &initial_cluster(&all)),
        ];
        all[1].put("key").await;
        all[2].until_lists(&all).await;
        let mut maintenance = MaintenanceClient::new(channel(&all[2].client_url));
        let status = maintenance
            .status(StatusRequest {})
            .await
            .unwrap()
            .into_inner();
        assert_eq!(
            (&*status.version, &*status.storage_version),
            ("3.7.1", "3.7.0")
        );
        assert_eq!(status.downgrade_info, Some(Default::default()));

        let printed = as_etcd().arg("-version").output().unwrap().stdout;
        let printed = String::from_utf8(printed).unwrap();
        assert!(
            printed.starts_with("etcd Version: 3.7.1\nGit SHA: "),
            "{printed}"
        );
        assert!(printed.contains("\nHoldfast Version: "), "{printed}");
    });
}

#[test]
fn an_incomplete_directory_of_etcd_is_refused_and_stays_as_it_is() {
    run(async |_| {
        let (workdir, machine) = (Workdir::new(), Machine::new("a"));
        let data_dir = workdir.path().join("a.etcd");
        fs::create_dir_all(data_dir.join("member/wal")).unwrap();
        assert_eq!(machine.start(workdir.path(), "").exit_code(), 1);
        assert_eq!(fs::read_dir(data_dir).unwrap().count(), 1);
    });
}

#[test]
fn systemd_and_haproxy_learn_when_a_node_serves_and_a_unix_socket_works() {
    run(async |rng| {
        let mut cluster = Cluster::down(rng, |_| {});
        let [notify, socket] = ["notify", "socket"].map(|name| cluster.dir().join(name));
        let systemd = UnixDatagram::bind(&notify).unwrap();
        systemd.set_nonblocking(true).unwrap();
        let heard = || {
            let mut message = [0; 64];
            let length = systemd.recv(&mut message).map_err(|it| it.to_string())?;
            Ok::<_, String>(message[..length].escape_ascii().to_string())
        };
        let node = cluster.node_mut(1);
        let address = node.config.node.client_addr;
        let check = |request| ask(TcpStream::connect(address).unwrap(), request);
        node.configure(|config| config.node.client_sockets = vec![socket.clone()]);
        node.start_as(|command| {
            command.env("NOTIFY_SOCKET", &notify);
        });
        cluster.until_logged(1, 0, &["listening"]).await;
        assert!(check("OPTIONS /").starts_with("HTTP/1.0 503"));
        assert!(heard().is_err(), "a founder does not serve alone");

        cluster.node_mut(2).start();
        cluster.node_mut(3).start();
        assert_eq!(
            until("systemd hears", PATIENCE, async || heard()).await,
            "READY=1"
        );
        for request in ["OPTIONS /", "OPTIONS /health"] {
            until("HAProxy's check passes", PATIENCE, async || {
                let response = check(request);
                holds_in(response.starts_with("HTTP/1.0 200"), response)
            })
            .await;
        }
        let version = ask(UnixStream::connect(&socket).unwrap(), "GET /version");
        assert!(version.contains(r#""etcdserver":"3.5.30""#), "{version}");

        assert!(cluster.node_mut(1).term().await.success());
        assert_eq!(heard().unwrap(), "STOPPING=1");
        assert!(!socket.exists());
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn learners_join_a_founder_without_its_token_and_all_restart_with_other_flags() {
        run(async |_| {
            let workdir = Workdir::new();
            let (dir, all) = (workdir.path(), ["cp-1", "cp-2", "cp-3"].map(Machine::new));
            let mut processes = vec![all[0].start(dir, "--initial-cluster-token first")];
            all[0].put("first").await;
            let cluster = ClusterClient::new(channel(&all[0].client_url));
            for (index, machine) in all.iter().enumerate().skip(1) {
                let flags = initial_cluster(&all[..=index]) + " --initial-cluster-state existing";
                assert_eq!(machine.start(dir, &flags).exit_code(), 1);
                let log = fs::read_to_string(dir.join(format!("{}.log", machine.name))).unwrap();
                assert!(log.contains("first run `etcdctl member add"), "{log}");

                let request = MemberAddRequest {
                    peer_ur_ls: vec![machine.peer_url.clone()],
                    is_learner: true,
                };
                let added = cluster.clone().member_add(request).await.unwrap();
                let id = added.into_inner().member.unwrap().id;
                processes.push(machine.start(dir, &flags));
                let promote = async || {
                    cluster
                        .clone()
                        .member_promote(MemberPromoteRequest { id })
                        .await
                };
                until_ok("the learner is promoted", promote).await;
            }
            all[0].until_lists(&all).await;

            // This learner gets no replica. Its status must report no error, because installers replace a member that
            // reports an error.
            let spare = Machine::new("cp-4");
            let request = MemberAddRequest {
                peer_ur_ls: vec![spare.peer_url.clone()],
                is_learner: true,
            };
            let id = cluster
                .clone()
                .member_add(request)
                .await
                .unwrap()
                .into_inner()
                .member
                .unwrap()
                .id;
            let flags =
                initial_cluster(all.iter().chain([&spare])) + " --initial-cluster-state existing";
            let process = spare.start(dir, &flags);
            until("the spare is a healthy learner", PATIENCE, async || {
                let status = MaintenanceClient::new(channel(&spare.client_url))
                    .status(StatusRequest {})
                    .await;
                let status = status.map_err(|it| it.to_string())?.into_inner();
                holds_in(status.is_learner && status.errors.is_empty(), status)
            })
            .await;
            drop(process);
            cluster
                .clone()
                .member_remove(MemberRemoveRequest { id })
                .await
                .unwrap();

            // A kubeadm upgrade lists only the member itself in `--initial-cluster`, and drops `--initial-cluster-state
            // existing`.
            processes.clear();
            processes.extend(all.iter().map(|it| it.start(dir, &initial_cluster([it]))));
            all[2].put("second").await;
            all[1].until_lists(&all).await;
            let keys = all[0].client().await.get("").prefix().await.unwrap();
            assert_eq!(keys.count, 2);
        });
    }
}
