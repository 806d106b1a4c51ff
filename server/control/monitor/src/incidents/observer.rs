//! Turns the reports of the failure detector into faults, and measures the outages of keyspaces.
//!
//! An outage begins when the leader, or the quorum, was last known to work. It ends when a linearizable read succeeds
//! again, because such a read needs a leader that has committed an entry. So outages are measured even if no client
//! writes. Only a stalled leader must also commit a write. After its own restart or pause, a node measures the time
//! until each of its keyspaces works.
//!
//! A leader also confirms each keyspace that a fault has not stopped, because a replica elsewhere may see it otherwise.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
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
        Downtime, Fault, Outage,
        fault::{Cause, Ending},
    },
    v1::Roster,
};

use super::{episode::Episode, last_run::Restart};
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
    /// The index of this node's downtime that the probe follows. Other nodes may have served the keyspace all the time.
    downtime: Option<usize>,
}

/// `unmet_min` is the time that a peer gets for its first heartbeat.
fn fault_of(report: &Report, unmet_min: Duration) -> Option<(Cause, Duration)> {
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
        (_, None) => (since >= unmet_min).then_some((cause, since)),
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
    pub(crate) async fn observe_faults(&self, restart: Option<Restart>) {
        let mut suspicions = self.sources.suspicions.clone();
        let (mut probes, mut confirmations) = (FuturesUnordered::new(), FuturesUnordered::new());
        let unmet_min = match restart {
            Some(_) => limits::UNMET_AFTER_RESTART_MIN,
            None => limits::UNMET_SILENCE_MIN,
        };
        let after_restart = restart.map(|it| self.add_downtime(Cause::Gone, it));
        probes.extend(after_restart.into_iter().flatten().map(|it| self.probe(it)));
        let mut last_pass = Instant::now();
        let (mut leaders, started) = (Leaders::new(), Instant::now());
        let mut tick = tokio::time::interval(limits::SAMPLE_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let is_tick = tokio::select! {
                _ = tick.tick() => true,
                Ok(()) = suspicions.changed() => false,
                Some((stopped, measured)) = probes.next() => {
                    self.end_probe(&stopped, measured);
                    continue;
                }
                Some(()) = confirmations.next() => continue,
            };
            let gap = std::mem::replace(&mut last_pass, Instant::now()).elapsed();
            // The pause began between two ticks, so assume the midpoint.
            let paused = gap.saturating_sub(limits::SAMPLE_INTERVAL / 2);
            let is_stall = paused >= limits::STALL_MIN && started.elapsed() >= limits::START_GRACE;
            let cause = if paused >= limits::PAUSE_SILENT_MIN {
                Some(Cause::Silent)
            } else {
                is_stall.then_some(Cause::Stalled)
            };
            if let Some(cause) = cause {
                let pause = Restart {
                    stopped_at_ms: wall_clock_ms().saturating_sub(paused.as_millis() as u64),
                    is_planned: false,
                    without_quorum: BTreeMap::new(),
                };
                let after_pause = self.add_downtime(cause, pause);
                probes.extend(after_pause.into_iter().map(|it| self.probe(it)));
            }
            if let Some(stopped) = self.update_observation(&leaders, started, unmet_min) {
                probes.extend(stopped.into_iter().map(|it| self.probe(it)));
                confirmations.extend(self.led_here().map(|it| self.confirm(it)));
            }
            if is_tick {
                let groups = self.sources.keyspaces.served();
                let known = groups
                    .iter()
                    .filter_map(|it| Some((it.id(), leader_of(it)?)));
                leaders = known.collect();
            }
        }
    }

    fn new_episode(&self, began_at_ms: u64) -> Episode {
        let before_ms = limits::CHART_POINTS_BEFORE as u64 * limits::HISTORY_RINGS[0].0;
        let mut chart = self.history.after(began_at_ms.saturating_sub(before_ms));
        chart.truncate(limits::CHART_POINTS_MAX);
        Episode::new(self.sources.node, began_at_ms, chart)
    }

    /// Records that this node did not run until now. Returns its keyspaces, which must be probed.
    fn add_downtime(&self, cause: Cause, stop: Restart) -> Vec<Stopped> {
        let (roster, now_ms) = (self.sources.registry.members.now(), wall_clock_ms());
        let Some(me) = roster.node(self.sources.node) else {
            return Vec::new();
        };
        let mut fault = Fault {
            node_id: me.id,
            name: me.name.clone(),
            zone: me.zone.clone(),
            cause: cause.into(),
            began_at_ms: stop.stopped_at_ms,
            noticed_at_ms: now_ms,
            ended_at_ms: now_ms,
            is_planned: stop.is_planned,
            ..Default::default()
        };
        fault.set_ending(ending(&fault, &roster));
        let mut groups = self.sources.keyspaces.served();
        groups.retain(|it| it.id() != SYSTEM_GROUP && !it.status().voters.is_empty());
        groups.truncate(limits::RECORD_KEYSPACES_MAX);
        let outages = groups.iter().map(|group| {
            let lost_at_ms = stop.without_quorum.get(group.keyspace());
            Outage {
                keyspace: group.keyspace().to_owned(),
                began_at_ms: *lost_at_ms.unwrap_or(&stop.stopped_at_ms),
                lacked_quorum: lost_at_ms.is_some(),
                voters: group.status().voters,
                ..Default::default()
            }
        });
        let downtime = Downtime {
            fault: Some(fault),
            outages: outages.collect(),
        };
        let mut open = self.incidents.open.lock();
        let episode = open.get_or_insert_with(|| self.new_episode(stop.stopped_at_ms));
        let Some(index) = episode.add_downtime(downtime) else {
            return Vec::new();
        };
        let stopped = groups.iter().map(|group| Stopped {
            group: group.id(),
            keyspace: group.keyspace().to_owned(),
            since: Instant::now(),
            downtime: Some(index),
        });
        stopped.collect()
    }

    fn end_probe(&self, stopped: &Stopped, measured: Option<(u64, NodeId)>) {
        let contents = self.sources.registry.known().unwrap_or_default();
        let keyspace = contents.keyspaces.get(&stopped.keyspace);
        let settings = keyspace.and_then(|it| it.settings.as_ref());
        let Some(episode) = &mut *self.incidents.open.lock() else {
            return;
        };
        let resumed = measured.map(|(ms, leader)| {
            let ago_ms = (stopped.since.elapsed().as_millis() as u64).saturating_sub(ms);
            (wall_clock_ms().saturating_sub(ago_ms), leader)
        });
        if let Some(downtime) = stopped.downtime {
            episode.resume(
                downtime,
                &stopped.keyspace,
                resumed,
                settings.map_or(0, |it| it.rto_ms),
            );
        } else {
            episode.end_outage(&stopped.keyspace, measured);
            // The episode keeps only the longest outage, and a slow replica's longest may be another one.
            if let Some((at_ms, _)) = resumed.filter(|(_, leader)| *leader == self.sources.node) {
                episode.confirm(&stopped.keyspace, at_ms);
            }
        }
    }

    fn active_faults(&self, roster: &Roster, unmet_min: Duration) -> ActiveFaults {
        let mut active_faults = ActiveFaults::new();
        let corrupt = self.sources.integrity.corrupt_nodes().into_iter();
        active_faults.extend(corrupt.map(|node| (node, (Cause::ReplicaDiffers, Duration::ZERO))));
        let system = self.sources.keyspaces.by_id(SYSTEM_GROUP);
        if system.is_some_and(|group| group.raft().disk_space().is_short()) {
            active_faults.insert(self.sources.node, (Cause::DiskFull, Duration::ZERO));
        }
        let reports = self.sources.reporter.report();
        active_faults
            .extend((reports.iter()).filter_map(|it| Some((it.node, fault_of(it, unmet_min)?))));
        active_faults.retain(|node, _| roster.node(*node).is_some());
        active_faults
    }

    /// Updates the open observation with the current faults. If a peer has a new fault that can stop keyspaces, returns
    /// those that have just become unavailable.
    ///
    /// `leaders` is from the previous tick, because an election can finish before this function runs.
    fn update_observation(
        &self,
        leaders: &Leaders,
        started: Instant,
        unmet_min: Duration,
    ) -> Option<Vec<Stopped>> {
        let roster = self.sources.registry.members.now();
        let mut active_faults = self.active_faults(&roster, unmet_min);
        if started.elapsed() < limits::START_GRACE {
            active_faults
                .retain(|_, (cause, _)| !matches!(cause, Cause::Stalled | Cause::DiskStalled));
        }
        let (now, now_ms, me) = (Instant::now(), wall_clock_ms(), self.sources.node);
        let mut open = self.incidents.open.lock();
        let mut stopped = None;
        for member in roster.nodes() {
            let Some(&(cause, age)) = active_faults.get(&member.id) else {
                continue;
            };
            let began_at_ms = now_ms.saturating_sub(age.as_millis() as u64);
            // The shutdown of a node that is being removed is not an incident.
            if member.is_departing() && open.is_none() {
                continue;
            }
            let episode = open.get_or_insert_with(|| self.new_episode(began_at_ms));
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
            let stopped = stopped.get_or_insert_with(Vec::new);
            if cause >= Cause::Silent {
                episode.add_failed_node(self.peer_clients.of(member));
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
                        downtime: None,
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

    /// Returns the keyspaces that this node leads. A stalled leader has none, because it may confirm reads and still take
    /// no write.
    fn led_here(&self) -> impl Iterator<Item = Arc<Group>> {
        let me = self.sources.node;
        let works = self.sources.suspicions.borrow().stalled(me).is_none();
        let groups = self.sources.keyspaces.served().into_iter();
        groups.filter(move |it| works && it.id() != SYSTEM_GROUP && leader_of(it) == Some(me))
    }

    /// Records that a keyspace works, if one read succeeds.
    async fn confirm(&self, group: Arc<Group>) {
        // The quorum answers after this time. At the end of the read, it may have failed already.
        let asked_at_ms = wall_clock_ms();
        let is_read = group.linearizable(self.probe_deadline()).await.is_ok();
        if is_read
            && leader_of(&group) == Some(self.sources.node)
            && let Some(episode) = &mut *self.incidents.open.lock()
        {
            episode.confirm(group.keyspace(), asked_at_ms);
        }
    }

    fn probe_deadline(&self) -> Instant {
        self.sources.reporter.deadline(limits::PROBE_WAIT_MAX)
    }

    /// Waits until a keyspace is available again. Returns the duration of the outage and the new leader, or `None` if
    /// this node no longer has a replica.
    async fn probe(&self, stopped: Stopped) -> (Stopped, Option<(u64, NodeId)>) {
        let (shortest, longest) = limits::PROBE_PAUSE;
        let mut stalled_leader = None;
        while let Some(group) = self.sources.keyspaces.by_id(stopped.group) {
            let leader = self.working_leader(&group, &mut stalled_leader).await;
            let elapsed = stopped.since.elapsed();
            drop(group);
            if let Some(leader) = leader {
                if stopped.downtime.is_some() {
                    // The outage is judged by the keyspace's objective, and this node may not have applied the newest
                    // one yet. If `system` has no quorum, the known objective has to do.
                    let deadline = Instant::now() + limits::OBJECTIVES_WAIT_MAX;
                    let _ = self.sources.registry.read(deadline).await;
                }
                return (stopped, Some((elapsed.as_millis() as u64, leader)));
            }
            tokio::time::sleep((elapsed / 50).clamp(shortest, longest)).await;
        }
        (stopped, None)
    }

    /// Returns the leader if it confirms a read and takes writes.
    ///
    /// A stalled leader may confirm reads and still take no write. But on slow disks, every leader is stalled. So such a
    /// leader has to commit after its first read. `stalled_leader` keeps it with the commit index of that read.
    async fn working_leader(
        &self,
        group: &Group,
        stalled_leader: &mut Option<(NodeId, u64)>,
    ) -> Option<NodeId> {
        let is_stalled = |node| self.sources.suspicions.borrow().stalled(node).is_some();
        let known = stalled_leader.filter(|(node, _)| leader_of(group) == Some(*node));
        if let Some((leader, committed)) = known.filter(|(node, _)| is_stalled(*node)) {
            return (group.status().committed_index > committed).then_some(leader);
        }
        group.linearizable(self.probe_deadline()).await.ok()?;
        let leader = leader_of(group)?;
        *stalled_leader = is_stalled(leader).then(|| (leader, group.status().committed_index));
        stalled_leader.is_none().then_some(leader)
    }
}
