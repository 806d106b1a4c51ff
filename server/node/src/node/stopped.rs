//! Opens the data directory of a stopped node for a tool. It verifies the small files.

use std::{collections::BTreeMap, fs::File, path::Path};

use holdfast_consensus::raft::GroupId;
use holdfast_keyspace::{SYSTEM, SYSTEM_GROUP};
use holdfast_proto::v1::Roster;
use holdfast_wal::{Log, Recovery};

use super::{StartError, assigned::Assigned, refusals};
use holdfast_identity::stopped;

/// The locked data directory of a stopped node. No node can start in it until this value is dropped.
pub struct StoppedNode {
    /// The member id of the node that owns the directory.
    pub node_id: u64,
    /// The name of the keyspace of each group.
    pub keyspaces: BTreeMap<GroupId, String>,
    /// The random id of the directory.
    pub incarnation: u64,
    /// The cluster's current founding id, followed by those from before each recovery.
    pub founding_ids: Vec<u64>,
    /// The stored list of members, or `None` if the members come from the configuration.
    pub roster: Option<Roster>,
    /// A peer has found that the directory lacks data that the node had acknowledged.
    pub was_refused: bool,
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
            incarnation: identity.incarnation,
            founding_ids: [&[identity.founding_id], &identity.former_founding_ids[..]].concat(),
            roster: identity.roster,
            was_refused: refusals::exist(path),
            _lock: lock,
        })
    }

    /// Makes the node a member of a recovered cluster.
    pub fn refound(
        &self,
        path: &Path,
        founding_id: u64,
        former_founding_ids: &[u64],
        roster: &Roster,
    ) -> Result<(), StartError> {
        Ok(stopped::refound(
            path,
            founding_id,
            former_founding_ids,
            roster,
        )?)
    }

    /// Verifies every record of the log, and that the log belongs to this node.
    pub fn verify_log(&self, path: &Path) -> Result<Recovery, StartError> {
        let log = Log::verify(&path.join("log"))?;
        stopped::check_log(path, (!log.created).then_some(log.log_id))?;
        Ok(log)
    }
}
