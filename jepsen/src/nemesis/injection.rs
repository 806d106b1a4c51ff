//! Injects a fault by calling the module that implements its kind.

use rand::rngs::StdRng;

use super::{
    ActiveFaults, Fault, busy, disk, injected::Injected, join_and_remove, network, placement,
    process, scarcity, state_loss, switches, zones,
};
use crate::cluster::FaultError;

/// Injects `fault`. `id` is the number of the fault in the run.
pub(super) async fn inject(
    fault: Fault,
    active: &ActiveFaults,
    id: u64,
    rng: &mut StdRng,
) -> Result<Injected, FaultError> {
    match fault {
        Fault::Kill(target) => process::kill(active, target, rng).await,
        Fault::KillStaggered => process::kill_staggered(active, rng).await,
        Fault::KillLeaderLast => process::kill_leader_last(active, rng).await,
        Fault::KillSilently => process::kill_silently(active, id, rng).await,
        Fault::LaggingCandidate => process::lagging_candidate(active, id, rng).await,
        Fault::Pause(target) => process::pause(active, target, rng).await,
        Fault::Restart(target) => process::restart(active, target, rng).await,
        Fault::Power(target) => process::cut_power(active, target, rng).await,
        Fault::PowerStalled => process::cut_power_stalled(active, rng).await,
        Fault::IsolateOne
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
        | Fault::SlowLink
        | Fault::SlowBandwidth
        | Fault::Loss
        | Fault::LargePackets(_)
        | Fault::Reset => network::inject(fault, active, id, rng).await,
        Fault::ZoneCut => zones::cut(active, id, rng).await,
        Fault::ZoneSlow => zones::slow(active, id, rng).await,
        Fault::ZoneFlap => zones::flap(active, id, rng).await,
        Fault::LoseAnswers => network::lose_answers(active, id, rng).await,
        Fault::ClockJump | Fault::ClockSkew => disk::clock(fault, active, rng).await,
        Fault::FullDisk(target) => disk::full(active, target, rng).await,
        Fault::SlowFsync(target) => disk::slow_fsync(active, target, rng).await,
        Fault::SlowDisksFailover => process::kill_leader_on_slow_disks(active, rng).await,
        Fault::FailFsync => disk::fail_fsync(active, rng).await,
        Fault::StallDisk(target) => disk::stall(active, target, rng).await,
        Fault::TearLog | Fault::TruncateLog | Fault::FlipBit | Fault::Wipe => {
            disk::damage(fault, active, rng).await
        }
        Fault::FullLog | Fault::IdleConnections | Fault::HangDisk | Fault::SlowInstall => {
            scarcity::inject(fault, active, id, rng).await
        }
        Fault::LoseLog => state_loss::lose_log(active, rng).await,
        Fault::OldCopyFollower => state_loss::old_copy_follower(active, rng).await,
        Fault::OldCopyLeader => state_loss::old_copy_leader(active, rng).await,
        Fault::Upgrade => process::upgrade(active, rng).await,
        Fault::Defrag => process::defrag(active, rng).await,
        Fault::FlipSwitches => switches::flip(active, rng).await,
        Fault::Compact => process::compact(active).await,
        Fault::MoveLeader => process::move_leader(active, rng).await,
        Fault::MoveHome => placement::move_home(active, rng).await,
        Fault::ChangeVoters => placement::change_voters(active, rng).await,
        Fault::Join => join_and_remove::join(active, rng).await,
        Fault::Remove => join_and_remove::remove(active, rng).await,
        Fault::BusyMachine => busy::inject(active, id).await,
    }
}
