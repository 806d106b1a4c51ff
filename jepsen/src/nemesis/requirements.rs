//! Checks before a run that the file of an existing cluster has what each nemesis needs.

use super::{Fault, Nemesis};
use crate::cluster::existing::{File, NodeEntry};

/// The name of a field in the cluster file, and a function that checks whether a node has it.
type Field = (&'static str, fn(&NodeEntry) -> bool);

// A fault needs only its own command here. `File::load` checks that the command that undoes it is present too.
const KILL: Field = ("kill", |node| node.kill.is_some());
const STOP: Field = ("stop", |node| node.stop.is_some());
const PAUSE: Field = ("pause", |node| node.pause.is_some());
const ISOLATE: Field = ("isolate", |node| node.isolate.is_some());
const DATA_DIR: Field = ("data_dir", |node| node.data_dir.is_some());

impl Nemesis {
    /// Lists the reasons why this nemesis cannot run on the cluster of `file`.
    ///
    /// Any node may be chosen, so every node needs the fields. A group may contain faults that no
    /// existing cluster supports; the run skips those.
    pub(crate) fn unmet_requirements(&self, file: &File) -> Vec<String> {
        let name = &self.name;
        let possible: Vec<_> = self.faults.iter().copied().filter_map(fields).collect();
        if possible.is_empty() {
            return vec![format!(
                "nemesis {name} is not possible on an existing cluster; use --cluster local or netns"
            )];
        }
        let mut needed = possible.concat();
        needed.sort_by_key(|(field, _)| *field);
        needed.dedup_by_key(|(field, _)| *field);
        let unmet = needed.into_iter().filter_map(|(field, is_set)| {
            let lacking = file.nodes.iter().filter(|node| !is_set(node));
            let ids: Vec<_> = lacking.map(|node| node.id).collect();
            let nodes = super::injected::named(&ids);
            (!ids.is_empty())
                .then(|| format!("nemesis {name} needs `{field}`, which is missing for {nodes}"))
        });
        unmet.collect()
    }
}

/// Returns the fields that a fault needs, or `None` if no file can provide it.
fn fields(fault: Fault) -> Option<&'static [Field]> {
    use Fault::*;
    Some(match fault {
        Kill(_) | KillStaggered | KillLeaderLast => &[KILL],
        Restart(_) => &[STOP],
        Pause(_) => &[PAUSE],
        PartitionOne | PartitionLeader | PartitionHalves | PartitionRing | ZoneCut => &[ISOLATE],
        TearLog | TruncateLog | FlipBit | Wipe | LoseLog | OldCopyFollower => &[KILL, DATA_DIR],
        OldCopyLeader => &[KILL, PAUSE, DATA_DIR],
        Compact | Defrag | FlipSwitches | MoveLeader | MoveHome | ChangeVoters | BusyMachine => &[],
        // These faults need control of single links, and a cluster file can only isolate a whole node.
        KillSilently | LaggingCandidate | IsolateOne | PartitionOneWay | PartitionDirection
        | PartitionClients | DirectionFollowers | DirectionFromLeader | DirectionToLeader
        | ZoneSlow | ZoneFlap | SlowLink | SlowBandwidth | Loss | Reset | LoseAnswers
        | LargePackets(_) => {
            return None;
        }
        // These faults need nodes that the harness has started itself.
        Power(_) | PowerStalled | ClockJump | ClockSkew | FullDisk(_) | SlowFsync(_)
        | FailFsync | StallDisk(_) | FullLog | IdleConnections | HangDisk | SlowInstall | Join
        | Remove | Upgrade | SlowDisksFailover => {
            return None;
        }
    })
}
