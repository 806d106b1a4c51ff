//! Builds the placement reports for operators. Any node can serve them.
//!
//! ```text
//!   overview, what_if   this node asks all others itself: it needs no leader and no quorum
//!   explain             this node asks the controller, because only the controller knows what it waits for
//! ```
//!
//! The list of keyspaces comes from this node's own replica. So reports work when the registry has lost its quorum,
//! which is when operators need them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::{NodeId, TransportError};
use holdfast_placement::{
    Cluster, Health, Home, Memory, Observation, Observed, Outlook, risks, what_if,
};
use holdfast_proto::{
    peer,
    v1::{
        self, Explanation, Keyspace, KeyspaceOutlook, NodeHealth, OverviewResponse, PlacedKeyspace,
        PlacedNode, ReplicaLag, SurvivalGoal, WhatIfResponse, WriteOutlook, ZoneDistance,
    },
};

use super::{
    PlacementPeers, is_placed,
    local_view::{LocalView, explanation, micros},
    observe::Observer,
};
use holdfast_keyspace::{ChangeError, Registry, SYSTEM_GROUP, placement_spec};

/// Why a placement report cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// The registry cannot be read, or lacks the keyspace.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The system group has no leader.
    #[error(
        "the system group has no leader, so no placement controller runs: see `holdfastctl status` for nodes that \
         are down"
    )]
    NoController,
    /// The node that runs the placement controller did not answer.
    #[error(
        "node {node} runs the placement controller and did not answer in time: {why}; ask again: another node \
         takes over if it is down"
    )]
    Silent {
        /// The member id of the system group's leader.
        node: NodeId,
        /// The error of the request.
        why: TransportError,
    },
    /// The placement controller has not observed the keyspace yet.
    #[error("{0}; ask again in a second")]
    NotYet(String),
    /// A what-if request names a zone or a node that does not exist.
    #[error("lost = {0}")]
    UnknownTarget(String),
}

/// Builds placement reports for operators: the overview, explanations and what-if analyses.
pub struct Reports {
    /// The member id of this node.
    pub node: NodeId,
    /// This node's groups, and the controller's last pass if it runs here.
    pub here: Arc<LocalView>,
    /// Provides the list of keyspaces.
    pub registry: Arc<Registry>,
    /// Sends placement requests to other nodes.
    pub peers: Arc<dyn PlacementPeers>,
    /// Collects the state of all nodes and keyspaces for each report.
    pub observer: Arc<Observer>,
}

/// All keyspaces with their observed state.
struct ClusterState {
    /// Sorted by name.
    keyspaces: Vec<Keyspace>,
    observed: Observed,
    /// The nodes that have reported their groups in time.
    reporting: BTreeSet<NodeId>,
}

impl ClusterState {
    fn seen(&self, keyspace: &Keyspace) -> &Observation {
        let seen = self.observed.keyspaces.get(&keyspace.group_id);
        seen.expect("every keyspace was observed")
    }

    /// Marks each keyspace as needing `system` for its permissions, unless it serves with stale rights.
    fn count_rights(&mut self) {
        for keyspace in &self.keyspaces {
            let settings = keyspace.settings.as_ref();
            let serves_alone = keyspace.group_id == SYSTEM_GROUP
                || settings.is_some_and(|it| it.serves_stale_rights());
            if let Some(seen) = self.observed.keyspaces.get_mut(&keyspace.group_id)
                && !serves_alone
            {
                seen.rights_from = Some(SYSTEM_GROUP);
            }
        }
    }

    fn risks(&self) -> BTreeMap<u64, Vec<String>> {
        let mut by_group: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for risk in risks(&self.observed) {
            by_group.entry(risk.keyspace).or_default().push(risk.what);
        }
        let cluster = &self.observed.cluster;
        for keyspace in &self.keyspaces {
            if !has_survival_goal(keyspace, cluster) {
                let seen = self.seen(keyspace);
                let mut risks = Vec::from_iter(seen.writes_refused.map(|why| why.to_string()));
                if seen.leader.is_none() {
                    risks.push("no leader: writes wait for an election".to_owned());
                }
                by_group.insert(keyspace.group_id, risks);
            }
        }
        by_group
    }
}

/// Returns whether a keyspace has a survival goal. Without an explicit goal, it has one only if the cluster has at
/// least three nodes.
fn has_survival_goal(keyspace: &Keyspace, cluster: &Cluster) -> bool {
    let voting = cluster
        .nodes
        .keys()
        .filter(|id| !cluster.readers.contains(id));
    states_goal(keyspace) || voting.count() >= 3
}

/// Returns the goal that a keyspace has chosen, or that follows from the zones. `system` and `default` have none by
/// default: they survive as much as they can.
fn goal_in_force(keyspace: &Keyspace, seen: &Observation, cluster: &Cluster) -> SurvivalGoal {
    if states_goal(keyspace) || (seen.spec.is_compact && has_survival_goal(keyspace, cluster)) {
        placement_spec::goal(seen.spec.survive)
    } else {
        SurvivalGoal::Unspecified
    }
}

fn states_goal(keyspace: &Keyspace) -> bool {
    let settings = keyspace.settings.as_ref();
    settings.is_some_and(|it| it.survive() != SurvivalGoal::Unspecified)
}

fn owner(keyspace: &Keyspace) -> String {
    let settings = keyspace.settings.as_ref();
    settings.map_or_else(String::new, |settings| settings.owner.clone())
}

impl Reports {
    async fn observe_all(&self) -> Result<ClusterState, ReportError> {
        let group = self.registry.system().ok_or(ChangeError::NotRunning)?;
        let contents = self.registry.local(&group).map_err(ChangeError::from)?;
        let mut keyspaces: Vec<Keyspace> = contents.keyspaces.values().cloned().collect();
        keyspaces.push(self.registry.system_keyspace());
        keyspaces.sort_by(|one, other| one.name.cmp(&other.name));
        let wanted: Vec<&Keyspace> = keyspaces.iter().collect();
        let asked = self.observer.ask_all(self.here.keyspaces(), &*self.peers);
        let reports = asked.await;
        let mut observed = self.observer.combine(&wanted, &reports);
        // A node reports no groups to a peer until that peer has confirmed that the node has lost no data.
        let telling = reports.iter().filter(|(_, it)| !it.groups.is_empty());
        for keyspace in &keyspaces {
            let seen = observed.keyspaces.get_mut(&keyspace.group_id);
            if let Some(seen) = seen {
                complete_spec(seen, keyspace, &observed.cluster);
            }
        }
        Ok(ClusterState {
            keyspaces,
            observed,
            reporting: telling.map(|(node, _)| *node).collect(),
        })
    }

    /// Returns the placement and risks of all keyspaces, the health of the nodes, and the distances between zones.
    pub async fn overview(&self) -> Result<OverviewResponse, ReportError> {
        let state = self.observe_all().await?;
        let mut risks = state.risks();
        let keyspaces = state.keyspaces.iter().map(|keyspace| {
            let risks = risks.remove(&keyspace.group_id).unwrap_or_default();
            let seen = state.seen(keyspace);
            PlacedKeyspace {
                goal: goal_in_force(keyspace, seen, &state.observed.cluster).into(),
                ..placed(keyspace, seen, risks)
            }
        });
        Ok(OverviewResponse {
            node_id: self.node,
            decided_by: self.decided_by().unwrap_or(0),
            keyspaces: keyspaces.collect(),
            nodes: nodes(&state),
            distances: distances(&state.observed.cluster),
        })
    }

    /// Returns the node that runs the placement controller, as far as this node knows.
    fn decided_by(&self) -> Option<NodeId> {
        self.registry.system()?.reads().proven_leader()
    }

    /// Returns the reasons for a keyspace's leader and voters, and the controller's next step.
    pub async fn explain(&self, name: &str, deadline: Instant) -> Result<Explanation, ReportError> {
        let keyspace = self.registry.describe(name, deadline).await?;
        let owner = owner(&keyspace);
        if !is_placed(&keyspace) {
            let explained = self.explain_unplaced(&keyspace).await?;
            return Ok(Explanation { owner, ..explained });
        }
        let node = self.decided_by().ok_or(ReportError::NoController)?;
        let request = peer::ExplainRequest {
            group_id: keyspace.group_id,
        };
        let answer = if node == self.node {
            self.here.explain(&request)
        } else {
            let answer = self.peers.explain(node, request).await;
            answer.map_err(|why| ReportError::Silent { node, why })?
        };
        match answer.explanation {
            Some(explained) => Ok(Explanation { owner, ..explained }),
            None => Err(ReportError::NotYet(answer.unknown_because)),
        }
    }

    /// Explains a keyspace that the controller does not manage, because its settings were never altered.
    async fn explain_unplaced(&self, keyspace: &Keyspace) -> Result<Explanation, ReportError> {
        let state = self.observe_all().await?;
        let explained = explanation(&state.observed, &Memory::new(), keyspace.group_id);
        let explained = explained.ok_or_else(|| ChangeError::Unknown(keyspace.name.clone()))?;
        let mut risks = state.risks();
        Ok(Explanation {
            home: String::new(),
            home_saw: String::new(),
            wanted_leader: explained.leader,
            leader_reason: "it is left where it is until one of its settings is altered".to_owned(),
            voters: explained
                .voters
                .into_iter()
                .map(|voter| v1::ExplainedVoter {
                    reason: "every node votes in it".to_owned(),
                    ..voter
                })
                .collect(),
            joining: Vec::new(),
            next: String::new(),
            waits: Vec::new(),
            risks: risks.remove(&keyspace.group_id).unwrap_or_default(),
            ..explained
        })
    }

    /// Predicts the state of every keyspace after the loss of the named zones and nodes.
    pub async fn what_if(&self, lost: &[String]) -> Result<WhatIfResponse, ReportError> {
        let roster = self.registry.members.now();
        let zones: BTreeMap<NodeId, &str> = roster
            .nodes()
            .map(|member| (member.id, member.zone.as_str()))
            .collect();
        let lost = lost_nodes(lost, &zones).map_err(ReportError::UnknownTarget)?;
        let mut state = self.observe_all().await?;
        if self.registry.is_protected() {
            state.count_rights();
        }
        let mut outlooks = what_if(&state.observed, &BTreeSet::new(), &lost);
        let keyspaces = state.keyspaces.iter().filter_map(|keyspace| {
            let outlook = outlooks.remove(&keyspace.group_id)?;
            Some(outlook_of(keyspace, outlook))
        });
        Ok(WhatIfResponse {
            keyspaces: keyspaces.collect(),
            lost_nodes: lost.into_iter().collect(),
        })
    }
}

/// Fills in the parts of a keyspace's spec that its settings leave open. An automatic home becomes the recorded home.
/// For `system` and `default`, an unspecified survival goal becomes the best goal that the voters meet.
fn complete_spec(seen: &mut Observation, keyspace: &Keyspace, cluster: &Cluster) {
    if seen.spec.home == Home::Auto && cluster.can_lead(&keyspace.found_home) {
        seen.spec.home = Home::Found(keyspace.found_home.clone());
    }
    if !states_goal(keyspace) && !seen.spec.is_compact {
        let voters: Vec<NodeId> = seen.voters.iter().copied().collect();
        seen.spec.survive = placement_spec::goal_of_voters(&voters, cluster);
    }
}

/// Resolves zone names and node ids to a set of nodes. For an unknown name, the error lists the valid ones.
fn lost_nodes(
    named: &[String],
    zones: &BTreeMap<NodeId, &str>,
) -> Result<BTreeSet<NodeId>, String> {
    let mut lost = BTreeSet::new();
    for name in named {
        let in_zone = zones.iter().filter(|(_, zone)| *zone == name);
        let mut found: BTreeSet<NodeId> = in_zone.map(|(node, _)| *node).collect();
        let id = name.strip_prefix("node-").unwrap_or(name).parse().ok();
        if found.is_empty() {
            found.extend(id.filter(|id| zones.contains_key(id)));
        }
        if found.is_empty() {
            let names: BTreeSet<&str> = zones.values().copied().collect();
            let names: Vec<&str> = names.into_iter().collect();
            let nodes: Vec<String> = zones.keys().map(NodeId::to_string).collect();
            return Err(format!(
                "{}: there is no such zone and no such node; zones are {}, nodes {}",
                placement_spec::beginning(name),
                names.join(", "),
                nodes.join(", ")
            ));
        }
        lost.append(&mut found);
    }
    Ok(lost)
}

/// Returns the progress of the snapshot that `node_id` receives.
pub(crate) fn copy_to(seen: &Observation, node_id: u64) -> Option<v1::ReplicaCopy> {
    seen.copies.get(&node_id).map(|it| v1::ReplicaCopy {
        node_id,
        done_bytes: it.done_bytes,
        total_bytes: it.total_bytes,
        bytes_per_second: it.bytes_per_second,
        lacks_space: it.lacks_space,
    })
}

fn placed(keyspace: &Keyspace, seen: &Observation, risks: Vec<String>) -> PlacedKeyspace {
    let lags = seen.lag.iter().map(|(node_id, entries)| ReplicaLag {
        node_id: *node_id,
        entries: *entries,
    });
    let copies = seen.copies.keys().filter_map(|node| copy_to(seen, *node));
    let learners = seen.learners.iter();
    let learners = learners.filter(|node| !keyspace.readers.contains(node));
    PlacedKeyspace {
        name: keyspace.name.clone(),
        group_id: keyspace.group_id,
        owner: owner(keyspace),
        home: match &seen.spec.home {
            Home::Zone(zone) | Home::Found(zone) => zone.clone(),
            Home::Auto => String::new(),
        },
        leader: seen.leader.unwrap_or(0),
        voters: seen.voters.iter().copied().collect(),
        learners: learners.copied().collect(),
        readers: keyspace.readers.clone(),
        lags: lags.collect(),
        copies: copies.collect(),
        risks,
        ..PlacedKeyspace::default()
    }
}

fn nodes(state: &ClusterState) -> Vec<PlacedNode> {
    let observed = &state.observed;
    let cluster = &observed.cluster;
    let keyspaces = observed.keyspaces.values();
    let unreplicated: BTreeSet<NodeId> = keyspaces.flat_map(Observation::unreplicated).collect();
    let nodes = cluster.nodes.iter().map(|(id, node)| {
        let (health, down) = match node.health {
            Health::Healthy if unreplicated.contains(id) => (NodeHealth::Sick, Duration::ZERO),
            Health::Healthy => (NodeHealth::Healthy, Duration::ZERO),
            Health::Sick => (NodeHealth::Sick, Duration::ZERO),
            Health::Down { since } => (NodeHealth::Down, cluster.now.saturating_sub(since)),
        };
        PlacedNode {
            id: *id,
            zone: node.zone.clone(),
            health: health.into(),
            down_ms: micros(down) / 1_000,
            is_report_missing: health != NodeHealth::Down && !state.reporting.contains(id),
            role: match (cluster.arbiters.contains(id), cluster.readers.contains(id)) {
                (true, _) => v1::MemberRole::Arbiter,
                (_, true) => v1::MemberRole::Reader,
                _ => v1::MemberRole::Full,
            }
            .into(),
        }
    });
    nodes.collect()
}

fn distances(cluster: &Cluster) -> Vec<ZoneDistance> {
    let zones: Vec<&str> = cluster.zones().into_iter().collect();
    let pairs = zones.iter().enumerate();
    let pairs = pairs.flat_map(|(at, zone)| zones[at..].iter().map(move |other| (*zone, *other)));
    let measured = pairs.filter_map(|(zone, other)| {
        let round_trip = cluster.round_trips.between(zone, other)?;
        Some(ZoneDistance {
            zone: zone.to_owned(),
            other_zone: other.to_owned(),
            round_trip_us: micros(round_trip),
        })
    });
    measured.collect()
}

fn outlook_of(keyspace: &Keyspace, outlook: Outlook) -> KeyspaceOutlook {
    let writes = outlook.latencies.into_iter();
    let writes = writes.map(|(zone, latency)| WriteOutlook {
        zone,
        now_us: latency.now.map(|it| micros(it.write)),
        then_us: latency.then.map(|it| micros(it.write)),
    });
    KeyspaceOutlook {
        name: outlook.name,
        owner: owner(keyspace),
        leader_now: outlook.leader_now.unwrap_or(0),
        leader_then: outlook.leader_then.unwrap_or(0),
        voters_left: outlook.voters_left.into_iter().collect(),
        readers_left: outlook.readers_left.into_iter().collect(),
        quorum: u32::try_from(outlook.quorum).unwrap_or(u32::MAX),
        writes: writes.collect(),
        broken: outlook.broken.iter().map(ToString::to_string).collect(),
    }
}

#[cfg(test)]
mod tests;
