//! Describes the members and their health to `holdfast-placement`.
//!
//! A node counts as dead after an outage whose length several failure detectors confirm. Every detector runs all the
//! time, so a new controller does not restart the timing. One broken link does not make a node dead.

use std::{collections::BTreeMap, time::Duration};

use holdfast_config::PlacementConfig;
use holdfast_consensus::raft::NodeId;
use holdfast_detector::{Report, Reporter, State};
use holdfast_keyspace::{DEFAULT, SYSTEM};
use holdfast_placement::{Cluster, Health, Node};
use holdfast_planted::planted;
use holdfast_proto::{
    peer::{Outages, PlacedResponse},
    v1::{MemberRole, MemberState, Roster},
};

use crate::limits;

/// Returns the cluster as node `me` sees it. `now` may count from any epoch that is older than all reports.
pub(crate) fn cluster(
    me: NodeId,
    roster: &Roster,
    config: &PlacementConfig,
    reports: &[Report],
    now: Duration,
) -> Cluster {
    let mut cluster = Cluster {
        now,
        arbiters: roster.with_role(MemberRole::Arbiter).collect(),
        readers: roster.with_role(MemberRole::Reader).collect(),
        ..Cluster::default()
    };
    if config.all_vote {
        cluster.all_vote_in = [SYSTEM, DEFAULT].map(str::to_owned).into();
    }
    cluster.policy.dead_after = config.dead_after();
    cluster.policy.zone_dead_after = config.zone_dead_after();
    planted!(LeaderReturnedLagging => cluster.policy = crate::planted::hasty());
    let own_zone = roster.member(me).map(|member| &member.zone);
    for member in roster.members.iter().filter(|member| member.has_started()) {
        let report = reports.iter().find(|report| report.node == member.id);
        let age = report.and_then(|report| report.since).unwrap_or_default();
        let down = Health::Down {
            since: now.saturating_sub(age),
        };
        let health = match report.map(|report| report.state) {
            _ if member.state() == MemberState::Replaced => down,
            Some(State::Suspected(_)) => down,
            // A node whose disk stays stalled cannot serve, even if it answers heartbeats.
            Some(State::Sick(_)) if age >= config.dead_after() => down,
            // A short stall does not mark the node as `Sick`, so it causes no leadership transfer.
            Some(State::Sick(_)) if age >= limits::SICK_AFTER => Health::Sick,
            // Founders start together, so a founder that was never heard counts as healthy. A node that has just joined
            // may not listen yet.
            None | Some(State::NotMet) if !roster.founders.contains(&member.id) => down,
            _ => Health::Healthy,
        };
        cluster.nodes.insert(
            member.id,
            Node {
                zone: member.zone.clone(),
                health,
            },
        );
        match member.state() {
            MemberState::Active => {}
            // As in etcd, a learner holds the data before it is promoted, so that the data survives the loss of the
            // voters.
            MemberState::Learner if config.all_vote => _ = cluster.readers.insert(member.id),
            _ => _ = cluster.excluded.insert(member.id),
        }
        let is_replaced = member.state() == MemberState::Replaced;
        if member.needs_replacement && !is_replaced && !cluster.may_vote(member.id) {
            cluster.need_replacement.insert(member.id);
        }
        if member.must_vote {
            cluster.must_vote.insert(member.id);
        }
        if let Some((zone, round_trip)) = own_zone.zip(report.and_then(|report| report.round_trip))
        {
            cluster.round_trips.set(zone, &member.zone, round_trip);
        }
    }
    cluster
}

/// Returns the nodes that one failure detector sees as down or stalled, and for how long.
pub(super) fn outages(reporter: &Reporter) -> Outages {
    let reports = reporter.report();
    let unwell = reports.iter().filter(|report| report.state != State::Alive);
    let ages = unwell.map(|report| {
        let age = report.since.unwrap_or_default().as_millis();
        (report.node, u64::try_from(age).unwrap_or(u64::MAX))
    });
    Outages {
        down_ms: ages.collect(),
        reconnecting: reporter.reconnecting(),
    }
}

/// Counts a peer as healthy if it has answered, and another answering node hears it. The fault is then on the local
/// node, such as a firewall that blocks incoming heartbeats, and the other nodes may still be a quorum.
pub(super) fn believe_answers(cluster: &mut Cluster, answers: &BTreeMap<NodeId, PlacedResponse>) {
    for (id, node) in &mut cluster.nodes {
        let hears = |(witness, answer): (&NodeId, &PlacedResponse)| {
            let outages = answer.outages.as_ref();
            witness != id && outages.is_some_and(|it| !it.down_ms.contains_key(id))
        };
        let is_down = matches!(node.health, Health::Down { .. }) && !cluster.excluded.contains(id);
        if is_down && answers.contains_key(id) && answers.iter().any(hears) {
            node.health = Health::Healthy;
        }
    }
}

/// Replaces the locally measured length of each outage with the median of all answering nodes.
pub(super) fn agree_on_outages(cluster: &mut Cluster, answers: &BTreeMap<NodeId, PlacedResponse>) {
    let outages: Vec<&Outages> = answers
        .values()
        .flat_map(|answer| &answer.outages)
        .collect();
    for (id, node) in &mut cluster.nodes {
        let Health::Down { since } = &mut node.health else {
            continue;
        };
        // How long each peer reports the node as down, or `None` if any peer sees the node as healthy.
        let ages: Option<Vec<u64>> = outages
            .iter()
            .map(|seen| seen.down_ms.get(id).copied())
            .collect();
        let mut ages = ages.unwrap_or_default();
        ages.sort_unstable();
        let median = ages.get(ages.len() / 2).copied().unwrap_or(0);
        *since = cluster.now.saturating_sub(Duration::from_millis(median));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_answers_is_down_only_if_no_other_hears_it() {
        let down = Health::Down {
            since: Duration::ZERO,
        };
        let health = |answers: &[(NodeId, &[NodeId])]| {
            let node = Node {
                zone: "a".into(),
                health: down,
            };
            let mut cluster = Cluster {
                nodes: [(2, node)].into(),
                ..Cluster::default()
            };
            let answers = answers.iter().map(|(id, unheard)| {
                let outages = Outages {
                    down_ms: unheard.iter().map(|it| (*it, 1)).collect(),
                    ..Outages::default()
                };
                (
                    *id,
                    PlacedResponse {
                        outages: Some(outages),
                        ..PlacedResponse::default()
                    },
                )
            });
            believe_answers(&mut cluster, &answers.collect());
            cluster.nodes[&2].health
        };
        assert_eq!(
            health(&[(1, &[2, 3]), (2, &[1]), (3, &[1])]),
            Health::Healthy
        );
        assert_eq!(health(&[(1, &[2]), (2, &[]), (3, &[2])]), down);
        assert_eq!(health(&[(1, &[2]), (3, &[])]), down);
    }

    /// Returns how long node 9 counts as down, if the other nodes report these outage lengths.
    fn agreed_ms(reports: &[Option<u64>]) -> u128 {
        let now = Duration::from_secs(100);
        let node = Node {
            zone: "a".into(),
            health: Health::Down { since: now },
        };
        let mut cluster = Cluster {
            now,
            nodes: [(9, node)].into(),
            ..Cluster::default()
        };
        let answers = reports.iter().map(|ms| PlacedResponse {
            outages: Some(Outages {
                down_ms: ms.iter().map(|ms| (9, *ms)).collect(),
                ..Outages::default()
            }),
            ..PlacedResponse::default()
        });
        agree_on_outages(&mut cluster, &(1..).zip(answers).collect());
        let Health::Down { since } = cluster.nodes[&9].health else {
            panic!("it stays down for this node");
        };
        (now - since).as_millis()
    }

    #[test]
    fn an_outage_survives_the_restart_of_the_controller_and_ends_if_any_node_sees_the_node() {
        assert_eq!(agreed_ms(&[Some(5), Some(9_000)]), 9_000);
        assert_eq!(
            agreed_ms(&[Some(5), Some(7), Some(9_000)]),
            7,
            "one broken link"
        );
        assert_eq!(agreed_ms(&[Some(9_000), Some(9_000), None]), 0);
    }
}
