//! Measures how long a cluster needs to regain its full redundancy after each kind of failure.
//!
//! `cargo run --release -p holdfast-jepsen --example healing_times -- PROGRAM ROUNDS [FAILURE...]`
//!
//! Each round starts three nodes in three zones with 10,000 keys of 256 B, and harms the leader while one client keeps
//! writing. The time runs from the end of the fault until three voters are well, have caught up in all keyspaces, and
//! each has answered a read of a new write. Like a supervisor, this program starts a node that has ended.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use holdfast_client::{Client, proto::v1::MemberStatus};
use holdfast_jepsen::cluster::{
    ClockFault, Cluster, End, Link, LinkFault, SyncFault, damage,
    local::{LocalCluster, LocalOptions},
    target::Target,
};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::sleep;

const FAILURES: &[&str] = &[
    "process-killed",
    "zone-lost",
    "disk-empty",
    "log-lost",
    "disk-full",
    "disk-stalled",
    "disk-errors",
    "bit-in-log",
    "bit-in-state",
    "old-copy",
    "dead-with-spare",
    "dead-without-spare",
    "replica-differs",
    "clock-jump",
    "partial-partition",
    "one-way-partition",
    "quorum-lost",
];
/// How long a fault lasts, and after how long a node counts as dead.
const HELD: Duration = Duration::from_secs(3);
const KEYS: usize = 10_000;
const SPARE: u64 = 4;

#[tokio::main]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let program = fs::canonicalize(args.next().context("PROGRAM is missing")?)?;
    let rounds: u64 = args.next().context("ROUNDS is missing")?.parse()?;
    let chosen: Vec<String> = args.collect();
    for failure in FAILURES {
        if !chosen.is_empty() && !chosen.iter().any(|name| name == failure) {
            continue;
        }
        let mut times = Vec::new();
        for seed in 0..rounds {
            times.push(round(&program, failure, seed).await.context(*failure)?);
        }
        times.sort();
        let median = times.get(times.len() / 2).context("ROUNDS is 0")?;
        println!("{failure:20} median {median:.1?} of {times:.1?}");
    }
    Ok(())
}

async fn round(program: &Path, failure: &str, seed: u64) -> Result<Duration> {
    let dir = tempfile::tempdir()?;
    let options = LocalOptions {
        target: Target::Holdfast,
        bin: Some(program.to_owned()),
        nodes: 3,
        zones: None,
        dir: dir.path().to_owned(),
        extra_args: vec![format!("--dead-after-ms={}", HELD.as_millis())],
        env: Vec::new(),
        nofile: None,
        preload: true,
        power_cuts: false,
        seed,
    };
    let spares = ["zone-a", "zone-b", "zone-c"].map(str::to_owned);
    let cluster = LocalCluster::start_with_spares(options, &spares).await?;
    let mut trial = Trial::prepare(&cluster, program).await?;
    let time = trial.measure(failure, seed).await;
    cluster.shut_down().await;
    if trial.is_mounted {
        run(Command::new("umount").arg(&trial.dir))?;
    }
    time
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {error}");
    Ok(())
}

struct Trial<'a> {
    cluster: &'a LocalCluster,
    program: &'a Path,
    victim: u64,
    /// The data directory of the victim.
    dir: PathBuf,
    is_mounted: bool,
    /// The nodes that must work at the end.
    working: Vec<u64>,
}

impl<'a> Trial<'a> {
    async fn prepare(cluster: &'a LocalCluster, program: &'a Path) -> Result<Self> {
        let first = &cluster.nodes()[0].direct;
        let client = Client::builder().endpoints([first]).connect().await?;
        let puts = (0..KEYS).map(async |n| client.put(format!("key-{n}"), vec![7; 256]).await);
        let puts = stream::iter(puts).buffer_unordered(64);
        puts.try_for_each(async |_| Ok(())).await?;
        let victim = client.status(first).await?.leader;
        Ok(Self {
            cluster,
            program,
            victim,
            dir: cluster.data_dir(victim).context("no data directory")?,
            is_mounted: false,
            working: vec![1, 2, 3],
        })
    }

    fn client(&self, node: u64) -> Result<Client> {
        let direct = &self.cluster.nodes()[node as usize - 1].direct;
        let client = Client::builder().endpoints([direct]).discover(false);
        Ok(client.timeout(Duration::from_millis(500)).connect_lazy()?)
    }

    async fn measure(&mut self, failure: &str, seed: u64) -> Result<Duration> {
        let client = self.client(self.victim % 3 + 1)?;
        let writer = tokio::spawn(async move {
            loop {
                let _ = client.put("load", "x").await;
                sleep(Duration::from_millis(10)).await;
            }
        });
        let time = async {
            self.inflict(failure, seed).await?;
            let begun = Instant::now();
            while let Err(why) = self.check_redundancy(failure).await {
                ensure!(begun.elapsed() < 40 * HELD, "it does not heal: {why:#}");
                sleep(Duration::from_millis(50)).await;
            }
            Ok(begun.elapsed())
        };
        let time = time.await;
        writer.abort();
        time
    }

    /// Causes a failure, and returns when it has ended. Nodes that are down then are started by the caller.
    async fn inflict(&mut self, failure: &str, seed: u64) -> Result<()> {
        let (cluster, victim, dir) = (self.cluster, self.victim, &self.dir.clone());
        let (next, last) = (victim % 3 + 1, (victim + 1) % 3 + 1);
        let killed = async || cluster.kill(victim).await;
        let syncs = async |fault| {
            cluster.set_syncs(victim, fault).await?;
            sleep(HELD).await;
            cluster.set_syncs(victim, SyncFault::default()).await
        };
        match failure {
            "process-killed" => killed().await?,
            "zone-lost" => self.cut(&[next, last], &[next, last]).await?,
            "partial-partition" => self.cut(&[next], &[next]).await?,
            "one-way-partition" => self.cut(&[], &[next, last]).await?,
            "disk-empty" => _ = killed().await.and_then(|()| damage::wipe(dir))?,
            "log-lost" => _ = killed().await.and_then(|()| damage::lose_log(dir))?,
            "disk-full" => self.fill_disk().await?,
            "disk-stalled" => {
                syncs(SyncFault {
                    delay: HELD,
                    fail: false,
                })
                .await?
            }
            "disk-errors" => {
                syncs(SyncFault {
                    delay: Duration::ZERO,
                    fail: true,
                })
                .await?
            }
            "bit-in-log" => {
                killed().await?;
                damage::flip_bit_in_log_tail(dir, &mut StdRng::seed_from_u64(seed))?;
            }
            "bit-in-state" => {
                cluster.stop(victim).await?;
                let (_, path) = largest_file(&dir.join("state"))?;
                let mut bytes = fs::read(&path)?;
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                fs::write(path, bytes)?;
            }
            "old-copy" => {
                killed().await?;
                let copy = damage::copy(dir)?;
                cluster.start(victim).await?;
                sleep(HELD).await;
                killed().await.and_then(|()| damage::put_back(&copy, dir))?;
            }
            "dead-with-spare" | "dead-without-spare" => {
                let spare = SPARE + victim - 1;
                self.working = vec![next, last, spare];
                if failure == "dead-with-spare" {
                    cluster.join(spare).await?;
                    sleep(HELD).await;
                    killed().await?;
                } else {
                    killed().await?;
                    sleep(2 * HELD).await;
                    cluster.join(spare).await?;
                }
            }
            "replica-differs" => {
                cluster.stop(victim).await?;
                let alter = ["debug", "alter-key", "--key", "key-5000", "--data-dir"];
                run(Command::new(self.program).args(alter).arg(dir))?;
            }
            "clock-jump" => {
                let jump = ClockFault {
                    offset_seconds: 86_400.0,
                    drift: 0.0,
                };
                cluster.set_clock(victim, jump).await?;
            }
            "quorum-lost" => {
                for node in [next, last, victim] {
                    cluster.kill(node).await?;
                }
                let recover = ["recover", "--confirm", "accept the loss", "--data-dir"];
                run(Command::new(self.program).args(recover).arg(dir))?;
                cluster.start(victim).await?;
                self.working = vec![victim, SPARE + next - 1, SPARE + last - 1];
                cluster.join(self.working[1]).await?;
                cluster.join(self.working[2]).await?;
            }
            _ => bail!("there is no such failure"),
        }
        Ok(())
    }

    /// Cuts what the victim sends to some nodes, and what it receives from some.
    async fn cut(&self, to: &[u64], from: &[u64]) -> Result<()> {
        let sent = to.iter().map(|node| (self.victim, *node));
        let pairs = sent.chain(from.iter().map(|node| (*node, self.victim)));
        let fault = LinkFault {
            cut: true,
            ..LinkFault::default()
        };
        let links = pairs.map(|(from, to)| {
            (
                Link {
                    from: End::Node(from),
                    to: End::Node(to),
                },
                fault,
            )
        });
        self.cluster.set_links(&links.collect::<Vec<_>>()).await?;
        sleep(HELD).await;
        Ok(self.cluster.heal_links().await?)
    }

    /// Moves the victim to a small disk, and fills that for a while. It needs root.
    async fn fill_disk(&mut self) -> Result<()> {
        self.cluster.stop(self.victim).await?;
        let copy = damage::copy(&self.dir)?;
        let mount = ["-t", "tmpfs", "-o", "size=256m", "holdfast"];
        run(Command::new("mount").args(mount).arg(&self.dir))?;
        self.is_mounted = true;
        run(Command::new("cp")
            .arg("-a")
            .arg(copy.join("."))
            .arg(&self.dir))?;
        self.cluster.start(self.victim).await?;
        sleep(HELD).await;
        let ballast = self.dir.join("ballast");
        let filled = std::io::copy(&mut std::io::repeat(1), &mut fs::File::create(&ballast)?);
        ensure!(filled.is_err(), "the disk did not fill");
        sleep(HELD).await;
        Ok(fs::remove_file(ballast)?)
    }

    async fn check_redundancy(&self, failure: &str) -> Result<()> {
        for node in &self.working {
            if !self.cluster.is_running(*node).await {
                self.cluster.start(*node).await?;
            }
        }
        let other = self.working.iter().find(|node| **node != self.victim);
        let client = self.client(*other.context("no other node")?)?;
        let list = client.node_list().await?;
        let is_full_voter = |status: &&MemberStatus| {
            let voting = status
                .replicas
                .iter()
                .filter(|r| r.is_voter && r.is_caught_up);
            status.is_up && !status.is_degraded && voting.count() == 2
        };
        let voters: Vec<_> = list.members.iter().filter(is_full_voter).collect();
        ensure!(voters.len() == 3, "{list:?}");
        let written = client
            .put("probe", "x")
            .await?
            .header
            .context("no header")?;
        for node in &self.working {
            // The range has every key, so a damaged or altered record shows.
            let read = self.client(*node)?.get("key-").prefix().serializable();
            let read = read.revision(written.revision - 1).await?;
            let is_intact = read.kvs.iter().all(|kv| kv.value[..] == [7; 256]);
            ensure!(is_intact && read.kvs.len() == KEYS, "node {node} differs");
            let answered = read.header.context("no header")?.member_id;
            let is_voter =
                |status: &&MemberStatus| status.member.as_ref().is_some_and(|m| m.id == answered);
            ensure!(voters.iter().any(is_voter), "node {node} is no voter");
        }
        if failure == "replica-differs" {
            let events = client.events(None).await?.events;
            ensure!(
                events.iter().any(|event| event.text.contains("rebuilt")),
                "it is not rebuilt"
            );
        }
        Ok(())
    }
}

fn largest_file(dir: &Path) -> Result<(u64, PathBuf)> {
    let mut largest = (0, PathBuf::new());
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let found = if path.is_dir() {
            largest_file(&path)?
        } else {
            (path.metadata()?.len(), path)
        };
        largest = largest.max(found);
    }
    Ok(largest)
}
