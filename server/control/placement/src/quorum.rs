//! Whether a change leaves a quorum: the guard that every step passes before it is emitted.

use std::collections::BTreeSet;

use crate::{
    NodeId, Observation, Policy,
    index::{Index, State},
};

/// How many of so many voters decide.
pub(crate) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The zone that holds a majority of these voters, if one does.
pub(crate) fn quorum_zone<'a>(
    index: &'a Index<'_>,
    voters: impl Iterator<Item = NodeId>,
) -> Option<&'a str> {
    let zones: Vec<&str> = voters.map(|node| index.zone_of(node)).collect();
    let voters_in = |zone: &str| zones.iter().filter(|other| **other == zone).count();
    zones
        .iter()
        .copied()
        .find(|zone| voters_in(zone) >= majority(zones.len()))
}

/// Whether a node is healthy and close enough behind the leader to take over, or to vote for new entries
/// at once.
pub(crate) fn is_fit(
    index: &Index<'_>,
    observation: &Observation,
    policy: &Policy,
    node: NodeId,
) -> bool {
    index.state(node) == State::Healthy
        && observation
            .lag_of(node)
            .is_some_and(|lag| lag <= policy.lag_entries_max)
}

/// The voters that can acknowledge a new write: they are up, the leader replicates to them, and they have caught up.
/// Without a leader, only the first of these is known.
pub(crate) fn working_voters(index: &Index<'_>, observation: &Observation) -> BTreeSet<NodeId> {
    let lag_max = index.cluster.policy.lag_entries_max;
    let is_caught_up = |node| observation.lag_of(node).is_some_and(|lag| lag <= lag_max);
    let voters = observation.voters.iter().copied();
    voters
        .filter(|node| index.state(*node).votes())
        .filter(|node| observation.leader.is_none() || is_caught_up(*node))
        .collect()
}

/// How many voters a change can count on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) fit: usize,
    pub(crate) needed: usize,
    /// Whether it is the new voters that are too few.
    pub(crate) is_new: bool,
}

impl Shortage {
    pub(crate) fn text(self) -> String {
        let which = if self.is_new { "new" } else { "present" };
        format!(
            "a quorum of the {which} voters: {} of the {} needed are healthy and caught up",
            self.fit, self.needed
        )
    }
}

/// Refuses a change of the voters unless a majority of the present ones and a majority of the new ones are
/// healthy and caught up.
pub(crate) fn guard(
    index: &Index<'_>,
    observation: &Observation,
    policy: &Policy,
    new: &BTreeSet<NodeId>,
) -> Result<(), Shortage> {
    // A refusal is recorded once, so the lasting cause comes first. The present voters have a leader. They fall
    // short only for a moment, such as after an election.
    for (voters, is_new) in [(new, true), (&observation.voters, false)] {
        let is_fit = |node: &&NodeId| is_fit(index, observation, policy, **node);
        let fit = voters.iter().filter(is_fit).count();
        let needed = majority(voters.len());
        if fit < needed {
            return Err(Shortage {
                fit,
                needed,
                is_new,
            });
        }
    }
    Ok(())
}

/// Refuses what needs the present voters to decide, unless a majority of them answers.
pub(crate) fn guard_present(index: &Index<'_>, observation: &Observation) -> Result<(), Shortage> {
    let voters = &observation.voters;
    let answer = |node: &&NodeId| index.state(**node).votes();
    let fit = voters.iter().filter(answer).count();
    let needed = majority(voters.len());
    if fit < needed {
        return Err(Shortage {
            fit,
            needed,
            is_new: false,
        });
    }
    Ok(())
}
