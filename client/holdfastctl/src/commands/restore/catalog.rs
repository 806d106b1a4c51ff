//! Finds the catalog for a restore from an archive. A catalog holds the users and the keyspace settings of one cluster.

use std::collections::BTreeSet;

use holdfast_backup::{
    Contents, Error,
    archive::{
        Archive,
        catalog::{Catalog, cluster_of},
    },
};
use holdfast_client::{
    Client, DEFAULT_KEYSPACE, ErrorKind,
    proto::v1::{BeginRestoreRequest, KeyspaceSettings, LoadRequest},
};

use super::{
    accounts::{Import, Saved, UserFlags},
    load::{self, Options, Plan},
};
use crate::{
    exit::{Code, Failure, warn},
    output::Screen,
};

/// The criteria that select which cluster's catalog (users and keyspace settings) a restore uses.
pub struct Search<'a> {
    /// The clusters that wrote the backups which are being restored.
    pub restored: BTreeSet<&'a str>,
    /// The first value of `--history`.
    pub history: Option<&'a str>,
    /// The id of the destination cluster in the archive.
    pub own_cluster: Option<&'a str>,
    /// The backups from which the destination's keyspaces were restored. Empty unless the command may continue an
    /// earlier restore that has not imported all users.
    pub origins: &'a [String],
    /// Whether the destination has authentication on and its own users. If so, its own catalog (users and keyspace
    /// settings) stays a candidate beside those of the clusters that it was restored from, and the user must choose
    /// with `--history`.
    pub is_living: bool,
    /// The point in time to restore, in milliseconds since 1970.
    pub time_ms: u64,
}

/// The catalog (users and keyspace settings) that was selected for a restore.
pub struct Found {
    catalog: Catalog,
    /// Whether the restore covers all keyspaces.
    is_whole: bool,
    /// The keyspaces to restore for which the archive has settings but no data.
    unwritten: Vec<String>,
}

impl Search<'_> {
    /// Finds the catalog for the restore. Returns `None` if none existed at the restored time, or if it is unreadable
    /// and the restore needs no users.
    pub async fn find(
        &self,
        archive: &Archive,
        is_whole: bool,
        flags: UserFlags,
    ) -> Result<Option<Found>, Error> {
        let needs_users = flags.are_required() || is_whole && !flags.no_users;
        let (cluster, catalog) = match self.read(archive).await {
            Ok(Some(read)) => read,
            Ok(None) => return Ok(None),
            Err(error @ Error::Object { .. }) if needs_users => {
                return Err(Error::Missing(format!(
                    "{error}; --no-users restores the keys alone, and --users-only with --at restores earlier users"
                )));
            }
            Err(error @ Error::Object { .. }) => {
                warn(format_args!(
                    "warning: {error}; the settings of the base snapshot are used"
                ));
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let mut unwritten = Vec::new();
        for (name, settings) in catalog.keyspaces.iter().filter(|_| is_whole) {
            let histories = archive.histories(name).await?;
            let is_written = histories.iter().any(|it| it.cluster() == cluster);
            if !is_written && !is_initial(name, settings) {
                unwritten.push(name.clone());
            }
        }
        Ok(Some(Found {
            catalog,
            is_whole,
            unwritten,
        }))
    }

    /// Reads the only matching catalog and returns it with its cluster id. Fails if several clusters match.
    async fn read(&self, archive: &Archive) -> Result<Option<(String, Catalog)>, Error> {
        let mut found = Vec::new();
        for cluster in self.clusters(archive.clusters_with_catalogs().await?) {
            let catalogs = archive.catalogs(&cluster);
            if let Some(version) = catalogs.version_at(self.time_ms).await? {
                found.push((cluster, catalogs.read(&version).await?));
            }
        }
        if self.restored.is_empty() {
            found.retain(|(_, catalog)| !is_unused(catalog));
        }
        if found.len() > 1 {
            let clusters: Vec<_> = found.iter().map(|(cluster, _)| cluster).collect();
            return Err(Error::Ambiguous(format!(
                "the clusters {clusters:?} have users or settings here; choose one with --history"
            )));
        }
        Ok(found.pop())
    }

    /// Returns the clusters in `all` whose catalog matches the search.
    fn clusters(&self, mut all: Vec<String>) -> Vec<String> {
        let is_other = |cluster: &str| Some(cluster) != self.own_cluster;
        let is_origin =
            |it: &str| is_other(it) && self.origins.iter().any(|from| from.contains(it));
        let other = self.restored.iter().copied().find(|it| is_other(it));
        if let Some(cluster) = self.history.map(cluster_of).or(other) {
            all.retain(|it| it == cluster);
        } else if all.iter().any(|it| is_origin(it)) {
            // An earlier restore loaded the keys, so this cluster now has its own backups of them. That restore may
            // have skipped the users, so prefer the catalog of the cluster that the keys came from.
            all.retain(|it| is_origin(it) || self.is_living && !is_other(it));
        } else if !self.restored.is_empty() {
            all.retain(|it| !is_other(it));
        }
        all
    }
}

fn is_initial(name: &str, settings: &KeyspaceSettings) -> bool {
    name == DEFAULT_KEYSPACE && *settings == KeyspaceSettings::default()
}

/// Returns whether a catalog is that of a new cluster: no users, and only the default keyspace with default settings.
fn is_unused(catalog: &Catalog) -> bool {
    let mut keyspaces = catalog.keyspaces.iter();
    catalog.accounts == Default::default() && keyspaces.all(|(name, it)| is_initial(name, it))
}

/// Restores the keyspaces with the settings that the backup's catalog records, and then the users in that catalog.
/// `checked` has the summary of the verified backup for each entry of `plans`.
pub async fn restore(
    client: &Client,
    found: Option<Found>,
    mut plans: Vec<Plan>,
    checked: &[Contents],
    options: &Options,
    flags: UserFlags,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let (saved, settings, unwritten) = match found {
        Some(it) => {
            let saved = Saved::of(it.catalog.accounts, it.is_whole);
            (saved, it.catalog.keyspaces, it.unwritten)
        }
        None => (
            Saved::of_headers(checked, false),
            Default::default(),
            Vec::new(),
        ),
    };
    let import = Import::plan(client, saved, flags).await?;
    if flags.users_only {
        return import.finish(client, Code::Ok, screen).await;
    }
    for (plan, contents) in plans.iter_mut().zip(checked) {
        plan.settings = settings.get(&contents.header.name).cloned();
    }
    let mut code = load::run(client, &plans, options, screen).await?;
    if code == Code::Ok {
        let client = client.with_timeout(load::REQUEST_TIMEOUT);
        for name in &unwritten {
            let settings = settings.get(name).filter(|_| !options.default_settings);
            let added = add_unwritten(&client, name, settings.cloned().unwrap_or_default());
            if let Err(failure) = added.await {
                warn(format_args!("{name:?}: {failure}"));
                warn("the restore is unfinished; run it again");
                code = Code::EffectUnknown;
                break;
            }
        }
    }
    import.finish(client, code, screen).await
}

/// Creates a keyspace without keys, unless it exists and has data or settings.
///
/// This uses the restore API, because a restore also works where creating a keyspace would be refused.
async fn add_unwritten(
    client: &Client,
    name: &str,
    settings: KeyspaceSettings,
) -> Result<(), Failure> {
    if let Ok((present, _)) = client.describe_keyspace(name).await {
        let own = present.settings.unwrap_or_default();
        if present.restored_revision == 0 && (own == settings || own != Default::default()) {
            return Ok(());
        }
    }
    let client = client.keyspace(name)?;
    let begin = BeginRestoreRequest {
        settings: Some(settings),
        backup_revision: 1,
        ..Default::default()
    };
    let begun = match client.begin_restore(begin).await {
        Err(error) if matches!(error.kind(), ErrorKind::Refused { code, .. } if *code == tonic::Code::AlreadyExists) =>
        {
            return Ok(());
        }
        begun => begun?,
    };
    let finish = LoadRequest {
        group_id: begun.group_id,
        finish: true,
        ..Default::default()
    };
    client.load(finish).await?;
    warn(format_args!(
        "{name:?} was restored without keys: the backup has only its settings"
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_come_from_the_cluster_whose_keys_are_restored() {
        let clusters = |restored: &[&str], history: Option<&str>, restored_from: &str| {
            let search = Search {
                restored: restored.iter().copied().collect(),
                history,
                own_cluster: Some("own"),
                origins: &[restored_from.to_owned()],
                is_living: false,
                time_ms: u64::MAX,
            };
            search.clusters(["lost", "own", "third"].map(String::from).to_vec())
        };
        assert_eq!(clusters(&["lost", "own"], None, ""), ["lost"]);
        assert_eq!(clusters(&["own"], None, ""), ["own"]);
        assert_eq!(clusters(&["own"], None, "history lost-2"), ["lost"]);
        assert_eq!(clusters(&["own"], None, "history own-2"), ["own"]);
        assert_eq!(clusters(&[], Some("third-2"), ""), ["third"]);
        assert_eq!(clusters(&[], None, "").len(), 3);
        assert!(clusters(&["older"], None, "").is_empty());
    }
}
