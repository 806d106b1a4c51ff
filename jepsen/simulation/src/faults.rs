//! Injects random faults. They overlap, and follow each other faster than the cluster recovers.

use std::time::{Duration, Instant};

use anyhow::Result;
use holdfast_consensus::raft::{MemberChange, NodeId};
use holdfast_host::task::spawn;
use rand::{random_bool, random_range, seq::IteratorRandom};
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, change_members, deadline, voter},
    determinism::TICK,
    network::{Network, Process},
};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    /// A node crashes during a slow sync, and returns while another node is cut off.
    CrashInSync,
    Isolate,
    Partition,
    CutOneWay,
    Loss,
    Jitter,
    SlowSyncs,
    Transfer,
    /// Several leaders in a row are cut off soon after their election. Their logs then end differently.
    ShortTerms,
    ChangeMembers,
}

const FAULTS: [Fault; 11] = [
    Fault::Crash,
    Fault::CrashInSync,
    Fault::Isolate,
    Fault::Partition,
    Fault::CutOneWay,
    Fault::Loss,
    Fault::Jitter,
    Fault::SlowSyncs,
    Fault::Transfer,
    Fault::ShortTerms,
    Fault::ChangeMembers,
];

/// Returns one of `choices` at random.
pub fn any<T>(choices: impl IntoIterator<Item = T>) -> T {
    let choice = choices.into_iter().choose(&mut rand::rng());
    choice.expect("there is a choice")
}

/// Injects faults until `end`, and returns their number.
pub async fn inject_until(cluster: &mut Cluster, end: Instant) -> Result<u64> {
    // A run with few kinds of faults repeats them often, and so reaches states that an even mix does not.
    let kinds = FAULTS
        .into_iter()
        .sample(&mut rand::rng(), random_range(1..=6));
    let mut injected = 0;
    while Instant::now() < end {
        sleep(random_range(0..300) * TICK).await;
        if random_bool(0.4) {
            tracing::info!("all faults end");
            cluster.heal().await?;
            sleep(random_range(0..300) * TICK).await;
        }
        inject(cluster, *any(&kinds)).await?;
        injected += 1;
    }
    Ok(injected)
}

async fn inject(cluster: &mut Cluster, fault: Fault) -> Result<()> {
    let network = cluster.network.clone();
    let (nodes, leader) = (network.layout.nodes(), network.leader());
    let node = match &leader {
        Some(leader) if random_bool(0.4) => leader.id.node,
        _ => any(nodes.clone()),
    };
    let other = any(nodes.filter(|it| *it != node));
    tracing::info!(?fault, node, other);
    match fault {
        Fault::Crash => cluster.node(node).crash().await?,
        Fault::CrashInSync => {
            cluster
                .node(node)
                .set_sync_times(Duration::ZERO, 400 * TICK);
            cut_off(&network, &[other]);
            sleep(random_range(0..200) * TICK).await;
            cluster.node(node).crash().await?;
            cluster.heal().await?;
            cut_off(&network, &[node, other]);
        }
        Fault::Isolate => cut_off(&network, &[node]),
        Fault::Partition => cut_off(&network, &[node, other]),
        Fault::CutOneWay => network.faults.lock().cut.extend([(node, other)]),
        Fault::Loss => network.faults.lock().loss = random_range(0.0..0.1),
        Fault::Jitter => network.faults.lock().jitter_ms = random_range(1..100),
        Fault::SlowSyncs => cluster
            .node(node)
            .set_sync_times(Duration::ZERO, random_range(1..300) * TICK),
        Fault::Transfer => {
            spawn(async move { leader?.group.hand_over(Some(other), deadline()).await.ok() });
        }
        Fault::ShortTerms => short_terms(&network).await,
        Fault::ChangeMembers => {
            if let Some(leader) = leader {
                let change = member_change(&network, &leader, other);
                spawn(change_members(leader, change));
            }
        }
    }
    Ok(())
}

/// Cuts all links between `side` and the other nodes.
fn cut_off(network: &Network, side: &[NodeId]) {
    for outside in network.layout.nodes().filter(|it| !side.contains(it)) {
        let links = side.iter().flat_map(|it| [(*it, outside), (outside, *it)]);
        network.faults.lock().cut.extend(links);
    }
}

async fn short_terms(network: &Network) {
    network.faults.lock().jitter_ms = 20;
    let log_ends = |leader: NodeId| {
        let followers = network.layout.nodes().filter(|node| *node != leader);
        let followers = followers.filter_map(|node| network.process(node));
        Vec::from_iter(followers.map(|it| it.group.log().state().last))
    };
    let leader = || network.leader().map(|it| it.id.node);
    for _ in 0..5 {
        let Some(old) = leader() else { return };
        // Cut the leader off either before any of its entries arrives, or just after the first one.
        if random_bool(0.5) {
            let before = log_ends(old);
            wait_briefly(|| log_ends(old) != before).await;
        }
        tracing::info!(old, "the leader is cut off");
        network.faults.lock().cut.clear();
        cut_off(network, &[old]);
        wait_briefly(|| leader().is_some_and(|new| new != old)).await;
    }
}

async fn wait_briefly(condition: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(1);
    while !condition() && Instant::now() < end {
        sleep(TICK).await;
    }
}

fn member_change(network: &Network, leader: &Process, node: NodeId) -> MemberChange {
    let status = leader.group.status();
    let members = [status.voters, status.learners.clone()].concat();
    if !status.joining.is_empty() {
        MemberChange::End
    } else if !members.contains(&node) {
        MemberChange::AddLearner(node, voter(&network.layout, node))
    } else if status.learners.contains(&node) && random_bool(0.3) {
        MemberChange::RemoveLearner(node)
    } else {
        let others = members.into_iter().filter(|it| *it != leader.id.node);
        let others = others.sample(&mut rand::rng(), any([0, 1, 2, 2, 2, 4]));
        MemberChange::Voters(others.into_iter().chain([leader.id.node]).collect())
    }
}
