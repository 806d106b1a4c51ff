//! The kinds of faults and their properties. `names.rs` names them, and `injection.rs` injects them.

pub mod names;
pub mod target;

use std::time::Duration;

use self::target::Target;

/// In `lagging-candidate`, how long a minority is paused and misses writes before the leader fails. Together with
/// [`LEADERLESS`], it must exceed the longest election timeout.
pub(crate) const LAGS: Duration = Duration::from_millis(1_600);
/// In `lagging-candidate`, how long the other nodes have no leader before the minority resumes. It is longer than the
/// leader's lease, and shorter than the shortest election timeout.
pub(crate) const LEADERLESS: Duration = Duration::from_millis(2_600);
/// In `large-packets`, the largest packet that passes. It is a little below Ethernet's MTU, as behind a tunnel.
pub(crate) const PACKET_BYTES_MAX: usize = 1_450;

/// A kind of fault that a nemesis can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(
    missing_docs,
    reason = "the table in names.rs describes each fault for users"
)]
pub enum Fault {
    Kill(Target),
    KillStaggered,
    KillLeaderLast,
    KillSilently,
    LaggingCandidate,
    Pause(Target),
    Restart(Target),
    Power(Target),
    PowerStalled,
    IsolateOne,
    PartitionOne,
    PartitionLeader,
    PartitionHalves,
    PartitionRing,
    PartitionOneWay,
    PartitionDirection,
    DirectionFollowers,
    DirectionFromLeader,
    DirectionToLeader,
    PartitionClients,
    ZoneCut,
    ZoneSlow,
    ZoneFlap,
    SlowLink,
    SlowBandwidth,
    Loss,
    LargePackets(Target),
    Reset,
    LoseAnswers,
    ClockJump,
    ClockSkew,
    FullDisk(Target),
    SlowFsync(Target),
    SlowDisksFailover,
    FailFsync,
    StallDisk(Target),
    FullLog,
    IdleConnections,
    HangDisk,
    SlowInstall,
    TearLog,
    TruncateLog,
    FlipBit,
    Wipe,
    LoseLog,
    OldCopyFollower,
    OldCopyLeader,
    Upgrade,
    Compact,
    Defrag,
    FlipSwitches,
    MoveLeader,
    MoveHome,
    ChangeVoters,
    Join,
    Remove,
    BusyMachine,
}

/// The nodes whose state a fault may roll back, so that they can serve older data than before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SetsBack {
    /// No node. A node that is cut off, paused or slow keeps its state.
    NoNode,
    /// The nodes that the fault's events name. They exit, may exit, or have their files changed.
    Named,
    /// All nodes, because the fault also restarts nodes that its events do not name.
    All,
    /// All nodes until the end of the run, because replicas keep moving after the fault.
    FromThenOn,
}

impl Fault {
    /// Returns whether this fault must not overlap with another. File damage destroys acknowledged data on one node,
    /// and a correct store may lose data if a second copy is unavailable too. A membership change alters which nodes
    /// are a minority.
    pub(crate) fn wants_to_be_alone(self) -> bool {
        self.damages_files() || matches!(self, Fault::Join | Fault::Remove)
    }

    /// Returns whether this fault destroys data that a node has synced.
    pub fn damages_files(self) -> bool {
        matches!(
            self,
            Fault::TearLog
                | Fault::TruncateLog
                | Fault::FlipBit
                | Fault::Wipe
                | Fault::LoseLog
                | Fault::OldCopyFollower
                | Fault::OldCopyLeader
        )
    }

    /// Returns whether this fault may make nodes unavailable, and so counts against the blast radius.
    pub(crate) fn takes_nodes(self) -> bool {
        !matches!(
            self,
            Fault::SlowLink
                | Fault::SlowBandwidth
                | Fault::Loss
                | Fault::Reset
                | Fault::LoseAnswers
                | Fault::ClockJump
                | Fault::ClockSkew
                | Fault::SlowFsync(_)
                | Fault::StallDisk(_)
                | Fault::IdleConnections
                | Fault::ZoneSlow
                | Fault::ZoneFlap
                | Fault::DirectionFollowers
                | Fault::DirectionFromLeader
                | Fault::DirectionToLeader
                | Fault::Compact
                | Fault::Defrag
                | Fault::FlipSwitches
                | Fault::MoveLeader
                | Fault::MoveHome
                | Fault::ChangeVoters
                | Fault::Join
                | Fault::Remove
                | Fault::BusyMachine
        )
    }

    /// Returns the nodes whose state this fault may roll back.
    pub fn sets_back(self) -> SetsBack {
        match self {
            Fault::Kill(_)
            | Fault::KillStaggered
            | Fault::KillLeaderLast
            | Fault::KillSilently
            | Fault::SlowDisksFailover
            | Fault::LaggingCandidate
            | Fault::Restart(_)
            | Fault::Upgrade
            | Fault::Power(_)
            | Fault::PowerStalled
            | Fault::SlowInstall
            | Fault::TearLog
            | Fault::TruncateLog
            | Fault::FlipBit
            | Fault::Wipe
            | Fault::OldCopyLeader => SetsBack::Named,
            // Healing these faults restarts the nodes that stopped because of their disk.
            Fault::FullDisk(_) | Fault::SlowFsync(_) | Fault::FailFsync | Fault::HangDisk => {
                SetsBack::Named
            }
            Fault::FullLog | Fault::LoseLog | Fault::OldCopyFollower => SetsBack::All,
            Fault::MoveHome | Fault::ChangeVoters | Fault::Join | Fault::Remove => {
                SetsBack::FromThenOn
            }
            Fault::Pause(_)
            | Fault::IsolateOne
            | Fault::PartitionOne
            | Fault::PartitionLeader
            | Fault::PartitionHalves
            | Fault::PartitionRing
            | Fault::PartitionOneWay
            | Fault::PartitionDirection
            | Fault::DirectionFollowers
            | Fault::DirectionFromLeader
            | Fault::DirectionToLeader
            | Fault::PartitionClients
            | Fault::ZoneCut
            | Fault::ZoneSlow
            | Fault::ZoneFlap
            | Fault::SlowLink
            | Fault::SlowBandwidth
            | Fault::Loss
            | Fault::LargePackets(_)
            | Fault::Reset
            | Fault::LoseAnswers
            | Fault::ClockJump
            | Fault::ClockSkew
            | Fault::StallDisk(_)
            | Fault::IdleConnections
            | Fault::Compact
            | Fault::Defrag
            | Fault::FlipSwitches
            | Fault::MoveLeader
            | Fault::BusyMachine => SetsBack::NoNode,
        }
    }

    /// Returns the size that the workload's values need, so that this fault hits them.
    pub fn value_bytes_min(self) -> usize {
        match self {
            Fault::LargePackets(_) => 2 * PACKET_BYTES_MAX,
            _ => 0,
        }
    }

    /// Returns whether this fault undoes unsynced writes.
    pub fn cuts_power(self) -> bool {
        matches!(self, Fault::Power(_) | Fault::PowerStalled)
    }
}
