//! Turns the reports of the failure detector into faults, and measures the outages of keyspaces.
//!
//! An outage begins when the leader, or the quorum, was last known to work. It ends when a linearizable read succeeds
//! again, because such a read needs a leader that has committed an entry. So outages are measured even if no client
//! writes.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_consensus::{
    group::Group,
    raft::{GroupId, NodeId},
};
use holdfast_detector::{Evidence, Report, State, limits::BEAT_INTERVAL};
use holdfast_host::Part;
use holdfast_keyspace::{SYSTEM_GROUP, events::wall_clock_ms};
use holdfast_proto::{
    registry::{
        Fault, Outage,
        fault::{Cause, Ending},
    },
    v1::Roster,
};

use super::episode::Episode;
use crate::{Monitor, limits};

/// The cause and the age of the current fault of each faulty node.
type ActiveFaults = BTreeMap<NodeId, (Cause, Duration)>;
/// The leader of each local group.
type Leaders = HashMap<GroupId, NodeId>;

/// A keyspace that is currently unavailable.
struct Stopped {
    group: GroupId,
    keyspace: String,
    since: Instant,
}

fn fault_of(report: &Report) -> Option<(Cause, Duration)> {
    let since = report.since?;
    let cause = match report.state {
        State::Suspected(Evidence::Gone) => Cause::Gone,
        State::Suspected(Evidence::Silent) => Cause::Silent,
        State::Sick(Part::LogSync) => Cause::DiskStalled,
        State::Sick(_) => Cause::Stalled,
        State::Alive | State::NotMet => return None,
    };
    match (cause, report.heard) {
        (Cause::Stalled | Cause::DiskStalled, _) => {
            (since >= limits::STALL_MIN).then_some((cause, since))
        }
        (_, None) => (since >= limits::UNMET_SILENCE_MIN).then_some((cause, since)),
        // The node failed between its last heartbeat and the next one, so assume the midpoint.
        (Cause::Silent, Some(heard)) => Some((cause, heard.saturating_sub(BEAT_INTERVAL / 2))),
        _ => Some((cause, since)),
    }
}

fn ending(fault: &Fault, roster: &Roster) -> Ending {
    match roster.node(fault.node_id) {
        Some(_) if fault.cause() == Cause::Gone => Ending::Restarted,
        Some(_) => Ending::Recovered,
        None if roster.nodes().any(|it| it.name == fault.name) => Ending::Rejoined,
        None => Ending::Removed,
    }
}

fn leader_of(group: &Group) -> Option<NodeId> {
    group.leadership().borrow().leader
}

impl Monitor {
    pub(crate) async fn observe_faults(&self) {
        let mut suspicions = self.sources.suspicions.clone();
        let mut probes = FuturesUnordered::new();
        let (mut leaders, started) = (Leaders::new(), Instant::now());
        let mut tick = tokio::time::interval(limits::SAMPLE_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let is_tick = tokio::select! {
                _ = tick.tick() => true,
                Ok(()) = suspicions.changed() => false,
                Some((stopped, measured)) = probes.next() => {
                    let Stopped { keyspace, .. } = stopped;
                    if let Some(episode) = &mut *self.incidents.open.lock() {
                        episode.end_outage(&keyspace, measured);
                    }
                    continue;
                }
            };
            probes.extend(
                self.update_observation(&leaders, started)
                    .into_iter()
                    .map(|it| self.probe(it)),
            );
            if is_tick {
                let groups = self.sources.keyspaces.served();
                let known = groups
                    .iter()
                    .filter_map(|it| Some((it.id(), leader_of(it)?)));
                leaders = known.collect();
            }
        }
    }

    fn active_faults(&self, roster: &Roster) -> ActiveFaults {
        let mut active_faults = ActiveFaults::new();
        let corrupt = self.sources.integrity.corrupt_nodes().into_iter();
        active_faults.extend(corrupt.map(|node| (node, (Cause::ReplicaDiffers, Duration::ZERO))));
        let system = self.sources.keyspaces.by_id(SYSTEM_GROUP);
        if system.is_some_and(|group| group.raft().disk_space().is_short()) {
            active_faults.insert(self.sources.node, (Cause::DiskFull, Duration::ZERO));
        }
        let reports = self.sources.reporter.report();
        active_faults.extend((reports.iter()).filter_map(|it| Some((it.node, fault_of(it)?))));
        active_faults.retain(|node, _| roster.node(*node).is_some());
        active_faults
    }

    /// Updates the open observation with the current faults. Returns the keyspaces that have just become unavailable.
    ///
    /// `leaders` is from the previous tick, because an election can finish before this function runs.
    fn update_observation(&self, leaders: &Leaders, started: Instant) -> Vec<Stopped> {
        let roster = self.sources.registry.members.now();
        let mut active_faults = self.active_faults(&roster);
        if started.elapsed() < limits::START_GRACE {
            active_faults
                .retain(|_, (cause, _)| !matches!(cause, Cause::Stalled | Cause::DiskStalled));
        }
        let (now, now_ms, me) = (Instant::now(), wall_clock_ms(), self.sources.node);
        let mut open = self.incidents.open.lock();
        let mut stopped = Vec::new();
        for member in roster.nodes() {
            let Some(&(cause, age)) = active_faults.get(&member.id) else {
                continue;
            };
            let began_at_ms = now_ms.saturating_sub(age.as_millis() as u64);
            // The shutdown of a node that is being removed is not an incident.
            if member.is_departing() && open.is_none() {
                continue;
            }
            let episode = open.get_or_insert_with(|| Episode::new(me, began_at_ms));
            let is_new = episode.begin_fault(Fault {
                node_id: member.id,
                name: member.name.clone(),
                zone: member.zone.clone(),
                cause: cause.into(),
                began_at_ms,
                noticed_at_ms: now_ms,
                ..Default::default()
            });
            if !is_new || cause < Cause::Stalled || member.id == me {
                continue;
            }
            for (group, outage) in self.hit_by(member.id, &active_faults, leaders) {
                let keyspace = outage.keyspace.clone();
                if episode.begin_outage(Outage {
                    began_at_ms,
                    ..outage
                }) {
                    let since = now.checked_sub(age).unwrap_or(now);
                    stopped.push(Stopped {
                        group,
                        keyspace,
                        since,
                    });
                }
            }
        }
        if let Some(episode) = &mut *open {
            episode.end_faults(|it| {
                (!active_faults.contains_key(&it.node_id)).then(|| ending(it, &roster))
            });
        }
        if let Some(episode) = open.take_if(|it| it.is_over()) {
            self.incidents.queue(episode.observation());
        }
        stopped
    }

    /// Returns the local keyspaces that have lost their leader or their quorum through the fault of `node`.
    fn hit_by(
        &self,
        node: NodeId,
        active_faults: &ActiveFaults,
        leaders: &Leaders,
    ) -> Vec<(GroupId, Outage)> {
        let contents = self.sources.registry.known().unwrap_or_default();
        let works = |id| active_faults.get(&id).is_none_or(|it| it.0 < Cause::Silent);
        let groups = self.sources.keyspaces.served();
        let hit = groups.iter().filter_map(|group| {
            let keyspace = contents.keyspaces.get(group.keyspace())?;
            let lacked_quorum = !group.raft().voters().is_quorum(works);
            let has_led = leader_of(group) == Some(node) || leaders.get(&group.id()) == Some(&node);
            let outage = Outage {
                keyspace: keyspace.name.clone(),
                rto_objective_ms: keyspace.settings.as_ref().map_or(0, |it| it.rto_ms),
                lacked_quorum,
                ..Default::default()
            };
            (has_led || lacked_quorum).then_some((group.id(), outage))
        });
        hit.collect()
    }

    /// Waits until a keyspace is available again. Returns the duration of the outage and the new leader, or `None` if
    /// this node no longer has a replica.
    async fn probe(&self, stopped: Stopped) -> (Stopped, Option<(u64, NodeId)>) {
        let (shortest, longest) = limits::PROBE_PAUSE;
        while let Some(group) = self.sources.keyspaces.by_id(stopped.group) {
            // A stalled leader may still confirm reads, and probes would add to its load.
            let suspicions = &self.sources.suspicions;
            let works = |it: &NodeId| suspicions.borrow().stalled(*it).is_none();
            let is_read = leader_of(&group).is_none_or(|it| works(&it))
                && group.linearizable(Instant::now() + longest).await.is_ok();
            let elapsed = stopped.since.elapsed();
            if let Some(leader) = leader_of(&group).filter(|it| is_read && works(it)) {
                return (stopped, Some((elapsed.as_millis() as u64, leader)));
            }
            drop(group);
            tokio::time::sleep((elapsed / 50).clamp(shortest, longest)).await;
        }
        (stopped, None)
    }
}
