//! The second phase of a run: a quorum that works must serve, although all other faults last. TigerBeetle's simulator has
//! such a phase too, and calls the quorum the *core*.
//!
//! ```text
//!   faults, one after the other ─▶ choose a core, repair only that ─▶ probes through its full nodes
//!                                                                      └─▶ sometimes again, while a write fills the links
//! ```
//!
//! The bound is 5 s, plus ten times the sum of the core's longest round trip and its longest sync. No full node of the
//! core may go longer without an answered write, read or keep-alive.

mod core;
mod probes;

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use holdfast_consensus::raft::NodeId;
use rand::{random_bool, random_range};
use tokio::time::sleep;

use self::{core::Core, probes::Request};
use crate::{
    clients::Clients,
    cluster::{Cluster, deadline},
    determinism::TICK,
    faults::{self, Fault, any},
    node::Timers,
};

/// The faults that leave a quorum, or that the repair of the core ends. A repeated one is more likely.
const LASTING_FAULTS: [Fault; 14] = [
    Fault::Crash,
    Fault::Isolate,
    Fault::Partition,
    Fault::CutLink,
    Fault::CutZones,
    Fault::CutOneWay,
    Fault::Firewall,
    Fault::LargePacketsLost,
    Fault::LargePacketsLost,
    Fault::ThinLinks,
    Fault::Loss,
    Fault::Jitter,
    Fault::SlowSyncs,
    Fault::HungDisk,
];

/// The bandwidth of a leader's links while a write fills them.
const CONGESTED_BYTES_PER_SECOND: u64 = 50_000;
/// With a longer bound, a write that outlasts it would be too large for a cheap run.
const CONGESTED_BOUND_MAX: Duration = Duration::from_secs(12);

/// Plays the phase, and returns its summary.
pub async fn check(cluster: &mut Cluster, clients: &Arc<Clients>) -> Result<String> {
    inject_lasting_faults(cluster, clients).await?;
    let core = Core::choose(cluster);
    core.repair(cluster).await?;
    let (nodes, bound) = (core.full_nodes(), core.bound(cluster));
    let timeline = &clients.network.timeline;
    timeline.note(format_args!(
        "the core is {:?}; nodes {nodes:?} must serve within {bound:.1?}",
        core.members
    ));
    // Some runs go on until the long timeouts have fired.
    let time = Duration::from_secs(any([2, 2, 2, 2, 2, 12]));
    let gap = probes::run(clients, &nodes, &Request::ALL, time, bound).await?;

    let leader = cluster.network.leader().map(|it| it.id.node);
    if let Some(leader) = leader.filter(|it| nodes.contains(it))
        && bound <= CONGESTED_BOUND_MAX
        && random_bool(0.12)
    {
        check_congested(clients, leader, &nodes, bound).await?;
    }
    Ok(format!("longest gap {gap:.1?} of {bound:.1?}"))
}

async fn inject_lasting_faults(cluster: &mut Cluster, clients: &Arc<Clients>) -> Result<()> {
    let network = cluster.network.clone();
    let mut faults = Vec::new();
    if cluster.settings.timers == Timers::Default {
        faults.extend(random_bool(0.2).then_some(Fault::Distance));
        faults.extend(random_bool(0.2).then_some(Fault::SlowSyncsEverywhere));
    }
    // An arbiter is there for the loss of the link between the two other zones.
    let splits_zones = network.layout.arbiter.is_some() && random_bool(0.5);
    if splits_zones {
        faults.extend([Fault::ThinLinks, Fault::CutZones]);
        // Placement keeps the leader at home.
        let home = network.layout.election_order()[0];
        if let Some(leader) = network.leader() {
            drop(leader.group.hand_over(Some(home), deadline()).await);
        }
    } else {
        faults.extend((0..any([0, 1, 1, 1, 2, 3])).map(|_| any(LASTING_FAULTS)));
    }
    for fault in faults {
        sleep(random_range(0..700) * TICK).await;
        faults::inject(cluster, fault, faults::victim(&network, 0.6)).await?;
        if fault == Fault::CutZones {
            // One side falls far behind. To catch up, it needs a leader that stays.
            sleep(random_range(0..700) * TICK).await;
            write_in_background(clients, faults::victim(&network, 1.0), 600_000);
            sleep(random_range(0..1_000) * TICK).await;
        }
    }
    // Random resets are there to lose messages in the first phase. A link that loses packets for long only makes TCP slow.
    let links = &network.links;
    links.change(links.all(), |it| it.loss_resets = false);
    sleep(random_range(0..1_500) * TICK).await;
    if random_bool(if splits_zones { 0.8 } else { 0.4 }) {
        faults::inject(cluster, Fault::Crash, faults::victim(&network, 1.0)).await?;
    }
    Ok(())
}

/// Checks that reads and keep-alives go on while one write needs the leader's links for longer than the bound.
async fn check_congested(
    clients: &Arc<Clients>,
    leader: NodeId,
    nodes: &[NodeId],
    bound: Duration,
) -> Result<()> {
    let (network, time) = (&clients.network, bound + Duration::from_secs(1));
    let links = network.layout.others(leader).map(|to| (leader, to));
    let rate = CONGESTED_BYTES_PER_SECOND;
    network
        .links
        .change(links, |it| it.bytes_per_second = Some(rate));
    write_in_background(clients, leader, (rate as f64 * time.as_secs_f64()) as usize);
    let requests = [Request::Read, Request::KeepAlive];
    probes::run(clients, nodes, &requests, time, bound).await?;
    Ok(())
}

fn write_in_background(clients: &Arc<Clients>, node: NodeId, bytes: usize) {
    let (timeline, writer) = (&clients.network.timeline, clients.clone());
    timeline.note(format_args!("node {node} gets a write of {bytes} bytes"));
    clients.spawn(async move { drop(writer.send(node, &writer.new_write(), bytes).await) });
}
