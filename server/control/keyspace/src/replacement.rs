//! Replaces a keyspace with a restored group. The old keyspace serves while the backup is loaded.
//!
//! ```text
//!   stage ─▶ load ─────────────▶ switch ──────────────────▶ old quorum is gone ────▶ the revision jumps
//!   a new group under a          one transaction: it gets   each node renames        and the new group
//!   temporary name; it           the name, and the old      its replica              serves
//!   serves no client             group is dropped
//! ```
//!
//! - The old keyspace serves until the switch. A restore that is interrupted before the switch has changed no data.
//! - After the switch, the nodes complete the replacement without the client.
//! - The new group stays below its `restored_revision` until the old one has lost its quorum. So two groups never serve
//!   one name.

use std::time::Instant;

use holdfast_consensus::group::{Group, GroupError};
use holdfast_proto::{
    command::{Command, Restore, command::Op},
    v1::Keyspace,
};

use crate::{Assignment, Contents, Keyspaces, limits};

/// The `restored_revision` in the assignment of a staged group. The group never reaches it, so it never serves.
pub(crate) const NEVER: i64 = i64::MAX;

/// Returns the temporary name under which the replacement of a keyspace is loaded.
pub fn staging_name(replaced: &Keyspace) -> String {
    format!("{:.32}-restoring-{}", replaced.name, replaced.group_id)
}

/// Converts a keyspace's record into the assignment that a node needs to run its group.
pub(crate) fn assignment(keyspace: &Keyspace) -> Assignment {
    Assignment {
        id: keyspace.group_id,
        keyspace: keyspace.name.clone(),
        voters: keyspace.founders.clone(),
        restored_revision: if keyspace.is_staged {
            NEVER
        } else {
            keyspace.restored_revision
        },
    }
}

/// Returns new assignments for the local groups that a restore loaded under a temporary name, and that the registry has
/// since renamed. A lagging registry undoes no rename.
pub(crate) fn renamed(contents: &Contents, assigned: &[Assignment]) -> Vec<Assignment> {
    let staged = assigned.iter().filter(|it| it.restored_revision == NEVER);
    let records = staged.filter_map(|group| {
        let mut keyspaces = contents.keyspaces.values();
        keyspaces.find(|it| it.group_id == group.id && it.name != group.keyspace)
    });
    records.map(assignment).collect()
}

/// Raises a keyspace to `revision`, and compacts all history before it. Does nothing if it has reached that revision.
pub async fn skip_to(group: &Group, revision: i64, deadline: Instant) -> Result<(), GroupError> {
    let command = Command {
        op: Some(Op::Restore(Restore {
            revision,
            only_skip: true,
            ..Default::default()
        })),
        ..Default::default()
    };
    group.propose(command, deadline).await.map(drop)
}

/// Lets local restored groups serve, once each has its final name and the group that it replaces has lost its quorum.
pub(crate) async fn complete(contents: &Contents, running: &Keyspaces) -> Result<(), GroupError> {
    let deadline = Instant::now() + limits::RESTORE_START_WAIT_MAX;
    for (name, keyspace) in &contents.keyspaces {
        let revision = keyspace.restored_revision;
        if revision == 0 || keyspace.is_staged || contents.ending.contains_key(name) {
            continue;
        }
        // Only a restore that was loaded under a temporary name ends between revision 1 and the restored revision. Any
        // other restore jumps there directly.
        if let Some(group) = running.by_id(keyspace.group_id)
            && group.raft().shared().awaits_restore()
            && (2..revision).contains(&group.read().0.revisions.current)
        {
            skip_to(&group, revision, deadline).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staged_group_is_renamed_once_and_never_back() {
        let record = |name: &str, is_staged| Keyspace {
            name: name.to_owned(),
            group_id: 7,
            restored_revision: 50,
            is_staged,
            ..Default::default()
        };
        let registry = |record: &Keyspace| Contents {
            keyspaces: [(record.name.clone(), record.clone())].into(),
            ..Default::default()
        };
        let (staged, switched) = (record("a-restoring-3", true), record("a", false));
        let (before, after) = ([assignment(&staged)], [assignment(&switched)]);
        assert_eq!(renamed(&registry(&staged), &before), []);
        assert_eq!(renamed(&registry(&switched), &before), after);
        assert_eq!(renamed(&registry(&switched), &after), []);
        assert_eq!(renamed(&registry(&staged), &after), []);
    }

    #[test]
    fn the_longest_name_has_a_valid_staging_name() {
        let replaced = Keyspace {
            name: "a".repeat(63),
            group_id: u64::MAX,
            ..Default::default()
        };
        assert_eq!(crate::name::check(&staging_name(&replaced)), Ok(()));
    }
}
