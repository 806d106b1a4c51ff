//! The scenarios of the suites.
//!
//! - `smoke`: one scenario per kind of fault, a few seconds each; about three minutes.
//! - `quick`: every workload, every family of faults; about twelve minutes. `watch`, `lease` and `lock` run beside
//!   every scenario.
//! - `full`: every workload under every family and their combinations; about an hour.

use std::time::Duration;

use clap::ValueEnum;

use super::{Entry, healing};
use crate::{
    cluster::target::Target,
    evidence::expected::Expected,
    nemesis::{BlastRadius, Incident},
    run::scenario::{ClusterKind, Scenario},
    workload::Workload,
};

/// A list of scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Suite {
    /// A few scenarios, for checking a change; about three minutes
    Smoke,
    /// Every workload and every family of faults; about twelve minutes
    Quick,
    /// Every workload with every family of faults, and combinations; about an hour
    Full,
    /// Incidents known from other systems, which Holdfast must survive without an operator; under fifteen minutes
    Healing,
    /// Tests the harness: it must find bugs planted in Holdfast. Needs cargo and a checkout
    Planted,
}

impl Suite {
    /// Returns the name of the suite on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Suite::Smoke => "smoke",
            Suite::Quick => "quick",
            Suite::Full => "full",
            Suite::Healing => "healing",
            Suite::Planted => "planted",
        }
    }
}

/// Server arguments for a very short log. A node that is briefly down then needs a snapshot, even though several
/// commands share one entry.
pub(super) const SHORT_LOG: [&str; 1] = ["--log-entries-max=20"];

/// Raft timers for the nemesis `lagging-candidate`. A paused voter starts an election as soon as it resumes, while the
/// others still wait for the failure detector or their own timers.
pub(super) const SHORT_TIMERS: [&str; 3] = [
    "--heartbeat-interval-ms=250",
    "--election-timeout-min-ms=1500",
    "--election-timeout-max-ms=2000",
];

/// Server arguments for a log that is purged often and in small steps. A segment holds two requests of maximum size.
const BOUNDED_LOG: [&str; 3] = [
    "--log-entries-max=1000",
    "--log-segment-bytes=1MiB",
    "--request-bytes-max=512KiB",
];
/// The size limit for the Raft log in scenarios that purge it often. It covers the retained entries, those written
/// until the next checkpoint, and segments kept for reuse.
const BOUNDED_LOG_MIB_MAX: u64 = 33;

/// A disk size that holds two minutes of load several times over, so only the nemesis fills it. The disks are in RAM: a
/// full disk uses this much, and any other disk only the size of its data.
const ROOMY_DISK_MIB: u64 = 1024;
/// A disk size that the load alone almost fills.
const TIGHT_DISK_MIB: u64 = 160;

const NOTHING: Expected = Expected {
    steady: false,
    answered: false,
    replaced_within_ms: None,
    unhurt_within_ms: None,
    true_incidents: false,
};

/// The limit for a failover, as clients observe it. On a busy machine the failure detector tolerates 1.4 s of silence.
/// An election and a write then need a few syncs on a shared disk. Without the detector, Raft's timers would take at
/// least eight seconds.
const REPLACED_WITHIN_MS: u64 = 2_500;

/// The extra latency that is allowed for a request while an unrelated zone is down.
const UNAFFECTED_WITHIN_MS: u64 = 1_000;
/// Numbers of keyspaces and clients: one keyspace per zone, and enough clients to use each through six nodes.
const KEYSPACES: (u64, u64) = (3, 18);

#[derive(Clone, Copy)]
struct Line {
    workload: Workload,
    nemesis: &'static str,
    /// A name suffix that distinguishes scenarios with the same workload and nemesis. Empty if none is needed.
    variant: &'static str,
    nodes: u64,
    server_args: &'static [&'static str],
    /// True if the scenario cannot run against etcd, because it needs retry ids or faults that do not affect a Go
    /// program.
    holdfast_only: bool,
    /// Overrides the suite's durations of the load and of each fault, both in seconds.
    held: Option<(u64, u64)>,
    value_bytes: usize,
    nofile: Option<u64>,
    log_mib_max: Option<u64>,
    /// Number of keyspaces to create, with home zones spread over all zones. 0 uses the default keyspace.
    keyspaces: u64,
    /// Overrides the suite's time between two faults, in seconds.
    rest: Option<u64>,
    /// If set, the nodes run in network namespaces, with disks of this size.
    disk_mib: Option<u64>,
    expected: Expected,
    /// Overrides the number of clients and the operations per second.
    crowd: Option<(u64, f64)>,
    /// If true, the watch, lease and lock workloads also run.
    coordinated: bool,
    /// Zones of the nodes that may join.
    spares: &'static [&'static str],
    /// If true, Holdfast writes a continuous backup even without `--backup`.
    backup: bool,
}

const fn line(workload: Workload, nemesis: &'static str) -> Line {
    Line {
        workload,
        nemesis,
        variant: "",
        nodes: 3,
        server_args: &[],
        holdfast_only: false,
        held: None,
        value_bytes: 0,
        nofile: None,
        log_mib_max: None,
        keyspaces: 0,
        rest: None,
        disk_mib: None,
        expected: NOTHING,
        crowd: None,
        coordinated: false,
        spares: &[],
        backup: false,
    }
}

impl Line {
    const fn nodes(mut self, nodes: u64, variant: &'static str) -> Self {
        self.nodes = nodes;
        self.variant = variant;
        self
    }

    const fn short_log(mut self) -> Self {
        self.server_args = &SHORT_LOG;
        // Hold each fault longer, because a leader keeps the entries that it is sending until that attempt times out.
        self.held = Some((36, 6));
        self.variant = "short-log";
        self.holdfast_only = true;
        self
    }

    const fn short_timers(mut self) -> Self {
        self.server_args = &SHORT_TIMERS;
        self.variant = "short-timers";
        self.holdfast_only = true;
        self
    }

    const fn holdfast_only(mut self) -> Self {
        self.holdfast_only = true;
        self
    }

    /// Sets the duration of the load and the average duration of a fault, both in seconds.
    const fn held(mut self, seconds: u64, hold: u64) -> Self {
        self.held = Some((seconds, hold));
        self
    }

    /// Limits the open files of each node, and uses large values so that log segments fill quickly.
    const fn few_descriptors(mut self) -> Self {
        self.nofile = Some(256);
        self.value_bytes = 4_000;
        self.holdfast_only()
    }

    /// Makes the nodes keep a short log in small segments. The run does not pass if a log exceeds its limit.
    const fn bounded_log(mut self) -> Self {
        self.server_args = &BOUNDED_LOG;
        self.log_mib_max = Some(BOUNDED_LOG_MIB_MAX);
        self.value_bytes = 4_000;
        self.holdfast_only()
    }

    /// Gives each node its own disk of `mib` MiB, which a nemesis can fill.
    const fn disks(mut self, mib: u64) -> Self {
        self.disk_mib = Some(mib);
        self.value_bytes = 4_000;
        self.holdfast_only()
    }

    /// Creates one keyspace per home zone, and uses each from every zone.
    const fn keyspaces(mut self) -> Self {
        self.keyspaces = KEYSPACES.0;
        self.crowd = Some((KEYSPACES.1, 500.0));
        self.holdfast_only()
    }

    /// Requires that the loss of a zone does not affect keyspaces whose home is another zone.
    ///
    /// A zone still counts as affected for five seconds after it returns. Faults must be further apart than that, or no
    /// request can be judged.
    const fn unaffected(mut self) -> Self {
        self.expected.unhurt_within_ms = Some(UNAFFECTED_WITHIN_MS);
        self.keyspaces()
    }

    /// Sets the average time between two faults.
    const fn resting(mut self, seconds: u64) -> Self {
        self.rest = Some(seconds);
        self
    }

    /// Requires that no group holds an election unless a fault hit its leader.
    const fn steady(mut self) -> Self {
        self.expected.steady = true;
        self.holdfast_only()
    }

    /// Requires that a failed leader is replaced within `REPLACED_WITHIN_MS`.
    const fn replaced(mut self) -> Self {
        self.expected.replaced_within_ms = Some(REPLACED_WITHIN_MS);
        self
    }

    /// Uses as many clients as a busy node has. Requires that no request fails and that leaders are stable.
    const fn crowded(mut self) -> Self {
        self.crowd = Some((256, 2_000.0));
        self.expected.answered = true;
        self.steady()
    }

    const fn spares(mut self) -> Self {
        self.spares = &["zone-a", "zone-b"];
        self.holdfast_only()
    }

    const fn coordinated(mut self) -> Self {
        self.coordinated = true;
        self
    }

    const fn backup(mut self) -> Self {
        self.backup = true;
        self
    }

    fn entry(&self, target: Target, time: Duration, pace: Duration) -> Entry {
        let mut name = format!("{}-{}", self.workload, self.nemesis.replace(',', "+"));
        if !self.variant.is_empty() {
            name = format!("{name}-{}", self.variant);
        }
        let usual = Scenario::default();
        let mut beside = Workload::COORDINATION.to_vec();
        beside.retain(|workload| self.coordinated && *workload != self.workload);
        let (concurrency, rate) = self.crowd.unwrap_or((usual.concurrency, usual.rate));
        let scenario = Scenario {
            concurrency,
            rate,
            expected: self.expected,
            workload: self.workload,
            beside,
            nemesis: self.nemesis.to_owned(),
            time: self
                .held
                .map_or(time, |(seconds, _)| Duration::from_secs(seconds)),
            target,
            nodes: self.nodes,
            zones: (self.nodes > 3).then_some(3),
            spares: self.spares.iter().map(ToString::to_string).collect(),
            keyspaces: self.keyspaces,
            interval: self.rest.map_or(pace, Duration::from_secs),
            hold: self
                .held
                .map_or(pace, |(_, hold)| Duration::from_secs(hold)),
            value_bytes: self.value_bytes,
            nofile: self.nofile,
            log_mib_max: self.log_mib_max,
            needs_snapshot: self.server_args == SHORT_LOG,
            backup: self.backup && target == Target::Holdfast,
            disk_mib: self.disk_mib,
            cluster: match self.disk_mib {
                Some(_) => ClusterKind::Netns,
                None => ClusterKind::Local,
            },
            // A scenario with several nemeses exists to test overlapping faults, so any number of nodes may be down.
            blast_radius: if self.nemesis.contains(',') {
                BlastRadius::All
            } else {
                BlastRadius::default()
            },
            timeout: Duration::from_secs(match (self.workload.retries(), self.expected.answered) {
                (true, _) => 10,
                // The request timeout of a stock etcd client.
                (false, true) => 5,
                (false, false) => 2,
            }),
            server_arg: self.server_args.iter().map(ToString::to_string).collect(),
            ..usual
        };
        Entry { name, scenario }
    }
}

use Workload::{Append, Bank, CounterRetry, Register, Set, Stale, Watch};

const SMOKE: &[Line] = &[
    line(Register, "kill-leader,partition"),
    line(CounterRetry, "kill,reset").holdfast_only(),
    line(Append, "partition-leader,compact"),
    line(Set, "power,slow-fsync-all").holdfast_only(),
    line(Register, "isolate-one,compact").short_log(),
    line(Watch, "kill-leader").held(7, 1).coordinated().backup(),
];

const QUICK: &[Line] = &[
    line(Register, "none"),
    line(Register, "kill"),
    line(Register, "partition"),
    line(Register, "partition-direction"),
    line(Register, "pause"),
    line(Set, "kill"),
    line(Set, "partition"),
    line(Set, "power,slow-fsync-all").holdfast_only(),
    line(Append, "kill,partition"),
    line(Bank, "kill,compact"),
    line(Bank, "slow"),
    line(CounterRetry, "kill,reset").holdfast_only(),
    line(CounterRetry, "restart,partition-clients").holdfast_only(),
    line(Stale, "kill,partition"),
    line(Register, "isolate-one,compact").short_log(),
    line(Register, "clock,disk").holdfast_only(),
    line(Set, "damage").holdfast_only(),
    line(Register, "lose-log").holdfast_only(),
    line(Register, "old-copy-follower").holdfast_only(),
    line(Register, "old-copy-leader").holdfast_only(),
    line(Register, "full-log,idle-connections").few_descriptors(),
    line(Register, "zone").held(30, 2).resting(7).unaffected(),
    line(Append, "zone-loss")
        .nodes(5, "5-nodes")
        .held(30, 2)
        .resting(7)
        .unaffected(),
];

const FULL_WORKLOADS: &[Workload] = &[Register, Set, Append, Bank, CounterRetry, Stale];
const FULL_NEMESES: &[&str] = &[
    "kill",
    "pause",
    "partition",
    "restart,move-leader",
    "slow",
    "kill,partition",
    "power,slow-fsync-all",
    "disk,clock",
];
const FULL_MORE: &[Line] = &[
    line(Register, "none"),
    line(Register, "isolate-one,compact").short_log(),
    line(Register, "lagging-candidate").short_timers(),
    line(CounterRetry, "isolate-one,reset,compact").short_log(),
    line(Bank, "pause-one,kill-one,compact").short_log(),
    line(Register, "partition-direction"),
    line(CounterRetry, "kill-leader,partition-direction").holdfast_only(),
    line(Append, "kill,partition,pause,slow"),
    line(Register, "kill,partition,pause,slow"),
    line(Append, "power,partition,reset").holdfast_only(),
    line(Register, "zone-loss,partition").nodes(5, "5-nodes"),
    line(Append, "kill,partition").nodes(5, "5-nodes"),
    line(Set, "zone").held(60, 3).resting(8).unaffected(),
    line(Bank, "zone")
        .nodes(5, "5-nodes")
        .held(60, 3)
        .resting(8)
        .unaffected(),
    line(CounterRetry, "zone-loss,reset").keyspaces(),
    line(Stale, "zone,kill,partition")
        .nodes(5, "5-nodes")
        .keyspaces(),
    // Rest long between faults: leaders return to their home zone after it has been healthy for ten seconds.
    line(Register, "zone-loss")
        .held(100, 6)
        .resting(18)
        .unaffected(),
    line(Watch, "kill,partition,pause").coordinated(),
    line(Watch, "move-home,change-voters")
        .nodes(6, "6-nodes")
        .keyspaces()
        .coordinated(),
    line(Register, "join,remove,move-leader").spares(),
    line(Register, "zone-flap").held(60, 15).steady(),
    line(Register, "move-home,change-voters")
        .nodes(6, "6-nodes")
        .keyspaces(),
    line(CounterRetry, "kill-minority,partition-ring")
        .nodes(5, "5-nodes")
        .holdfast_only(),
    line(Set, "damage").holdfast_only(),
    line(Register, "damage").holdfast_only(),
    line(Register, "lose-log").holdfast_only(),
    line(Register, "old-copy-follower").holdfast_only(),
    line(Register, "old-copy-leader").holdfast_only(),
    line(CounterRetry, "memory,kill-one")
        .nodes(5, "5-nodes")
        .holdfast_only(),
    line(Register, "full-log").held(120, 100).holdfast_only(),
    line(Register, "idle-connections")
        .held(120, 100)
        .few_descriptors(),
    line(Set, "full-disk").held(120, 100).disks(ROOMY_DISK_MIB),
    line(Register, "full-disk-all")
        .held(120, 100)
        .disks(TIGHT_DISK_MIB),
    line(Register, "hang-disk").held(90, 70).bounded_log(),
    line(Register, "slow-install").short_log().held(180, 320),
    line(Register, "kill-leader-silently")
        .held(60, 4)
        .steady()
        .replaced(),
    // The fault lasts longer than Raft's own timers, which expire after ten seconds.
    line(Register, "direction").held(120, 22).steady(),
    line(Register, "busy-machine").held(60, 100).crowded(),
    line(Register, "busy-machine,stall-disk")
        .held(90, 10)
        .crowded(),
];

/// Returns the scenarios of a suite that apply to `target`. The suite `planted` has a separate list.
pub fn scenarios(suite: Suite, target: Target) -> Vec<Entry> {
    let secs = Duration::from_secs;
    let fits = |line: &&Line| target == Target::Holdfast || !line.holdfast_only;
    let entries = |lines: &[Line], time, pace| -> Vec<Entry> {
        let fitting = lines.iter().filter(fits);
        fitting.map(|line| line.entry(target, time, pace)).collect()
    };
    match suite {
        Suite::Smoke => {
            let mut all = entries(SMOKE, secs(25), secs(2));
            let wipe = healing::entry(Incident::EmptyDisk, Register);
            all.extend((target == Target::Holdfast).then_some(wipe));
            all
        }
        Suite::Quick => {
            let lines: Vec<Line> = QUICK.iter().map(|line| line.coordinated()).collect();
            entries(&lines, secs(24), secs(2))
        }
        Suite::Full => {
            let mut all = Vec::new();
            for nemesis in FULL_NEMESES {
                for workload in FULL_WORKLOADS {
                    let mut line = line(*workload, nemesis);
                    line.holdfast_only = *workload == CounterRetry
                        || nemesis.contains("power")
                        || nemesis.contains("disk");
                    all.push(line);
                }
            }
            let mut entries_of_all = entries(&all, secs(45), secs(3));
            entries_of_all.extend(entries(FULL_MORE, secs(45), secs(3)));
            if target == Target::Holdfast {
                let incidents = [
                    Incident::ReplicaDiffers,
                    Incident::RestoreInPlace,
                    Incident::QuorumLost,
                    Incident::PermissionEnds,
                ];
                entries_of_all.extend(incidents.map(|it| healing::entry(it, Register)));
            }
            entries_of_all
        }
        Suite::Healing if target == Target::Holdfast => healing::scenarios(),
        Suite::Healing | Suite::Planted => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
