//! Leaving a group that goes on with other members. Its data goes; its vote and the end of its log stay known,
//! because the node may be asked for again, and a voter that has forgotten what it promised must not vote.
//!
//! What is written down in `groups.json` counts: from then on the group is left, and what a crash leaves of its
//! data is removed at the next start. A node that comes back fetches the state from a peer before it takes part,
//! as one does whose state was lost.

use std::{sync::Arc, time::Instant};

use holdfast_consensus::raft::{GroupId, purge_applied};
use holdfast_keyspace::LifecycleError;
use holdfast_store::state::Database;
use holdfast_wal::Log;

use super::{Inner, error::RunError, groups::Surroundings, lifecycle::failed};
use crate::limits;

impl Inner {
    /// Leaves groups that were stopped.
    pub(super) async fn leave_groups(
        self: &Arc<Self>,
        groups: Vec<GroupId>,
    ) -> Result<(), LifecycleError> {
        let owned = &mut *self.change().await?;
        owned.check_known(&groups)?;
        let deadline = Instant::now() + limits::GROUP_CHANGE_MAX;
        for &id in &groups {
            self.until_stopped(&mut owned.stops, id, deadline).await?;
            if self.is_in_use(id) {
                let why = format!("group {id} is to be stopped before it is left");
                return Err(LifecycleError::Failed(why));
            }
        }
        let assignments = groups.iter().filter_map(|id| owned.assigned.get(*id));
        let names: Vec<String> = assignments.map(|group| group.keyspace.clone()).collect();
        tokio::task::block_in_place(|| owned.assigned.leave(&groups)).map_err(failed)?;
        for name in names {
            self.context.keyspaces.forget(&name);
        }
        let Surroundings { log, database, .. } = &*owned.surroundings;
        let left = self.finish_leaving(&groups, log, database).await;
        left.map_err(failed)?;
        tracing::info!(?groups, "this node has left groups, which go on without it");
        Ok(())
    }

    /// Removes the data of groups that were left.
    pub(super) async fn finish_leaving(
        &self,
        groups: &[GroupId],
        log: &Log,
        database: &Database,
    ) -> Result<(), RunError> {
        for &id in groups {
            let open = self.states.lock().remove(&id);
            let store = match open {
                Some(open) => {
                    open.watching.abort();
                    (*open.store).clone()
                }
                None if database.groups().contains(&id) => {
                    tokio::task::block_in_place(|| database.group(id)).map_err(RunError::State)?
                }
                None => continue,
            };
            // The log first: where it begins says which state is needed to go on with it.
            let purged = purge_applied(&log.group(id)?, &store).await;
            purged.map_err(|error| RunError::Leave { group: id, error })?;
            tokio::task::block_in_place(|| database.drop_group(store)).map_err(RunError::State)?;
        }
        tokio::task::block_in_place(|| self.forget_received(groups))
    }
}
