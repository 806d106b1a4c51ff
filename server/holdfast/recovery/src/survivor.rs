//! The data directory of one stopped node. Planning uses a copy of the log, so that it changes no file.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use holdfast_consensus::raft::{GroupId, NodeId, offline::Replica};
use holdfast_proto::v1::Roster;
use holdfast_server::StoppedNode;
use holdfast_store::state::{StoredState, inspect};
use holdfast_wal::{GroupLog, Log, LogOptions, files::DiskFiles};
use tempfile::TempDir;

use crate::error::RecoveryError;

pub(crate) struct Survivor {
    pub dir: PathBuf,
    pub node: StoppedNode,
    pub log: Log,
    pub states: BTreeMap<GroupId, StoredState>,
    /// Declared last, so that it is dropped after the log and the states, which may use files in it.
    _scratch: TempDir,
}

fn failed<E: Display>(dir: &Path) -> impl Fn(E) -> RecoveryError + use<E> {
    let dir = dir.to_owned();
    move |error| RecoveryError::Directory(dir.clone(), error.to_string())
}

fn open_log(dir: &Path) -> Result<Log, RecoveryError> {
    let (log, _) =
        Log::open(dir, LogOptions::default(), Arc::new(DiskFiles)).map_err(failed(dir))?;
    Ok(log)
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

impl Survivor {
    /// Locks and verifies a data directory, and opens a copy of its log.
    pub fn open(dir: &Path) -> Result<Self, RecoveryError> {
        let node = StoppedNode::open(dir).map_err(failed(dir))?;
        node.verify_log(dir).map_err(failed(dir))?;
        let scratch = tempfile::tempdir().map_err(failed(&std::env::temp_dir()))?;
        let (log, state) = (scratch.path().join("log"), scratch.path().join("state"));
        // Opening a log repairs its tail, and a dry run must change nothing.
        copy_files(&dir.join("log"), &log)
            .and_then(|()| fs::create_dir(&state))
            .map_err(failed(scratch.path()))?;
        let states = inspect(&dir.join("state"), &state, &mut |_, _| {}).map_err(failed(dir))?;
        Ok(Self {
            dir: dir.to_owned(),
            node,
            log: open_log(&log)?,
            states,
            _scratch: scratch,
        })
    }

    pub fn use_real_log(&mut self) -> Result<(), RecoveryError> {
        self.log = open_log(&self.dir.join("log"))?;
        Ok(())
    }

    /// Returns a function that adds this directory's path to an error.
    pub fn failed<E: Display>(&self) -> impl Fn(E) -> RecoveryError + use<E> {
        failed(&self.dir)
    }

    /// Returns whether the node runs this group and has not dropped it.
    pub fn holds(&self, group: GroupId) -> bool {
        self.node.keyspaces.contains_key(&group) && !self.log.dropped().contains(group)
    }

    pub fn group_log(&self, group: GroupId) -> Result<GroupLog, RecoveryError> {
        self.log.group(group).map_err(self.failed())
    }

    /// Reads the replica of a group. Returns `None` if the replica is empty, incomplete, or quarantined.
    pub async fn replica(&self, group: GroupId) -> Result<Option<Replica>, RecoveryError> {
        if self
            .dir
            .join(format!("quarantine/group-{group}.order"))
            .exists()
        {
            return Ok(None);
        }
        let record = self
            .states
            .get(&group)
            .and_then(|state| state.applied_record.as_ref());
        Replica::read(self.group_log(group)?, record)
            .await
            .map_err(self.failed())
    }
}

/// Returns the incarnation of each survivor by its member id. Fails if one is not a member.
pub(crate) fn incarnations(
    survivors: &[Survivor],
    roster: &Roster,
) -> Result<BTreeMap<NodeId, u64>, RecoveryError> {
    let mut incarnations = BTreeMap::new();
    for Survivor { dir, node, .. } in survivors {
        if roster.node(node.node_id).is_none() {
            return Err(RecoveryError::NoMember(dir.clone()));
        }
        incarnations.insert(node.node_id, node.incarnation);
    }
    Ok(incarnations)
}

/// Fails if the directories belong to different clusters, or if two belong to the same member.
pub(crate) fn check_one_cluster(survivors: &[Survivor]) -> Result<(), RecoveryError> {
    for (at, one) in survivors.iter().enumerate() {
        for other in &survivors[..at] {
            let (a, b) = (&one.node, &other.node);
            // After an interrupted recovery, only some directories have the new ids.
            let is_related = a.founding_ids.iter().any(|id| b.founding_ids.contains(id));
            let cluster_ids = a
                .roster
                .as_ref()
                .zip(b.roster.as_ref())
                .map(|(a, b)| (a.cluster_id, b.cluster_id));
            let is_refounded =
                a.founding_ids == b.founding_ids && cluster_ids.is_some_and(|(a, b)| a != b);
            if !is_related || is_refounded {
                return Err(RecoveryError::OtherCluster(
                    other.dir.clone(),
                    one.dir.clone(),
                ));
            }
            if a.node_id == b.node_id {
                return Err(RecoveryError::SameMember(
                    other.dir.clone(),
                    one.dir.clone(),
                ));
            }
        }
    }
    Ok(())
}
