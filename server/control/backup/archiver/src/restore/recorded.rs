//! How a node uses the records of restores: it reports unfinished restores, and refuses further requests of ended ones.
//! The restoring program writes the records, by the rules of `holdfast-restore`.

use holdfast_consensus::raft::NodeId;
use holdfast_proto::v1::{RestoreRequest, UnfinishedRestore};

use super::error::{RestoreError, refused};
use crate::Backups;

impl Backups {
    /// Returns the unfinished restores in the local replica of `system`.
    pub fn unfinished_restores(&self) -> Vec<UnfinishedRestore> {
        let log = self.registry.restores().unwrap_or_default();
        let summaries = log.unfinished().map(|record| UnfinishedRestore {
            id: record.id,
            began_ms: record.began_ms,
            command: record.command.clone(),
            keyspaces: record.steps.iter().map(|it| it.target.clone()).collect(),
        });
        summaries.collect()
    }

    /// Returns the keyspaces that `node` leads, and that wait for restored data or for authentication. A mirror or an
    /// older `holdfastctl` loads data without recording a restore.
    pub fn loading_keyspaces(&self, node: NodeId) -> Vec<String> {
        let contents = self.registry.known().unwrap_or_default();
        let in_place = contents.keyspaces.values().filter(|it| it.is_backed_up());
        let mut groups =
            Vec::from_iter(in_place.filter_map(|it| self.keyspaces.by_id(it.group_id)));
        groups.retain(|it| {
            let is_closed = self.keyspaces.awaits_authentication(it.id());
            (is_closed || it.raft().shared().awaits_restore())
                && it.reads().proven_leader() == Some(node)
        });
        groups.iter().map(|it| it.keyspace().to_owned()).collect()
    }

    /// Refuses a request of a restore that has ended. The program that began the restore may still run in another
    /// terminal.
    pub(super) fn check_unfinished(&self, request: &RestoreRequest) -> Result<(), RestoreError> {
        let id = request.restore_id;
        if id == 0 || self.registry.restores()?.unfinished().any(|it| it.id == id) {
            return Ok(());
        }
        Err(refused(format!(
            "another command has finished restore {id}, or has given it up"
        )))
    }
}
