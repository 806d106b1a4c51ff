//! Opens the data directory of a stopped node for a tool. It verifies the small files, and changes nothing.

use std::{collections::BTreeMap, fs::File, path::Path};

use holdfast_consensus::raft::GroupId;
use holdfast_keyspace::{SYSTEM, SYSTEM_GROUP};
use holdfast_wal::{Log, Recovery};

use super::{StartError, assigned::Assigned};
use crate::identity::stopped;

/// A data directory. No node can start in it while this lives.
pub struct StoppedNode {
    /// The member id of its owner.
    pub node_id: u64,
    /// The name of the keyspace of each group.
    pub keyspaces: BTreeMap<GroupId, String>,
    _lock: Option<File>,
}

impl StoppedNode {
    /// Locks the directory and verifies its identity files.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let (lock, identity) = stopped::open(path)?;
        let assigned = Assigned::read(path)?;
        let names = assigned.groups().map(|g| (g.id, g.keyspace.clone()));
        Ok(Self {
            node_id: identity.node_id,
            keyspaces: names.chain([(SYSTEM_GROUP, SYSTEM.to_owned())]).collect(),
            _lock: lock,
        })
    }

    /// Verifies every record of the log, and that the log belongs to this node.
    pub fn verify_log(&self, path: &Path) -> Result<Recovery, StartError> {
        let log = Log::verify(&path.join("log"))?;
        stopped::check_log(path, (!log.created).then_some(log.log_id))?;
        Ok(log)
    }
}
