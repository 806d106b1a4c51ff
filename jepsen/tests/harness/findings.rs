//! Compares the verdict of `holdfastctl status --check` with each fault that the harness can cause.
//!
//! Each fault gets a cluster of its own, with a writer. `FAULTS=kill-one,wipe` selects some.

use std::{env, path::Path, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use holdfast_health::Kind::{self, *};
use holdfast_jepsen::{
    cluster::{
        Cluster,
        local::{LocalCluster, LocalOptions},
        target::Target,
    },
    fault::{names::FAULTS, target::Target as Nodes},
    history::{Phase, What, jsonl::Recorder, keyspace_name},
    nemesis::{
        ActiveFaults, Fault, Nemesis, Observer, Plan,
        schedule::{Shared, run_nemesis},
    },
};
use rand::{Rng, SeedableRng, rngs::StdRng};
use serde_json::Value;
use tokio::{
    process::Command,
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::nodes::{self, MACHINE, holdfast};

/// A timeout that is long enough to inject or heal the slowest fault.
const PATIENCE: Duration = Duration::from_secs(180);
const VERDICT_WITHIN: Duration = Duration::from_secs(60);
/// How long the status must stay healthy, because a fault may take some seconds to show.
const GOOD_FOR: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CLUSTERS_AT_ONCE: usize = 3;

/// What `status --check` must report while a fault lasts. After each fault, it must report a healthy cluster.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Findings(&'static [Kind]),
    /// No node can answer, so the command fails without findings.
    NoAnswer,
    /// The cluster keeps its guarantees, or has healed itself before the fault counts as injected.
    Good,
}

fn expected(fault: Fault) -> Expected {
    use Fault::*;
    match fault {
        Kill(Nodes::All) | Power(Nodes::All) | Pause(Nodes::All) => Expected::NoAnswer,
        KillStaggered | KillLeaderLast | PowerStalled => Expected::NoAnswer,
        Kill(Nodes::Majority) | Pause(Nodes::Majority) => {
            Expected::Findings(&[KeyspaceDown, NodeDown])
        }
        Kill(Nodes::Zone) | Pause(Nodes::Zone) | Power(Nodes::Zone) | ZoneCut => {
            Expected::Findings(&[ZoneLost, NodeDown, KeyspaceAtRisk])
        }
        Kill(_) | Pause(_) | Power(_) | KillSilently | LaggingCandidate | FailFsync => {
            Expected::Findings(&[NodeDown, KeyspaceAtRisk])
        }
        IsolateOne | PartitionOne | PartitionLeader | PartitionHalves | PartitionOneWay => {
            Expected::Findings(&[NodeDown, KeyspaceAtRisk])
        }
        // Each node is up, but the loss of one more would stop a keyspace.
        PartitionRing | PartitionDirection | DirectionFollowers | DirectionFromLeader
        | DirectionToLeader | LoseAnswers => Expected::Findings(&[LinkDown]),
        LargePackets(_) | HangDisk | SlowInstall => Expected::Findings(&[KeyspaceAtRisk]),
        SlowDisksFailover => Expected::Findings(&[DiskSlow, NodeDown]),
        // The fault leaves no free byte on the disk, so the node exits.
        FullDisk(Nodes::All) => Expected::NoAnswer,
        FullDisk(_) => Expected::Findings(&[NodeDown, KeyspaceAtRisk]),
        PartitionClients | ClockJump | ClockSkew => Expected::Findings(&[NodeFaulty]),
        ZoneFlap | Loss => Expected::Findings(&[LinkSlow]),
        ZoneSlow | SlowLink | SlowBandwidth | Reset | SlowFsync(_) | StallDisk(_) | FullLog
        | IdleConnections | BusyMachine => Expected::Good,
        TearLog | TruncateLog | FlipBit | Wipe | LoseLog | OldCopyFollower | OldCopyLeader => {
            Expected::Good
        }
        Restart(_) | Upgrade | Compact | Defrag | FlipSwitches | MoveLeader | MoveHome
        | ChangeVoters | Join | Remove => Expected::Good,
    }
}

/// Starts a cluster that supports `fault`.
async fn start(fault: Fault, dir: &Path) -> Arc<dyn Cluster> {
    let mut options = LocalOptions {
        preload: true,
        power_cuts: fault.cuts_power(),
        ..nodes::plain(Target::Holdfast, holdfast(), dir)
    };
    let mut spares = Vec::new();
    match fault {
        Fault::ChangeVoters => options.nodes = 5,
        Fault::Remove => (options.nodes, options.zones) = (4, Some(3)),
        Fault::Join => spares.push("zone-a".to_owned()),
        Fault::Upgrade => options.set_up.old_bin = Some(holdfast()),
        Fault::FullDisk(_) => options.set_up.disk_images = true,
        Fault::SlowInstall => options.extra_args = vec!["--log-entries-max=20".to_owned()],
        _ => {}
    }
    Arc::new(
        LocalCluster::start_with_spares(options, &spares)
            .await
            .unwrap(),
    )
}

/// Writes incompressible values through each node.
fn write(cluster: &dyn Cluster, keyspace: &str) -> JoinSet<()> {
    let mut writers = JoinSet::new();
    for node in cluster.nodes() {
        let client = nodes::client(&node.direct, Duration::from_secs(2));
        let clients = [client.keyspace(keyspace).unwrap(), client];
        let mut rng = StdRng::seed_from_u64(node.id);
        writers.spawn(async move {
            for client in clients.iter().cycle() {
                let mut value = vec![0; Fault::LargePackets(Nodes::One).value_bytes_min()];
                rng.fill_bytes(&mut value);
                let _ = client.put("key", value).await;
                sleep(Duration::from_millis(200)).await;
            }
        });
    }
    writers
}

async fn check_status(cluster: &dyn Cluster, expected: Expected) -> Result<(), String> {
    let endpoints = Vec::from_iter(cluster.nodes().iter().map(|it| it.direct.as_str()));
    let mut command = Command::new(holdfast_testing::program("holdfastctl"));
    command.args([
        "--endpoints",
        &endpoints.join(","),
        "-o",
        "json",
        "status",
        "--check",
    ]);
    let output = command.output().await.unwrap();
    let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let findings = status["findings"].as_array().cloned().unwrap_or_default();
    let has = |kind: &Kind| findings.iter().any(|it| it["kind"] == kind.name());
    let is_right = match expected {
        Expected::Findings(kinds) => !output.status.success() && kinds.iter().all(has),
        Expected::NoAnswer => !output.status.success() && findings.is_empty(),
        Expected::Good => output.status.success(),
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    let seen = || {
        format!(
            "expected {expected:?}, got {}: {} {errors}",
            output.status, status["findings"]
        )
    };
    is_right.then_some(()).ok_or_else(seen)
}

async fn stays_good(cluster: &dyn Cluster) -> Result<(), String> {
    let end = Instant::now() + GOOD_FOR;
    while Instant::now() < end {
        check_status(cluster, Expected::Good).await?;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Repeats `probe` until it succeeds. On timeout it does not panic, so that one run shows every wrong verdict.
async fn until(
    patience: Duration,
    probe: impl AsyncFn() -> Result<(), String>,
) -> Result<(), String> {
    let deadline = Instant::now() + patience;
    loop {
        match probe().await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

fn has_reached(recorder: &Recorder, phase: Phase) -> Result<(), String> {
    recorder.with_events(|events| {
        let is_it = |what: &What| matches!(what, What::Fault(it) if it.phase == phase);
        let has_reached = events.iter().any(|it| is_it(&it.what));
        has_reached
            .then_some(())
            .ok_or_else(|| format!("not {phase:?}: {events:?}"))
    })
}

async fn compare(fault: Fault, cluster: &Arc<dyn Cluster>, dir: &Path) -> Result<(), String> {
    let observer = Observer::new(cluster.nodes())
        .unwrap()
        .of_keyspaces(vec![1]);
    let (client, keyspace) = (observer.client().with_timeout(PATIENCE), keyspace_name(1));
    client
        .create_keyspace(&keyspace, Default::default())
        .await
        .unwrap();
    let _writers = write(&**cluster, &keyspace);
    let until_status = async |expected| {
        until(VERDICT_WITHIN, async || {
            check_status(&**cluster, expected).await
        })
        .await
    };
    until_status(Expected::Good)
        .await
        .map_err(|why| format!("before: {why}"))?;

    let recorder = Arc::new(Recorder::create(&dir.join("history.jsonl")).unwrap());
    let shared = Shared {
        active: ActiveFaults::new(cluster.clone(), observer),
        recorder: recorder.clone(),
        plan: Plan {
            interval: Duration::from_secs(1),
            hold: 10 * PATIENCE,
            seed: 1,
        },
        faults: 1.into(),
        turn: Default::default(),
        queue: Default::default(),
    };
    let nemesis = Nemesis::parse_list(fault.name())?.remove(0);
    let (stop, stopped) = watch::channel(false);
    let running = tokio::spawn(run_nemesis(Arc::new(shared), nemesis, 0, stopped));
    let during = async {
        until(PATIENCE, async || has_reached(&recorder, Phase::Broken)).await?;
        match expected(fault) {
            Expected::Good => until(VERDICT_WITHIN, async || stays_good(&**cluster).await).await,
            other => until_status(other).await,
        }
    };
    let during = during.await;
    stop.send_replace(true);
    running.await.unwrap();
    during.map_err(|why| format!("during: {why}"))?;
    has_reached(&recorder, Phase::Healed)?;
    until_status(Expected::Good)
        .await
        .map_err(|why| format!("after: {why}"))
}

mod needs_mount {
    use super::*;

    /// Lets this thread run before the nodes. It carries their links, so its wait for a CPU would be a slow link.
    fn outrank_nodes() {
        const NICE: i32 = -10;
        let policy = libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK;
        // SAFETY: the pointer is valid during the call, and 0 is the calling thread.
        unsafe {
            libc::sched_setscheduler(0, policy, &libc::sched_param { sched_priority: 0 });
            libc::setpriority(libc::PRIO_PROCESS, 0, NICE);
        }
    }

    #[test]
    #[ignore = "needs root, for the disk images"]
    fn the_findings_of_each_fault_appear_and_go() {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.enable_all().on_thread_start(outrank_nodes);
        runtime.build().unwrap().block_on(compare_all());
    }

    async fn compare_all() {
        let _alone = MACHINE.write().await;
        let selected = env::var("FAULTS").unwrap_or_default();
        let is_selected = |name| selected.is_empty() || selected.split(',').any(|it| it == name);
        let rows = FAULTS.iter().filter(|(name, ..)| is_selected(*name));
        let results = stream::iter(rows).map(async |(name, fault, _)| {
            let dir = tempfile::tempdir().unwrap();
            let cluster = start(*fault, &dir.path().join("cluster")).await;
            let result = compare(*fault, &cluster, dir.path()).await;
            cluster.shut_down().await;
            println!("{name}: {result:?}");
            result.map_err(|why| format!("{name}: {why}"))
        });
        let results: Vec<_> = results.buffer_unordered(CLUSTERS_AT_ONCE).collect().await;
        assert!(!results.is_empty(), "FAULTS names no fault");
        let wrong = Vec::from_iter(results.into_iter().filter_map(Result::err));
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
