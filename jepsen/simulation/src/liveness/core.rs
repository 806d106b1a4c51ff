//! Chooses the quorum that must serve, and ends the faults that keep it from working.

use std::time::Duration;

use anyhow::Result;
use holdfast_consensus::raft::NodeId;
use holdfast_detector::Voters;

use crate::{
    cluster::Cluster,
    faults::{HUNG, any},
    layout::Layout,
    network::links::{Link, LinkFaults, between},
};

/// The links of the core carry all that a run has written in a fraction of the bound.
const BYTES_PER_SECOND_MIN: u64 = 1_000_000;

/// A quorum of the voters, with at least one full node.
pub struct Core {
    layout: Layout,
    voters: Voters,
    pub members: Vec<NodeId>,
}

impl Core {
    /// Mostly chooses a quorum that needs the fewest repairs, so that the faults stay.
    pub fn choose(cluster: &Cluster) -> Self {
        let (layout, voters) = (cluster.network.layout, cluster.voters.clone());
        let subsets = (0..1 << voters.len()).map(|bits: u32| {
            let chosen = voters.iter().enumerate();
            let chosen = chosen.filter(|(at, _)| bits & (1 << at) != 0);
            Self {
                layout,
                voters: voters.clone(),
                members: chosen.map(|(_, node)| *node).collect(),
            }
        });
        let mut cores = Vec::from_iter(subsets.filter(|core| {
            voters.is_quorum(|node| core.members.contains(&node)) && !core.full_nodes().is_empty()
        }));
        if rand::random_bool(0.8) {
            let fewest = cores.iter().map(|core| core.repairs(cluster)).min();
            cores.retain(|core| Some(core.repairs(cluster)) == fewest);
        }
        any(cores)
    }

    pub fn full_nodes(&self) -> Vec<NodeId> {
        let members = self.members.iter().copied();
        members.filter(|node| self.layout.is_full(*node)).collect()
    }

    pub fn bound(&self, cluster: &Cluster) -> Duration {
        let links = self.links().into_iter();
        let round_trip = links.map(|it| cluster.network.links.round_trip(it)).max();
        let syncs = self
            .members
            .iter()
            .map(|it| cluster.nodes[it].longest_sync());
        let pace = round_trip.unwrap_or_default() + syncs.max().unwrap_or_default();
        Duration::from_secs(5) + 10 * pace
    }

    /// Makes the members work and reach each other. They stay as distant and as slow as they are.
    pub async fn repair(&self, cluster: &mut Cluster) -> Result<()> {
        cluster.network.links.change(self.links(), repair_link);
        for member in &self.members {
            let node = cluster.node(*member);
            if node.longest_sync() == HUNG {
                node.set_sync_times(Duration::ZERO, Duration::ZERO);
            }
            node.start().await?;
        }
        self.connect_rivals(cluster);
        Ok(())
    }

    /// Connects the core to each other node that can lead a quorum, unless one full voter reaches all that work.
    ///
    /// A node serves only while it reaches the leader. If two quorums work and no leader suits both, the cluster cannot know
    /// which of them is the core.
    fn connect_rivals(&self, cluster: &Cluster) {
        let links = &cluster.network.links;
        let reaches = |from: NodeId, to: NodeId| {
            let is_open =
                links.faults((from, to)).carries_all() && links.faults((to, from)).cut.is_none();
            works(cluster, from) && works(cluster, to) && (from == to || is_open)
        };
        let voters = self.voters.iter().copied();
        let rivals = voters.clone().filter(|node| {
            !self.members.contains(node) && self.voters.is_quorum(|to| reaches(*node, to))
        });
        let rivals = Vec::from_iter(rivals);
        let reaches_all = |node: NodeId| {
            let mut others = voters.clone().filter(|it| works(cluster, *it));
            others.all(|other| reaches(node, other) && reaches(other, node))
        };
        if !self.full_nodes().into_iter().any(reaches_all) {
            links.change(between(rivals, self.members.clone()), repair_link);
        }
    }

    fn links(&self) -> Vec<Link> {
        between(self.members.clone(), self.members.clone())
    }

    fn repairs(&self, cluster: &Cluster) -> usize {
        let is_broken = |link: &Link| !cluster.network.links.faults(*link).carries_all();
        let nodes = self.members.iter().filter(|node| !works(cluster, **node));
        nodes.count() + self.links().into_iter().filter(is_broken).count()
    }
}

fn works(cluster: &Cluster, node: NodeId) -> bool {
    cluster.network.process(node).is_some() && cluster.nodes[&node].longest_sync() < HUNG
}

fn repair_link(faults: &mut LinkFaults) {
    let rate = faults.bytes_per_second;
    *faults = LinkFaults {
        round_trip: faults.round_trip,
        bytes_per_second: rate.map(|rate| rate.max(BYTES_PER_SECOND_MIN)),
        ..LinkFaults::default()
    };
}
