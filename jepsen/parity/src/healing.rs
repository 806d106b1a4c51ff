//! Measures how long a cluster needs to regain its full redundancy after each kind of failure.
//!
//! Each round starts three nodes in three zones with 10,000 keys of 256 B. The failure hits the leader while one client
//! keeps writing. The time runs from the end of the fault until three voters are healthy, have caught up in all
//! keyspaces, and have each served a read of a new write. Like a supervisor, this program restarts a node that exits.

use std::{
    fs,
    num::NonZeroU64,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};
use holdfast_client::{Client, proto::v1::MemberStatus};
use holdfast_jepsen::cluster::{
    ClockFault, Cluster, End, Link, LinkFault, SyncFault, damage,
    local::{LocalCluster, LocalOptions},
};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::sleep;

use crate::{cluster::local_options, report::median};

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Failure {
    ProcessKilled,
    ZoneLost,
    DiskEmpty,
    LogLost,
    DiskFull,
    DiskStalled,
    DiskErrors,
    BitInLog,
    BitInState,
    OldCopy,
    DeadWithSpare,
    DeadWithoutSpare,
    ReplicaDiffers,
    ClockJump,
    PartialPartition,
    OneWayPartition,
    QuorumLost,
}

/// How long a fault lasts. It is also the nodes' setting `--dead-after-ms`, after which a silent node counts as dead.
const HELD: Duration = Duration::from_secs(3);
const KEYS: usize = 10_000;
/// The id of the first spare node. Each zone has one.
const SPARE: u64 = 4;

#[derive(Args)]
pub struct Options {
    /// The Holdfast program
    #[arg(long, value_name = "PATH", default_value = "target/release/holdfast")]
    holdfast: PathBuf,
    /// Rounds of each failure
    #[arg(long, default_value = "3")]
    rounds: NonZeroU64,
    /// The failures to measure; `disk-full` needs root [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<Failure>,
}

pub async fn run(options: &Options) -> Result<()> {
    let program = fs::canonicalize(&options.holdfast).context("--holdfast")?;
    for &failure in Failure::value_variants() {
        if !options.only.is_empty() && !options.only.contains(&failure) {
            continue;
        }
        let value = failure.to_possible_value().expect("no failure is hidden");
        let (name, mut times) = (value.get_name(), Vec::new());
        for seed in 0..options.rounds.get() {
            let time = round(&program, failure, seed).await;
            times.push(time.context(name.to_owned())?.as_secs_f64());
        }
        println!(
            "{name:20} median {:.1} s of {times:.1?}",
            median(times.clone())
        );
    }
    Ok(())
}

async fn round(program: &Path, failure: Failure, seed: u64) -> Result<Duration> {
    let dir = tempfile::tempdir()?;
    let flags = format!("--dead-after-ms={}", HELD.as_millis());
    let options = LocalOptions {
        preload: true,
        seed,
        ..local_options(program, dir.path(), &flags)
    };
    let spares = ["zone-a", "zone-b", "zone-c"].map(str::to_owned);
    let cluster = LocalCluster::start_with_spares(options, &spares).await?;
    let mut trial = Trial::prepare(&cluster, program).await?;
    let time = trial.measure(failure, seed).await;
    cluster.shut_down().await;
    time
}

fn execute(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {error}");
    Ok(())
}

struct Trial<'a> {
    cluster: &'a LocalCluster,
    program: &'a Path,
    victim: u64,
    /// The data directory of the node that the failure hits.
    dir: PathBuf,
    is_mounted: bool,
    /// The nodes that must work at the end.
    working: Vec<u64>,
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        // If this program was interrupted by a signal, the node still runs. A lazy unmount does not wait for it.
        if self.is_mounted
            && let Err(error) = execute(Command::new("umount").arg("-l").arg(&self.dir))
        {
            eprintln!("{error}");
        }
    }
}

impl<'a> Trial<'a> {
    async fn prepare(cluster: &'a LocalCluster, program: &'a Path) -> Result<Self> {
        let first = &cluster.nodes()[0].direct;
        let client = Client::builder().endpoints([first]).connect().await?;
        let puts = (0..KEYS).map(async |n| client.put(format!("key-{n}"), vec![7; 256]).await);
        let puts = stream::iter(puts).buffer_unordered(64);
        puts.try_for_each(async |_| Ok(())).await?;
        let victim = client.admin().status(first).await?.leader;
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

    async fn measure(&mut self, failure: Failure, seed: u64) -> Result<Duration> {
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
                ensure!(
                    begun.elapsed() < 40 * HELD,
                    "the cluster does not heal: {why:#}"
                );
                sleep(Duration::from_millis(50)).await;
            }
            Ok(begun.elapsed())
        };
        let time = time.await;
        writer.abort();
        time
    }

    /// Injects a failure and returns when it has ended. The caller restarts the nodes that are still down.
    async fn inflict(&mut self, failure: Failure, seed: u64) -> Result<()> {
        let (cluster, victim, dir) = (self.cluster, self.victim, &self.dir.clone());
        let (next, last) = (victim % 3 + 1, (victim + 1) % 3 + 1);
        let killed = async || cluster.kill(victim).await;
        let syncs = async |delay, fail| {
            cluster.set_syncs(victim, SyncFault { delay, fail }).await?;
            sleep(HELD).await;
            cluster.set_syncs(victim, SyncFault::default()).await
        };
        match failure {
            Failure::ProcessKilled => killed().await?,
            Failure::ZoneLost => self.cut(&[next, last], &[next, last]).await?,
            Failure::PartialPartition => self.cut(&[next], &[next]).await?,
            Failure::OneWayPartition => self.cut(&[], &[next, last]).await?,
            Failure::DiskEmpty => _ = killed().await.and_then(|()| damage::wipe(dir))?,
            Failure::LogLost => _ = killed().await.and_then(|()| damage::lose_log(dir))?,
            Failure::DiskFull => self.fill_disk().await?,
            Failure::DiskStalled => syncs(HELD, false).await?,
            Failure::DiskErrors => syncs(Duration::ZERO, true).await?,
            Failure::BitInLog => {
                killed().await?;
                damage::flip_bit_in_log_tail(dir, &mut StdRng::seed_from_u64(seed))?;
            }
            Failure::BitInState => {
                cluster.stop(victim).await?;
                let (_, path) = largest_file(&dir.join("state"))?;
                let mut bytes = fs::read(&path)?;
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                fs::write(path, bytes)?;
            }
            Failure::OldCopy => {
                killed().await?;
                let copy = damage::copy(dir)?;
                cluster.start(victim).await?;
                sleep(HELD).await;
                killed().await.and_then(|()| damage::put_back(&copy, dir))?;
            }
            Failure::DeadWithSpare | Failure::DeadWithoutSpare => {
                let spare = SPARE + victim - 1;
                self.working = vec![next, last, spare];
                if failure == Failure::DeadWithSpare {
                    cluster.join(spare).await?;
                    sleep(HELD).await;
                    killed().await?;
                } else {
                    killed().await?;
                    sleep(2 * HELD).await;
                    cluster.join(spare).await?;
                }
            }
            Failure::ReplicaDiffers => {
                cluster.stop(victim).await?;
                let alter = ["debug", "alter-key", "--key", "key-5000", "--data-dir"];
                execute(Command::new(self.program).args(alter).arg(dir))?;
            }
            Failure::ClockJump => {
                let jump = ClockFault {
                    offset_seconds: 86_400.0,
                    drift: 0.0,
                };
                cluster.set_clock(victim, jump).await?;
            }
            Failure::QuorumLost => {
                for node in [next, last, victim] {
                    cluster.kill(node).await?;
                }
                let recover = ["recover", "--confirm", "accept the loss", "--data-dir"];
                execute(Command::new(self.program).args(recover).arg(dir))?;
                cluster.start(victim).await?;
                self.working = vec![victim, SPARE + next - 1, SPARE + last - 1];
                cluster.join(self.working[1]).await?;
                cluster.join(self.working[2]).await?;
            }
        }
        Ok(())
    }

    /// Cuts the links from the victim to the nodes `to`, and from the nodes `from` to the victim, for `HELD`.
    async fn cut(&self, to: &[u64], from: &[u64]) -> Result<()> {
        let sent = to.iter().map(|node| (self.victim, *node));
        let pairs = sent.chain(from.iter().map(|node| (*node, self.victim)));
        let fault = LinkFault {
            cut: true,
            ..LinkFault::default()
        };
        let links = pairs.map(|(from, to)| {
            let (from, to) = (End::Node(from), End::Node(to));
            (Link { from, to }, fault)
        });
        self.cluster.set_links(&links.collect::<Vec<_>>()).await?;
        sleep(HELD).await;
        Ok(self.cluster.heal_links().await?)
    }

    /// Moves the victim's data to a small tmpfs and keeps it full for `HELD`. Needs root.
    async fn fill_disk(&mut self) -> Result<()> {
        self.cluster.stop(self.victim).await?;
        let copy = damage::copy(&self.dir)?;
        let mount = ["-t", "tmpfs", "-o", "size=256m", "holdfast"];
        execute(Command::new("mount").args(mount).arg(&self.dir))?;
        self.is_mounted = true;
        execute(
            Command::new("cp")
                .arg("-a")
                .arg(copy.join("."))
                .arg(&self.dir),
        )?;
        self.cluster.start(self.victim).await?;
        sleep(HELD).await;
        let ballast = self.dir.join("ballast");
        let filled = std::io::copy(&mut std::io::repeat(1), &mut fs::File::create(&ballast)?);
        ensure!(filled.is_err(), "the disk did not fill");
        sleep(HELD).await;
        Ok(fs::remove_file(ballast)?)
    }

    async fn check_redundancy(&self, failure: Failure) -> Result<()> {
        for node in &self.working {
            if !self.cluster.is_running(*node).await {
                self.cluster.start(*node).await?;
            }
        }
        let other = self.working.iter().find(|node| **node != self.victim);
        let client = self.client(*other.context("no other node")?)?;
        let list = client.admin().node_list().await?;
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
            // Read all keys, so that any damaged or altered record is detected.
            let read = self.client(*node)?.get("key-").prefix().serializable();
            let read = read.revision(written.revision - 1).await?;
            let is_intact = read.kvs.iter().all(|kv| kv.value[..] == [7; 256]);
            ensure!(is_intact && read.kvs.len() == KEYS, "node {node} differs");
            let answered = read.header.context("no header")?.member_id;
            let is_voter =
                |status: &&MemberStatus| status.member.as_ref().is_some_and(|m| m.id == answered);
            ensure!(voters.iter().any(is_voter), "node {node} is not a voter");
        }
        if failure == Failure::ReplicaDiffers {
            let events = client.admin().events(None).await?.events;
            ensure!(
                events.iter().any(|event| event.text.contains("rebuilt")),
                "the replica is not rebuilt"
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
