//! Records in `groups.json` which groups this node runs besides those that every node runs.
//!
//! A group is added before it starts, and removed after all its data is gone. So after a crash, the node knows every
//! group of which it may have data:
//!
//! ```text
//!   create:  groups.json ─▶ start                      after a crash between: started at the next start
//!   drop:    stop ─▶ record in the log ─▶ state, received snapshots, acked state ─▶ groups.json
//!                    from here on it is dropped; what a crash leaves is removed at the next start
//!   leave:   stop ─▶ groups.json ─▶ state, entries     after a crash between: finished at the next start
//! ```
//!
//! A group continues after the node has left it, and may add the node again. So the node's vote stays in the log: Raft
//! is unsafe if a node forgets a vote or votes twice in a term.
//!
//! This module does not decide which groups exist. It only stores the decision.

#[cfg(test)]
mod fuzz;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use holdfast_consensus::raft::GroupId;
use holdfast_keyspace::Assignment;
use serde::{Deserialize, Serialize};

use holdfast_identity::{IdentityError, read_json, write_json};

pub(super) const FILE: &str = "groups.json";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored<A = Assignment> {
    format: u32,
    groups: Vec<A>,
    /// The groups that the node has left. The log still keeps the node's vote for them.
    #[serde(default)]
    left: BTreeSet<GroupId>,
}

/// The contents of `groups.json`. Every change is written to disk before it takes effect here.
#[derive(Debug)]
pub(super) struct Assigned {
    dir: PathBuf,
    groups: BTreeMap<GroupId, Assignment>,
    left: BTreeSet<GroupId>,
}

impl Assigned {
    /// Reads `groups.json` from a data directory. A missing file means no groups.
    pub(super) fn read(dir: &Path) -> Result<Self, IdentityError> {
        let stored = match read_json::<Stored>(&dir.join(FILE), FORMAT)? {
            Some(stored) => stored,
            None => Stored {
                format: FORMAT,
                groups: Vec::new(),
                left: BTreeSet::new(),
            },
        };
        let Stored { groups, left, .. } = stored;
        Ok(Self {
            dir: dir.to_path_buf(),
            left,
            groups: groups.into_iter().map(|group| (group.id, group)).collect(),
        })
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Assignment> {
        self.groups.values()
    }

    pub(super) fn get(&self, id: GroupId) -> Option<&Assignment> {
        self.groups.get(&id)
    }

    pub(super) fn has_keyspace(&self, name: &str) -> bool {
        self.groups().any(|group| group.keyspace == name)
    }

    /// Adds groups to `groups.json`. Blocks until the change is durable.
    pub(super) fn add(&mut self, groups: &[Assignment]) -> Result<(), IdentityError> {
        let mut left = self.left.clone();
        for group in groups {
            left.remove(&group.id);
        }
        self.change(groups, &[], left)
    }

    /// Removes groups whose data is completely deleted from `groups.json`. Blocks on I/O.
    pub(super) fn remove(&mut self, groups: &[GroupId]) -> Result<(), IdentityError> {
        let left = self.left().filter(|id| !groups.contains(id)).collect();
        self.change(&[], groups, left)
    }

    /// Marks groups as left: they continue on other nodes only. Blocks on I/O.
    pub(super) fn leave(&mut self, groups: &[GroupId]) -> Result<(), IdentityError> {
        let known = groups
            .iter()
            .copied()
            .filter(|id| self.groups.contains_key(id));
        let left = self.left().chain(known).collect();
        self.change(&[], groups, left)
    }

    pub(super) fn left(&self) -> impl Iterator<Item = GroupId> {
        self.left.iter().copied()
    }

    fn change(
        &mut self,
        added: &[Assignment],
        removed: &[GroupId],
        left: BTreeSet<GroupId>,
    ) -> Result<(), IdentityError> {
        let kept = self.groups().filter(|group| !removed.contains(&group.id));
        let mut groups: BTreeMap<_, _> = kept.map(|group| (group.id, group)).collect();
        groups.extend(added.iter().map(|group| (group.id, group)));
        let is_same =
            groups.len() == self.groups.len() && self.groups().eq(groups.values().copied());
        if is_same && left == self.left && self.dir.join(FILE).exists() {
            return Ok(());
        }
        let stored = Stored::<&Assignment> {
            format: FORMAT,
            groups: groups.into_values().collect(),
            left: left.clone(),
        };
        write_json(&self.dir, FILE, &stored)?;
        for id in removed {
            self.groups.remove(id);
        }
        self.groups
            .extend(added.iter().map(|group| (group.id, group.clone())));
        self.left = left;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(id: GroupId) -> Assignment {
        Assignment {
            id,
            keyspace: format!("k{id}"),
            voters: vec![1, 2, 3],
            restored_revision: 0,
            is_kept: false,
        }
    }

    #[test]
    fn what_was_added_and_not_removed_is_there_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut assigned = Assigned::read(dir.path()).unwrap();
        assert_eq!(assigned.groups().count(), 0);
        assigned.add(&[group(7), group(3), group(5)]).unwrap();
        assigned.remove(&[5, 6]).unwrap();
        let again = Assigned::read(dir.path()).unwrap();
        assert!(again.groups().eq(&[group(3), group(7)]));
        assert_eq!(again.get(3), Some(&group(3)));
        assert!(again.has_keyspace("k7") && !again.has_keyspace("k5"));
    }

    #[test]
    fn a_group_that_was_left_is_known_until_it_is_run_again_or_gone() {
        let dir = tempfile::tempdir().unwrap();
        let mut assigned = Assigned::read(dir.path()).unwrap();
        assigned.add(&[group(3), group(5)]).unwrap();
        assigned.leave(&[5, 9]).unwrap();
        let again = Assigned::read(dir.path()).unwrap();
        assert!(again.groups().eq(&[group(3)]));
        assert!(
            again.left().eq([5]),
            "a group that was never assigned cannot be left"
        );
        assigned.add(&[group(5)]).unwrap();
        assert_eq!(Assigned::read(dir.path()).unwrap().left().count(), 0);
        assigned.leave(&[5]).unwrap();
        assigned.remove(&[5]).unwrap();
        assert_eq!(Assigned::read(dir.path()).unwrap().left().count(), 0);
    }

    #[test]
    fn a_file_of_a_later_program_and_one_that_is_damaged_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        std::fs::write(&path, r#"{"format":2,"groups":[]}"#).unwrap();
        assert!(matches!(
            Assigned::read(dir.path()),
            Err(IdentityError::Format { found: 2, .. })
        ));
        std::fs::write(&path, "{").unwrap();
        assert!(matches!(
            Assigned::read(dir.path()),
            Err(IdentityError::Damaged { .. })
        ));
    }
}
