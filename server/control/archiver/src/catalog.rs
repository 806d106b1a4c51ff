//! The task that writes users, roles and the settings of keyspaces to the archive while this node leads `system`.
//!
//! The task writes a catalog at its start, after each change, and when the archive's latest catalog is not the one that
//! it wrote. This replaces a missing or damaged catalog, and a delayed upload of the previous leader.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use bytes::Bytes;
use holdfast_backup::{
    archive::{
        Archive, Keep,
        catalog::{Catalog, Catalogs},
        cluster_of,
    },
    time,
};
use holdfast_consensus::raft::NodeId;
use holdfast_proto::{
    registry::PolicyRecord,
    v1::{
        BackupAccounts,
        backup_accounts::{Role, User},
    },
};
use tokio::time::sleep;

use super::{
    BackupError, Backups,
    target::{NO_KEY, Opened, Target},
    unless_stalled,
};
use crate::limits;
use holdfast_keyspace::{ChangeError, Registry, SYSTEM, SYSTEM_GROUP, events::Kind};

/// Returns the users and roles to back up. The signing secret is left out, so a backup cannot be used to sign a token.
pub fn accounts_of(policy: &PolicyRecord) -> BackupAccounts {
    let users = policy.users.iter().map(|(name, user)| User {
        name: name.clone(),
        password_hash: user.password_hash.clone().into(),
        roles: user.roles.clone(),
        default_keyspace: user.default_keyspace.clone(),
    });
    let roles = policy.roles.iter().map(|(name, role)| Role {
        name: name.clone(),
        permissions: role.permissions.clone(),
    });
    BackupAccounts {
        is_enabled: policy.is_enabled,
        users: users.collect(),
        roles: roles.collect(),
    }
}

/// Writes catalogs whenever `node` leads `system` and the cluster makes backups.
pub(super) async fn run(backups: &Backups, node: NodeId) -> Infallible {
    let target_if_leader = || {
        let leader = backups.registry.system()?.leadership().borrow().leader;
        // A catalog of a half-restored cluster would only be one more for the next attempt to choose from.
        let is_restored = backups.keyspaces.held_because().is_none();
        let target = backups.targets.current();
        target.filter(|_| leader == Some(node) && is_restored)
    };
    loop {
        sleep(limits::BACKUP_TICK).await;
        let Some(target) = target_if_leader() else {
            continue;
        };
        let changed = async {
            while target_if_leader().is_some_and(|now| Arc::ptr_eq(&now, &target)) {
                sleep(limits::BACKUP_TICK).await;
            }
        };
        let writer = Writer {
            backups,
            target: &target,
            catalog: Catalog::default(),
            accounts_revision: 0,
        };
        tokio::select! {
            _ = writer.run() => {}
            () = changed => {}
        }
        *backups.catalog_warning.lock() = None;
    }
}

struct Writer<'a> {
    backups: &'a Backups,
    target: &'a Target,
    /// The accounts and keyspace settings, as last read from the local replica of `system`.
    catalog: Catalog,
    /// The revision of `system` at which the accounts in `catalog` were written.
    accounts_revision: i64,
}

impl Writer<'_> {
    async fn run(mut self) -> Infallible {
        loop {
            let Err(error) = self.attempt().await;
            self.backups.failures.fetch_add(1, Ordering::Relaxed);
            let text = format!("users and settings are not backed up: {error}");
            let before = self.backups.catalog_warning.lock().replace(text.clone());
            if before.is_none() {
                tracing::warn!(%error, "users and settings are not backed up; trying again");
                (self.backups.registry.events).record(Kind::Backup, SYSTEM, text);
            }
            sleep(limits::BACKUP_RETRY_AFTER).await;
        }
    }

    async fn attempt(&mut self) -> Result<Infallible, BackupError> {
        let opened = unless_stalled(self.target.open()).await??;
        if self.target.lacks_keys() && unless_stalled(self.is_encrypted(&opened.archive)).await?? {
            return Err(NO_KEY);
        }
        let (history, _) = self.backups.first_history(SYSTEM_GROUP).await?;
        let catalogs = opened.archive.catalogs(cluster_of(&history));
        loop {
            let written = self.write(&opened, &catalogs).await?;
            self.until_outdated(&catalogs, written).await?;
        }
    }

    /// Returns whether the archive's latest catalog is encrypted, or else the first base backup that is found.
    ///
    /// The base matters because older versions write no catalogs and do not publish their encryption keys.
    async fn is_encrypted(&self, archive: &Archive) -> Result<bool, BackupError> {
        if archive.is_encrypted().await? {
            return Ok(true);
        }
        let registry = &self.backups.registry;
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        let contents = registry.read(deadline).await?;
        for (name, keyspace) in &contents.keyspaces {
            let (first, _) = self.backups.first_history(keyspace.group_id).await?;
            let history = archive.history(name, &registry.backup_history(name, &first)?.0);
            if let Some(base) = history.bases().await?.pop() {
                return Ok(history.is_encrypted(&base).await?);
            }
        }
        Ok(false)
    }

    /// Waits until the local catalog changes, or the archive's latest catalog no longer has this number and content.
    async fn until_outdated(
        &mut self,
        catalogs: &Catalogs,
        (number, stored): (u64, Bytes),
    ) -> Result<(), BackupError> {
        let mut checked = Instant::now();
        loop {
            sleep(limits::BACKUP_CHANGES_EVERY).await;
            if self.refresh()? {
                return Ok(());
            }
            if checked.elapsed() >= limits::BACKUP_CHECK_EVERY {
                if !unless_stalled(catalogs.ends_with(number, &stored)).await?? {
                    return Ok(());
                }
                checked = Instant::now();
            }
        }
    }

    /// Reloads the catalog from the local replica of `system`. Returns whether it has changed.
    fn refresh(&mut self) -> Result<bool, ChangeError> {
        let registry = &self.backups.registry;
        let system = registry.system().ok_or(ChangeError::NotRunning)?;
        let contents = registry.local(&system)?;
        let keyspaces = Catalog::entries(contents.keyspaces.values());
        let before = std::mem::replace(&mut self.catalog.keyspaces, keyspaces);
        let Some((policy, revision)) = Registry::policy_after(&system, self.accounts_revision)?
        else {
            return Ok(before != self.catalog.keyspaces);
        };
        (self.catalog.accounts, self.accounts_revision) = (accounts_of(&policy), revision);
        Ok(true)
    }

    /// Writes the current catalog and prunes old ones. Returns its number and its stored bytes.
    async fn write(
        &mut self,
        opened: &Opened,
        catalogs: &Catalogs,
    ) -> Result<(u64, Bytes), BackupError> {
        let backups = self.backups;
        let newest = unless_stalled(catalogs.versions_from(0)).await??.pop();
        // This linearizable read follows the archive listing, so the new catalog is at least as new as any stored one.
        let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
        backups.registry.read(deadline).await?;
        self.refresh()?;
        let (number, time_ms) = (newest.map_or(1, |it| it.number + 1), time::now_ms());
        let written = catalogs.write(number, time_ms, &self.catalog, &opened.recipients);
        let stored = unless_stalled(written).await??;
        if backups.catalog_warning.lock().take().is_some() {
            let text = "users and settings are backed up again";
            tracing::info!("{text}");
            backups.registry.events.record(Kind::Backup, SYSTEM, text);
        }
        let period = match opened.keep {
            Keep::Period(period) => period,
            Keep::Bases(count) => {
                (self.target.interval()).saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
            }
        };
        if let Err(error) = unless_stalled(catalogs.prune(period)).await? {
            backups.failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(keyspace = SYSTEM, %error, "old backups were not deleted");
        }
        Ok((number, stored))
    }
}
