//! The scenarios of the suites.
//!
//! - `smoke`: one scenario per kind of fault, a few seconds each.
//! - `quick`: every workload, every family of faults. `watch`, `lease`, `lock` and `election` run beside every
//!   scenario.
//! - `full`: every workload under every family and their combinations.

mod line;

use std::time::Duration;

use clap::ValueEnum;

use self::line::{Line, line};
pub(super) use self::line::{SHORT_LOG, SHORT_TIMERS};
use super::{Entry, healing};
use crate::{cluster::target::Target, nemesis::Incident, workload::Workload};

/// A list of scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Suite {
    /// A few scenarios, for checking a change
    Smoke,
    /// Every workload and every family of faults
    Quick,
    /// Every workload with every family of faults, and combinations
    Full,
    /// Incidents known from other systems, which Holdfast must survive without an operator
    Healing,
    /// Each seed draws a set-up, a workload and faults
    Mixed,
    /// Each seed draws an operator's commands, and checks that none loses, leaks or misleads
    Operator,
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
            Suite::Mixed => "mixed",
            Suite::Operator => "operator",
            Suite::Planted => "planted",
        }
    }
}

/// A disk size that holds two minutes of load several times over, so only the nemesis fills it. The disks are in RAM: a
/// full disk uses this much, and any other disk only the size of its data.
const ROOMY_DISK_MIB: u64 = 1024;
/// A disk size that the load alone almost fills.
const TIGHT_DISK_MIB: u64 = 160;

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
    line(Register, "large-packets-leader").despite_large_packets(24),
    line(Register, "slow-disks-failover").despite_slow_disks(48),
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
    // Wait long between faults: leaders return to their home zone after it has been healthy for ten seconds.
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
    line(Register, "large-packets").despite_large_packets(120),
    line(Bank, "large-packets-leader")
        .nodes(5, "5-nodes")
        .keyspaces()
        .despite_large_packets(60),
    line(Register, "slow-disks-failover").despite_slow_disks(60),
    line(Set, "slow-disks-failover")
        .nodes(5, "5-nodes")
        .despite_slow_disks(60),
    line(Register, "busy-machine").held(60, 100).crowded(),
    line(Register, "busy-machine,stall-disk")
        .held(90, 10)
        .crowded(),
];

/// Returns the scenarios of a suite that apply to `target`. The suites `mixed`, `operator` and `planted` have their own.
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
        Suite::Healing | Suite::Mixed | Suite::Operator | Suite::Planted => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
