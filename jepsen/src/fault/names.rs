//! The names of the faults and of their groups, with the descriptions that users see.

use super::{Fault, target::Target};

/// Every fault, as its command-line name, its value and its description for users.
pub const FAULTS: &[(&str, Fault, &str)] = &[
    (
        "kill-one",
        Fault::Kill(Target::One),
        "SIGKILL to one node, then a restart",
    ),
    (
        "kill-leader",
        Fault::Kill(Target::Leader),
        "SIGKILL to the leader",
    ),
    (
        "kill-minority",
        Fault::Kill(Target::Minority),
        "SIGKILL to the largest minority of nodes",
    ),
    (
        "kill-majority",
        Fault::Kill(Target::Majority),
        "SIGKILL to a majority",
    ),
    (
        "kill-all",
        Fault::Kill(Target::All),
        "SIGKILL to all nodes at once",
    ),
    (
        "kill-staggered",
        Fault::KillStaggered,
        "SIGKILL to one node, later to the rest; the lagging node restarts first",
    ),
    (
        "kill-leader-last",
        Fault::KillLeaderLast,
        "SIGKILL to the followers, later to the leader; the leader restarts last",
    ),
    (
        "kill-leader-silently",
        Fault::KillSilently,
        "SIGKILL to the leader while its connections stay open",
    ),
    (
        "lagging-candidate",
        Fault::LaggingCandidate,
        "a minority is paused, the leader dies silently, and the lagging nodes start the election (for election timeouts of 1.5 to 2 s)",
    ),
    (
        "zone-kill",
        Fault::Kill(Target::Zone),
        "SIGKILL to all nodes of a zone",
    ),
    (
        "zone-pause",
        Fault::Pause(Target::Zone),
        "SIGSTOP to all nodes of a zone",
    ),
    (
        "zone-power",
        Fault::Power(Target::Zone),
        "power cut of all nodes of a zone",
    ),
    (
        "zone-cut",
        Fault::ZoneCut,
        "a zone is cut off from the others; clients still reach it",
    ),
    (
        "zone-slow",
        Fault::ZoneSlow,
        "latency with jitter on all links between a zone and the others",
    ),
    (
        "zone-flap",
        Fault::ZoneFlap,
        "the links between two zones fail several times a second; both still reach a third zone",
    ),
    (
        "pause-one",
        Fault::Pause(Target::One),
        "SIGSTOP to one node",
    ),
    (
        "pause-leader",
        Fault::Pause(Target::Leader),
        "SIGSTOP to the leader",
    ),
    (
        "pause-majority",
        Fault::Pause(Target::Majority),
        "SIGSTOP to a majority",
    ),
    (
        "restart-one",
        Fault::Restart(Target::One),
        "SIGTERM to one node, then a restart",
    ),
    (
        "restart-leader",
        Fault::Restart(Target::Leader),
        "SIGTERM to the leader",
    ),
    (
        "restart-all",
        Fault::Restart(Target::All),
        "SIGTERM to one node after the other",
    ),
    (
        "power-one",
        Fault::Power(Target::One),
        "power cut of one node: unsynced writes are lost",
    ),
    (
        "power-leader",
        Fault::Power(Target::Leader),
        "power cut of the leader",
    ),
    (
        "power-all",
        Fault::Power(Target::All),
        "power cut of all nodes at once",
    ),
    (
        "power-stalled",
        Fault::PowerStalled,
        "the syncs of all nodes stall, then a power cut of all of them",
    ),
    (
        "isolate-one",
        Fault::IsolateOne,
        "one node cut off from nodes and clients",
    ),
    (
        "partition-one",
        Fault::PartitionOne,
        "the peer links of one node cut, its clients reach it",
    ),
    (
        "partition-leader",
        Fault::PartitionLeader,
        "the peer links of the leader cut, its clients reach it",
    ),
    (
        "partition-halves",
        Fault::PartitionHalves,
        "the nodes cut into a majority and a minority",
    ),
    (
        "partition-ring",
        Fault::PartitionRing,
        "each node reaches a different majority (with three nodes, one link is cut)",
    ),
    (
        "partition-one-way",
        Fault::PartitionOneWay,
        "one node can receive but not send, or the reverse",
    ),
    (
        "partition-direction",
        Fault::PartitionDirection,
        "one direction of the link between the leader and one other node cut",
    ),
    (
        "direction-followers",
        Fault::DirectionFollowers,
        "messages from one follower to another are dropped",
    ),
    (
        "direction-from-leader",
        Fault::DirectionFromLeader,
        "messages from the leader to one follower are dropped",
    ),
    (
        "direction-to-leader",
        Fault::DirectionToLeader,
        "messages from one follower to the leader are dropped",
    ),
    (
        "partition-clients",
        Fault::PartitionClients,
        "the client links of one node cut",
    ),
    (
        "slow-link",
        Fault::SlowLink,
        "latency with jitter on the links of one node",
    ),
    (
        "slow-bandwidth",
        Fault::SlowBandwidth,
        "little bandwidth on the peer links of one node",
    ),
    ("loss", Fault::Loss, "packet loss on the links of one node"),
    (
        "large-packets-leader",
        Fault::LargePackets(Target::Leader),
        "the peer links of the leader drop large packets, and pass small ones",
    ),
    (
        "large-packets-one",
        Fault::LargePackets(Target::One),
        "the peer links of one node drop large packets, and pass small ones",
    ),
    (
        "reset",
        Fault::Reset,
        "the connections of one node are reset repeatedly",
    ),
    (
        "lose-answers",
        Fault::LoseAnswers,
        "the leader's answers to one node are held back, then lost with the connections",
    ),
    (
        "clock-jump",
        Fault::ClockJump,
        "the wall clock of one node jumps",
    ),
    (
        "clock-skew",
        Fault::ClockSkew,
        "the wall clock of one node runs too fast or too slow",
    ),
    (
        "full-disk",
        Fault::FullDisk(Target::One),
        "the disk of one node is full",
    ),
    (
        "full-disk-all",
        Fault::FullDisk(Target::All),
        "the disks of all nodes are full",
    ),
    (
        "slow-fsync",
        Fault::SlowFsync(Target::One),
        "fsync of one node is slow",
    ),
    (
        "slow-fsync-all",
        Fault::SlowFsync(Target::All),
        "fsync of all nodes is slow",
    ),
    (
        "slow-disks-failover",
        Fault::SlowDisksFailover,
        "each fsync of all nodes takes two seconds, and the leader is killed meanwhile",
    ),
    (
        "stall-leader-disk",
        Fault::StallDisk(Target::Leader),
        "fsync blocks for two seconds on the leader",
    ),
    (
        "stall-one-disk",
        Fault::StallDisk(Target::One),
        "fsync blocks for two seconds on one node",
    ),
    ("fail-fsync", Fault::FailFsync, "fsync of one node fails"),
    (
        "full-log",
        Fault::FullLog,
        "log lines of all nodes go to a full device while the leader is killed",
    ),
    (
        "idle-connections",
        Fault::IdleConnections,
        "hundreds of idle connections to every node (see --nofile)",
    ),
    (
        "hang-disk",
        Fault::HangDisk,
        "fsync of one follower does not return (see --log-mib-max)",
    ),
    (
        "slow-install",
        Fault::SlowInstall,
        "each fsync takes 8 s on a node while it installs a snapshot",
    ),
    (
        "tear-log",
        Fault::TearLog,
        "the last record of one node's log is torn while it is down",
    ),
    (
        "truncate-log",
        Fault::TruncateLog,
        "one node's log is cut short while it is down; it may refuse to come back",
    ),
    (
        "flip-bit",
        Fault::FlipBit,
        "a bit in one node's log flips while it is down; it may refuse to come back",
    ),
    (
        "wipe",
        Fault::Wipe,
        "one node loses its data; it must join under a new id or stay out",
    ),
    (
        "lose-log",
        Fault::LoseLog,
        "one node loses its log while the others lag or are down; it must not keep its id",
    ),
    (
        "old-copy-follower",
        Fault::OldCopyFollower,
        "a follower comes back with an old copy of its files while the others lag or are down",
    ),
    (
        "old-copy-leader",
        Fault::OldCopyLeader,
        "the leader restarts with an old copy of its files",
    ),
    ("compact", Fault::Compact, "old versions are compacted away"),
    ("defrag", Fault::Defrag, "one node frees its unused space"),
    (
        "flip-switches",
        Fault::FlipSwitches,
        "the kill switches are turned off and on, in the cluster and in single zones",
    ),
    (
        "upgrade",
        Fault::Upgrade,
        "a node of the earlier release restarts with the program under test (see --old-bin)",
    ),
    (
        "move-leader",
        Fault::MoveLeader,
        "the leadership is handed to another node",
    ),
    (
        "move-home",
        Fault::MoveHome,
        "a keyspace of the run gets another home zone, and its leader goes there (see --keyspaces)",
    ),
    (
        "change-voters",
        Fault::ChangeVoters,
        "a keyspace of the run gets five voters, or three (see --keyspaces; needs five nodes)",
    ),
    ("join", Fault::Join, "a spare node joins (see --spares)"),
    (
        "remove",
        Fault::Remove,
        "a member is removed with --force and becomes a spare; three members stay",
    ),
    (
        "busy-machine",
        Fault::BusyMachine,
        "two busy loops per core, and repeated synced writes of 200 MB next to the nodes' data",
    ),
];

/// Names for groups of faults. A run injects all members of a group in a random order.
pub const GROUPS: &[(&str, &[&str])] = &[
    (
        "kill",
        &[
            "kill-one",
            "kill-leader",
            "kill-minority",
            "kill-majority",
            "kill-all",
            "kill-staggered",
            "kill-leader-last",
        ],
    ),
    ("pause", &["pause-one", "pause-leader", "pause-majority"]),
    ("restart", &["restart-one", "restart-leader", "restart-all"]),
    (
        "power",
        &["power-one", "power-leader", "power-all", "power-stalled"],
    ),
    (
        "partition",
        &[
            "isolate-one",
            "partition-one",
            "partition-leader",
            "partition-halves",
            "partition-ring",
            "partition-one-way",
            "partition-direction",
            "partition-clients",
        ],
    ),
    (
        "slow",
        &[
            "slow-link",
            "slow-bandwidth",
            "loss",
            "reset",
            "lose-answers",
        ],
    ),
    (
        "direction",
        &[
            "direction-followers",
            "direction-from-leader",
            "direction-to-leader",
        ],
    ),
    (
        "large-packets",
        &["large-packets-leader", "large-packets-one"],
    ),
    ("zone-loss", &["zone-kill", "zone-pause", "zone-cut"]),
    (
        "zone",
        &[
            "zone-kill",
            "zone-pause",
            "zone-cut",
            "zone-slow",
            "zone-flap",
        ],
    ),
    ("clock", &["clock-jump", "clock-skew"]),
    (
        "disk",
        &["slow-fsync", "slow-fsync-all", "fail-fsync", "full-disk"],
    ),
    ("stall-disk", &["stall-leader-disk", "stall-one-disk"]),
    (
        "stuck-disk",
        &[
            "stall-leader-disk",
            "stall-one-disk",
            "hang-disk",
            "slow-disks-failover",
        ],
    ),
    (
        "silent-kill",
        &["kill-leader-silently", "lagging-candidate"],
    ),
    (
        "scarcity",
        &["full-log", "idle-connections", "full-disk-all"],
    ),
    ("damage", &["tear-log", "truncate-log", "flip-bit", "wipe"]),
    (
        "memory",
        &["lose-log", "old-copy-follower", "old-copy-leader"],
    ),
];

impl Fault {
    /// Returns the fault's name on the command line and in histories.
    pub fn name(self) -> &'static str {
        let found = FAULTS.iter().find(|(_, fault, _)| *fault == self);
        found.map_or("unnamed", |(name, _, _)| name)
    }
}

/// Returns the fault with this name, or the members of the group with this name.
///
/// # Errors
///
/// The name is unknown. The message lists the valid names.
pub fn parse(name: &str) -> Result<Vec<Fault>, String> {
    let by_name = |name: &str| {
        let found = FAULTS.iter().find(|(known, _, _)| *known == name);
        found.map(|(_, fault, _)| *fault)
    };
    if let Some(fault) = by_name(name) {
        return Ok(vec![fault]);
    }
    if let Some((_, members)) = GROUPS.iter().find(|(known, _)| *known == name) {
        return Ok(members
            .iter()
            .filter_map(|member| by_name(member))
            .collect());
    }
    let groups: Vec<_> = GROUPS.iter().map(|(name, _)| *name).collect();
    let faults: Vec<_> = FAULTS.iter().map(|(name, _, _)| *name).collect();
    Err(format!(
        "unknown nemesis `{name}`; groups: {}; faults: {}; or none",
        groups.join(", "),
        faults.join(", ")
    ))
}

#[cfg(test)]
mod tests;
