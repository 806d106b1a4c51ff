//! Renames a group that a restore has loaded under a temporary name, to the name of the keyspace that it replaces.

use holdfast_keyspace::{Assignment, LifecycleError};

use super::{Inner, error::failed};

impl Inner {
    /// Renames a restored group. Saves the new name first, so that the group starts under that name after a crash.
    pub(super) async fn rename_group(&self, group: Assignment) -> Result<(), LifecycleError> {
        let mut owned = self.change().await?;
        let before = owned.assigned.get(group.id).cloned();
        let before = before.ok_or(LifecycleError::Unknown(group.id))?;
        let obstacle = if owned.assigned.has_keyspace(&group.keyspace) {
            Some("its name is that of another group")
        } else {
            let is_starting = self.starts.is_starting(group.id);
            is_starting.then_some("it is still starting under its temporary name")
        };
        if let Some(why) = obstacle {
            return Err(LifecycleError::Refused {
                id: group.id,
                keyspace: group.keyspace,
                why: why.to_owned(),
            });
        }
        let record = || owned.assigned.add(std::slice::from_ref(&group));
        tokio::task::block_in_place(record).map_err(failed)?;
        self.context.keyspaces.rename(&group);
        self.context.keyspaces.forget(&before.keyspace);
        Ok(())
    }
}
