//! Finds the last settings that an archive has of a keyspace, even if the keyspace was dropped or replaced since.

use std::collections::BTreeMap;

use holdfast_backup::{
    Error,
    archive::{
        Archive,
        catalog::{Catalog, Version},
    },
};
use holdfast_proto::v1::KeyspaceSettings;

/// The catalogs of each cluster, the newest first. Each is read at most once.
pub(super) struct LaterSettings<'a> {
    archive: &'a Archive,
    clusters: BTreeMap<String, Vec<(Version, Option<Catalog>)>>,
}

#[derive(Default)]
pub(super) struct Found {
    of_group: Option<KeyspaceSettings>,
    /// Those of a later keyspace with the same name, which may have been restored from this one.
    of_successor: Option<KeyspaceSettings>,
}

impl Found {
    /// Returns the last settings of the group, or else `in_base`, and then those of its successor.
    pub fn or_in_base(self, in_base: KeyspaceSettings) -> Vec<KeyspaceSettings> {
        let first = self.of_group.unwrap_or(in_base);
        [first].into_iter().chain(self.of_successor).collect()
    }
}

impl<'a> LaterSettings<'a> {
    pub fn new(archive: &'a Archive) -> Self {
        Self {
            archive,
            clusters: BTreeMap::new(),
        }
    }

    /// Searches back to the catalog that was in force at `since_ms`.
    pub async fn of(
        &mut self,
        cluster: &str,
        name: &str,
        group: u64,
        since_ms: u64,
    ) -> Result<Found, Error> {
        let catalogs = self.archive.catalogs(cluster);
        if !self.clusters.contains_key(cluster) {
            let versions = catalogs.versions_from(0).await?.into_iter().rev();
            self.clusters
                .insert(cluster.to_owned(), versions.map(|it| (it, None)).collect());
        }
        let mut found = Found::default();
        for (version, catalog) in self.clusters.get_mut(cluster).into_iter().flatten() {
            if catalog.is_none() {
                *catalog = Some(match catalogs.read(version).await {
                    Err(error) if error.is_of_store() => return Err(error),
                    // It is damaged, or needs a former key. An earlier one may still know the limit.
                    read => read.unwrap_or_default(),
                });
            }
            match catalog.as_ref().and_then(|it| it.keyspaces.get(name)) {
                Some(entry) if entry.may_be_of(group) => {
                    found.of_group = Some(entry.settings.clone());
                    break;
                }
                Some(entry) if entry.group_id > group => {
                    found
                        .of_successor
                        .get_or_insert_with(|| entry.settings.clone());
                }
                _ => {}
            }
            if version.time_ms < since_ms {
                break;
            }
        }
        Ok(found)
    }
}
