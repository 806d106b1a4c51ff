//! The kinds of faults and their properties. `names.rs` names them, and `injection.rs` injects them.

use std::time::Duration;

use super::target::Target;

/// For how long a minority hangs and misses writes before the leader goes too. Together with [`LEADERLESS`] it
/// must be longer than the longest time after which a voter that hears no leader stands for election.
pub(crate) const LAGS: Duration = Duration::from_millis(1_600);
/// For how long the others are without a leader before the minority goes on: longer than the leader's lease,
/// and shorter than the shortest time after which one of them stands.
pub(crate) const LEADERLESS: Duration = Duration::from_millis(2_600);

/// Something that can be broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(
    missing_docs,
    reason = "the table below describes each where users read it"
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
    Reset,
    LoseAnswers,
    ClockJump,
    ClockSkew,
    FullDisk(Target),
    SlowFsync(Target),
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
    Compact,
    MoveLeader,
    MoveHome,
    ChangeVoters,
    Join,
    Remove,
    BusyMachine,
}

/// Which nodes may have less after a fault than they had shown before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SetsBack {
    /// None: a node that is cut off, paused or slow keeps what it has.
    Nobody,
    /// Those that its events name: they end, or may, or their files change.
    Named,
    /// All: it restarts others than it names.
    All,
    /// All, until the end of the run: replicas go on moving when the fault is over.
    FromThenOn,
}

impl Fault {
    /// Whether it must not overlap with another. Damage takes from one node what that has promised to
    /// keep; a store that survives the loss of one copy may be wrong when a second one is out. A change of members
    /// is alone because it changes which nodes are a minority.
    pub(super) fn wants_to_be_alone(self) -> bool {
        matches!(
            self,
            Fault::TearLog
                | Fault::TruncateLog
                | Fault::FlipBit
                | Fault::Wipe
                | Fault::LoseLog
                | Fault::OldCopyFollower
                | Fault::OldCopyLeader
                | Fault::Join
                | Fault::Remove
        )
    }

    /// Whether it takes nodes for a while, or may.
    pub(super) fn takes_nodes(self) -> bool {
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
                | Fault::MoveLeader
                | Fault::MoveHome
                | Fault::ChangeVoters
                | Fault::Join
                | Fault::Remove
                | Fault::BusyMachine
        )
    }

    /// Which nodes may have less after it than they had shown.
    pub fn sets_back(self) -> SetsBack {
        match self {
            Fault::Kill(_)
            | Fault::KillStaggered
            | Fault::KillLeaderLast
            | Fault::KillSilently
            | Fault::LaggingCandidate
            | Fault::Restart(_)
            | Fault::Power(_)
            | Fault::PowerStalled
            | Fault::SlowInstall
            | Fault::TearLog
            | Fault::TruncateLog
            | Fault::FlipBit
            | Fault::Wipe
            | Fault::OldCopyLeader => SetsBack::Named,
            // Nodes that have stopped over their disk are restarted when it is healed.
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
            | Fault::Reset
            | Fault::LoseAnswers
            | Fault::ClockJump
            | Fault::ClockSkew
            | Fault::StallDisk(_)
            | Fault::IdleConnections
            | Fault::Compact
            | Fault::MoveLeader
            | Fault::BusyMachine => SetsBack::Nobody,
        }
    }

    /// Whether it takes back what was not synced.
    pub fn cuts_power(self) -> bool {
        matches!(self, Fault::Power(_) | Fault::PowerStalled)
    }
}
