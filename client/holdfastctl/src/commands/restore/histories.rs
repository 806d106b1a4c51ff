//! Chooses the backup history from which each keyspace is restored, using the state of the destination cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use holdfast_backup::{
    Error,
    archive::{Archive, At, History, Wanted, catalog::cluster_of},
};
use holdfast_client::{Client, ErrorKind};

use crate::exit::{Failure, warn};

/// The longest wait for the leaders to report their backup histories. A restore must also work while nodes hang.
const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(5);

/// The backup state of the destination cluster of a restore.
pub struct Own {
    /// The cluster's id in the archive, which is the prefix of its history ids. `None` if the node is too old to report
    /// it.
    pub cluster: Option<String>,
    /// The source from which each keyspace was restored. Each text names a backup history or a snapshot.
    pub origins: Vec<String>,
    /// The id of the backup history that each keyspace is writing, if its leader reported one.
    histories: BTreeMap<String, String>,
}

impl Own {
    pub async fn ask(client: &Client) -> Result<Self, Failure> {
        let cluster = match client.archive_id().await {
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => None,
            id => Some(id?),
        };
        let keyspaces = client.keyspaces().await?.into_iter();
        let origins = keyspaces.map(|it| it.restored_from).collect();
        let activity = client.with_timeout(ACTIVITY_TIMEOUT).activity().await;
        let histories = (activity.unwrap_or_default().keyspaces.into_iter())
            .filter_map(|it| Some((it.name, it.state?.backup?.history)))
            .filter(|(_, id)| !id.is_empty());
        Ok(Self {
            cluster,
            origins,
            histories: histories.collect(),
        })
    }

    fn wanted<'a>(&'a self, keyspace: &'a str, history: Option<&'a str>, at: At) -> Wanted<'a> {
        Wanted {
            keyspace,
            history,
            at,
            own_cluster: self.cluster.as_deref(),
            own_history: self.histories.get(keyspace).map(String::as_str),
        }
    }

    /// Chooses the backup history for `--undelete`. The default is the one that the keyspace writes now, even if it
    /// began after `at`, because that history contains recent deletions.
    pub async fn choose_for_undelete(
        &self,
        archive: &Archive,
        keyspace: &str,
        id: Option<&String>,
        at: At,
    ) -> Result<History, Error> {
        if let (None, Some(own)) = (id, self.histories.get(keyspace)) {
            return Ok(archive.history(keyspace, own));
        }
        let wanted = self.wanted(keyspace, id.map(String::as_str), at);
        archive.choose(wanted).await
    }

    /// Chooses a backup history for each keyspace. `ids` are the values of `--history`. With `is_all`, a keyspace that
    /// matches none of them uses a history of the same cluster as the first id.
    pub async fn choose<'a>(
        &self,
        archive: &Archive,
        names: &'a [String],
        ids: &[String],
        at: At,
        is_all: bool,
    ) -> Result<Vec<(&'a String, History)>, Error> {
        let mut chosen = Vec::new();
        for keyspace in names {
            let mut id = ids.first().map(String::as_str);
            if is_all && id.is_some() {
                let present = archive.histories(keyspace).await?;
                let is_present = |id: &&String| present.iter().any(|it| it.id() == id.as_str());
                let named = ids.iter().find(is_present).map(String::as_str);
                id = named.or(id.map(cluster_of));
            }
            match archive.choose(self.wanted(keyspace, id, at)).await {
                Err(Error::Missing(_)) if is_all => warn(format_args!(
                    "{keyspace:?} has no backup from that time; skipped"
                )),
                history => chosen.push((keyspace, history?)),
            }
        }
        let is_used = |id: &str| chosen.iter().any(|(_, it)| it.id() == id);
        if let Some(id) = ids.iter().find(|id| id.contains('-') && !is_used(id)) {
            return Err(Error::Missing(format!(
                "no keyspace has that state in history {id}; `holdfastctl restore --list` shows the available backups"
            )));
        }
        self.check_one_cluster(chosen.iter().map(|(_, it)| it.cluster()).collect())?;
        Ok(chosen)
    }

    /// Refuses to mix the keyspaces of two clusters, unless this cluster was restored from the other one.
    fn check_one_cluster(&self, clusters: BTreeSet<&str>) -> Result<(), Error> {
        let mut others = clusters.clone();
        others.retain(|it| Some(*it) != self.cluster.as_deref());
        let is_origin = |other: &&str| self.origins.iter().any(|from| from.contains(*other));
        if clusters.len() <= 1 || others.len() == 1 && others.iter().all(is_origin) {
            return Ok(());
        }
        let own = self.cluster.iter().map(|it| format!("; this one is {it}"));
        Err(Error::Ambiguous(format!(
            "the keyspaces are from the clusters {clusters:?}{}; choose one with --history",
            own.collect::<String>()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cluster_that_was_restored_from_may_add_keyspaces() {
        let own = Own {
            cluster: Some("own".into()),
            origins: vec![String::new(), "the newest state of history lost-2".into()],
            histories: BTreeMap::new(),
        };
        let is_allowed =
            |all: &[&str]| (own.check_one_cluster(all.iter().copied().collect())).is_ok();
        assert!(is_allowed(&["rehearsal"]) && is_allowed(&["own", "lost"]));
        assert!(!is_allowed(&["own", "rehearsal"]) && !is_allowed(&["lost", "rehearsal"]));
    }
}
