//! Builds a cluster's next catalog from the records in `system` and the archived revision of each keyspace.
//!
//! A keyspace's revision in a catalog is one that its leader has archived. So the archive has that revision even if the
//! cluster is lost. The exception is a keyspace that has data but no base yet. It gets a revision too, so that it is
//! not restored as empty.

use std::collections::BTreeSet;

use holdfast_backup::archive::{
    Archive,
    catalog::{Catalog, Entry, predecessor_in},
};
use holdfast_keyspace::{ChangeError, Contents, Registry, SYSTEM};
use holdfast_proto::v1::{
    BackupAccounts, BackupManifest, KeyspaceActivity, KeyspaceState, RestoreLog,
};

use super::accounts_of;
use crate::{BackupError, Backups, unless_stalled};

/// The revision of the first write to a keyspace.
const FIRST_WRITE: i64 = 2;

pub(super) struct Draft<'a> {
    backups: &'a Backups,
    pub catalog: Catalog,
    /// The revision of `system` that `catalog` shows.
    read_at: i64,
}

impl<'a> Draft<'a> {
    pub fn new(backups: &'a Backups, cluster: &str) -> Self {
        let manifest = BackupManifest {
            cluster: cluster.to_owned(),
            ..BackupManifest::default()
        };
        let catalog = Catalog {
            manifest: Some(manifest),
            ..Catalog::default()
        };
        Self {
            backups,
            catalog,
            read_at: 0,
        }
    }

    /// Updates the draft from this node's replicas.
    pub fn refresh(&mut self) -> Result<(), ChangeError> {
        let backups = self.backups;
        let system = backups.registry.system().ok_or(ChangeError::NotRunning)?;
        let contents = backups.registry.local(&system)?;
        let manifest = self.catalog.manifest.get_or_insert_default();
        if let Some((policy, revision)) =
            Registry::policy_after(&system, manifest.users_written_at)?
        {
            self.catalog.accounts = accounts_of(&policy);
            manifest.users_written_at = revision;
        }
        if contents.revision != self.read_at {
            self.read_keyspaces(&contents)?;
            self.read_at = contents.revision;
        }
        for (name, entry) in self
            .catalog
            .keyspaces
            .iter_mut()
            .filter(|it| !it.1.has_data())
        {
            let record = contents.keyspaces.get(name);
            let is_restored = record.is_some_and(|it| it.restored_revision > 0);
            if is_restored || local_revision(backups, entry) >= Some(FIRST_WRITE) {
                entry.revision = FIRST_WRITE;
            }
        }
        Ok(())
    }

    fn read_keyspaces(&mut self, contents: &Contents) -> Result<(), ChangeError> {
        let manifest = self.catalog.manifest.get_or_insert_default();
        manifest.last_group_id = contents.next_group() - 1;
        let restores = self.backups.registry.restores()?;
        let origin_of = |name: &str| Some(&*contents.keyspaces.get(name)?.restored_from);
        manifest.unrestored = unrestored(&restores, origin_of, &self.catalog.accounts);
        let mut sources = BTreeSet::from_iter(self.backups.recovered_from());
        sources.insert(restores.predecessor);
        // Older versions record a restore only in the records of the restored keyspaces.
        let origins = contents.keyspaces.values().map(|it| &*it.restored_from);
        sources.extend(origins.filter_map(predecessor_in).map(str::to_owned));
        sources.retain(|it| !it.is_empty() && *it != manifest.cluster);
        manifest.predecessors = sources.into_iter().collect();
        let mut entries = Catalog::entries(contents.keyspaces.values());
        for (name, entry) in &mut entries {
            let first = format!("{}-{}", manifest.cluster, entry.group_id);
            entry.history = self.backups.registry.backup_history(name, &first)?.0;
            entry.revision = match self.catalog.keyspaces.get(name) {
                Some(before) if before.history == entry.history => before.revision,
                // A keyspace starts a second history only if it has data.
                _ if entry.history != first => FIRST_WRITE,
                _ => 0,
            };
        }
        self.catalog.keyspaces = entries;
        Ok(())
    }

    /// Returns whether a keyspace may be archived to a later revision than the catalog records.
    pub fn may_be_behind(&self) -> bool {
        let mut entries = self.catalog.keyspaces.values();
        entries.any(|entry| local_revision(self.backups, entry) != Some(entry.revision.max(1)))
    }

    /// Copies the archived revisions that the leaders have reported into the draft.
    pub fn learn(&mut self, reports: &[KeyspaceActivity]) {
        for KeyspaceActivity { name, state, .. } in reports {
            if let (Some(entry), Some(state)) = (self.catalog.keyspaces.get_mut(name), state) {
                entry.revision = reached(entry, state);
            }
        }
    }

    /// Checks the archive for each keyspace that seems empty only because its leader has not reported.
    pub async fn look_up_silent(
        &mut self,
        reports: &[KeyspaceActivity],
        archive: &Archive,
    ) -> Result<(), BackupError> {
        for (name, entry) in &mut self.catalog.keyspaces {
            let is_of_leader = |it: &KeyspaceActivity| it.name == *name && it.state.is_some();
            if !entry.has_data() && !reports.iter().any(is_of_leader) {
                let history = archive.history(name, &entry.history);
                let base = unless_stalled(history.bases()).await??.pop();
                entry.revision = base.map_or(0, |it| it.through);
            }
        }
        Ok(())
    }
}

/// Returns the keyspaces that an unfinished restore has not loaded yet, except those whose old data is kept. Includes
/// `system` if the restore has yet to add its users, or to turn authentication on for them.
fn unrestored<'a>(
    restores: &RestoreLog,
    origin_of: impl Fn(&str) -> Option<&'a str>,
    accounts: &BackupAccounts,
) -> Vec<String> {
    let users: BTreeSet<_> = accounts.users.iter().map(|it| &it.name).collect();
    let mut names = BTreeSet::new();
    for restore in restores.unfinished() {
        for step in restore.steps.iter().filter(|it| it.kept_as.is_empty()) {
            if origin_of(&step.target) != Some(step.origin.as_str()) {
                names.insert(step.target.as_str());
            }
        }
        let lacks_user = restore.new_users.iter().any(|it| !users.contains(it));
        let is_still_open = restore.was_protected() && !accounts.is_enabled;
        if lacks_user || is_still_open && !restore.new_users.is_empty() {
            names.insert(SYSTEM);
        }
    }
    names.into_iter().map(str::to_owned).collect()
}

fn local_revision(backups: &Backups, entry: &Entry) -> Option<i64> {
    let group = backups.keyspaces.by_id(entry.group_id)?;
    Some(backups.registry.written_revision(&group))
}

/// Returns the revision that a catalog entry gets after the keyspace's leader has reported `state`.
fn reached(entry: &Entry, state: &KeyspaceState) -> i64 {
    // A leader's report has no group id, so an earlier report may be about a dropped keyspace of this name. Reset the
    // revision.
    if state.revision < FIRST_WRITE {
        return 0;
    }
    let backup = state.backup.as_ref();
    let of_history = backup.filter(|it| it.history == entry.history);
    let archived = of_history.map_or(0, |it| it.revision);
    archived.max(entry.revision).max(FIRST_WRITE)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::v1::{
        BackupState, RestoreRecord,
        backup_accounts::User,
        restore_record::{State, Step},
    };

    use super::*;

    #[test]
    fn a_catalog_names_what_an_unfinished_restore_has_not_brought_yet() {
        let steps = [("loaded", ""), ("missing", ""), ("serving", "kept")];
        let steps = steps.map(|(target, kept_as)| Step {
            target: target.into(),
            kept_as: kept_as.into(),
            origin: "backup".into(),
            ..Step::default()
        });
        let mut log = RestoreLog::default();
        log.restores.push(RestoreRecord {
            steps: steps.into(),
            new_users: vec!["root".into()],
            was_protected: Some(true),
            ..RestoreRecord::default()
        });
        let origin_of = |name: &str| (name == "loaded").then_some("backup");
        let mut accounts = BackupAccounts::default();
        assert_eq!(unrestored(&log, origin_of, &accounts), ["missing", SYSTEM]);
        accounts.users.push(User {
            name: "root".into(),
            ..User::default()
        });
        assert_eq!(unrestored(&log, origin_of, &accounts), ["missing", SYSTEM]);
        accounts.is_enabled = true;
        assert_eq!(unrestored(&log, origin_of, &accounts), ["missing"]);
        log.restores[0].set_state(State::GivenUp);
        assert!(unrestored(&log, origin_of, &accounts).is_empty());
    }

    #[test]
    fn a_catalog_demands_only_what_was_archived_but_never_calls_data_empty() {
        let after = |before, live, history: &str, archived| {
            let entry = Entry {
                history: "c-2".into(),
                revision: before,
                ..Entry::default()
            };
            let backup = BackupState {
                history: history.into(),
                revision: archived,
                ..BackupState::default()
            };
            let state = KeyspaceState {
                revision: live,
                backup: Some(backup),
                ..KeyspaceState::default()
            };
            reached(&entry, &state)
        };
        assert_eq!(after(0, 1, "", 0), 0);
        assert_eq!(after(0, 9, "", 0), FIRST_WRITE);
        assert_eq!(after(5, 9, "c-2", 7), 7);
        assert_eq!(after(5, 9, "c-2", 0), 5);
        assert_eq!(after(5, 9, "c-2-f", 9), 5);
    }
}
