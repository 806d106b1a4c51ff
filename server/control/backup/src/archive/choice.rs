//! Chooses the backup history that a restore reads. If the choice is ambiguous, it fails and lists the candidates.
//!
//! An archive can hold the histories of several clusters, such as a lost cluster, its successor and a rehearsal.
//!
//! - The target cluster uses its own history, unless it was written to before it was restored.
//! - Otherwise exactly one cluster must have the requested state.
//! - A copy of a cluster's disks has the same cluster id. So the history that the keyspace currently writes is
//!   preferred.
//! - Otherwise the histories of one cluster must not overlap in time. A requested revision must be in only one of them.
//! - If a history no longer has the requested state, an earlier history is not used in its place.

use super::{Archive, History, Object, chain};
use crate::{Error, limits, time};

/// A history that begins above this revision was restored or recovered. No keyspace reaches it by writes alone.
const JUMPED_REVISION_MIN: i64 = 1_000_000_000_000;

/// The point in time that a restore asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The newest state in the archive.
    Latest,
    /// Exactly this revision.
    Revision(i64),
    /// The newest state that was written at or before this time, in milliseconds since 1970.
    Time(u64),
}

impl At {
    pub(super) fn includes(self, revision: i64, time_ms: u64) -> bool {
        match self {
            At::Latest => true,
            At::Revision(last) => revision <= last,
            At::Time(last) => time_ms <= last,
        }
    }
}

/// The criteria for choosing the history that a restore reads.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The name of the keyspace in the archive.
    pub keyspace: &'a str,
    /// Limits the choice to the history with this id, or to the histories of this [cluster](History::cluster).
    pub history: Option<&'a str>,
    /// The revision or time to restore.
    pub at: At,
    /// The id of the target cluster, if it is known.
    pub own_cluster: Option<&'a str>,
    /// The history that the keyspace currently writes in the target cluster, if it is known.
    pub own_history: Option<&'a str>,
}

/// A non-empty history that is a candidate for a restore.
struct Listed {
    history: History,
    /// The history's oldest base, or its oldest set of changes if it has no base.
    first: Object,
    /// The history's last object up to the requested state. `None` if the history never had that state.
    last: Option<Object>,
    /// The history had the requested state, but its full backup (base) was pruned or is missing. The field `last` then
    /// gives the history's start time.
    has_lost_state: bool,
}

impl Listed {
    /// Returns when the history began. It takes the earlier time of its oldest object and of its last object up to the
    /// requested state, so that a full backup stamped by a fast clock cannot make an old history look new.
    fn began_ms(&self) -> u64 {
        let last_ms = self.last.as_ref().map_or(u64::MAX, |it| it.time_ms);
        self.first.time_ms.min(last_ms)
    }
}

impl History {
    /// Returns the id of the cluster that wrote this history, which is the first part of the history's id.
    pub fn cluster(&self) -> &str {
        self.id().split('-').next().unwrap_or_default()
    }

    /// Returns the object with the highest revision.
    pub async fn newest_object(&self) -> Result<Option<Object>, Error> {
        let base = self.bases().await?.pop();
        let after = base.as_ref().map_or(0, |base| base.through);
        Ok(self.changes_after(after).await?.pop().or(base))
    }

    async fn listed(self, at: At) -> Result<Option<Listed>, Error> {
        let bases = self.bases().await?;
        let is_within = |it: &&Object| at.includes(it.through, it.time_ms);
        let mut last = bases.iter().rfind(is_within).cloned();
        if let Some(base) = last.take() {
            let changes = self.changes_after(base.through).await?;
            last = if let At::Revision(revision) = at {
                let end = chain(base.through, &changes).pop().unwrap_or(base);
                (end.through >= revision).then_some(end)
            } else {
                changes.iter().rfind(is_within).cloned().or(Some(base))
            };
        }
        let mut first = bases.into_iter().next();
        let mut has_lost_state = false;
        if last.is_none() && !matches!(at, At::Revision(_)) {
            let oldest_change = self.changes_after(0).await?.into_iter().next();
            let began = self.began_ms().await?.map(|time_ms| Object {
                time_ms,
                ..Object::default()
            });
            last = began.iter().chain(&oldest_change).find(is_within).cloned();
            has_lost_state = last.is_some();
            first = first.or(oldest_change);
        }
        Ok(first.map(|first| Listed {
            history: self,
            first,
            last,
            has_lost_state,
        }))
    }

    /// Returns when a leader last wrote or verified this history.
    async fn last_active_ms(&self) -> Result<u64, Error> {
        let written_ms = self.newest_object().await?.map_or(0, |it| it.time_ms);
        Ok(written_ms.max(self.verified().await?.time_ms))
    }
}

impl Archive {
    /// Returns the one history that has the requested state. Fails with [`Error::Missing`] if there is none.
    pub async fn choose(&self, wanted: Wanted<'_>) -> Result<History, Error> {
        let mut all = Vec::new();
        for history in self.histories(wanted.keyspace).await? {
            if (wanted.history).is_none_or(|id| id == history.id() || id == history.cluster()) {
                all.extend(history.listed(wanted.at).await?);
            }
        }
        all.sort_by_key(Listed::began_ms);
        let having: Vec<&Listed> = all.iter().filter(|it| it.last.is_some()).collect();
        if having.is_empty() {
            return Err(missing(wanted.keyspace, wanted.at));
        }
        let cluster = choose_cluster(&all, &having, wanted.own_cluster);
        let of_cluster = having
            .iter()
            .filter(|it| Some(it.history.cluster()) == cluster);
        let of_cluster: Vec<&Listed> = of_cluster.copied().collect();
        match choose_in_cluster(&of_cluster, wanted).await? {
            None => Err(ambiguous(&having, wanted)),
            Some(chosen) if chosen.has_lost_state => Err(Error::Missing(format!(
                "history {} of keyspace {:?} no longer has the base for that state; `holdfastctl restore --list` \
                 lists the backups, and --history chooses an earlier history",
                chosen.history.id(),
                wanted.keyspace
            ))),
            Some(chosen) => Ok(chosen.history.clone()),
        }
    }
}

/// Chooses the cluster whose history is restored, or returns `None` if that is ambiguous. Both lists must be sorted by
/// start time.
fn choose_cluster<'a>(all: &[Listed], having: &[&'a Listed], own: Option<&str>) -> Option<&'a str> {
    let is_own = |it: &Listed| Some(it.history.cluster()) == own;
    let has_jumped = |it: &Listed| it.first.through >= JUMPED_REVISION_MIN;
    let own_having = having.iter().rfind(|it| is_own(it));
    let oldest_own = all.iter().find(|it| is_own(it));
    if oldest_own.is_some_and(|it| !has_jumped(it)) {
        // The target's keyspace was not restored from another cluster. If another cluster has an older history, the
        // user may mean that one.
        let is_oldest = all.iter().find(|it| is_own(it) || it.last.is_some());
        let own_having = own_having.filter(|it| has_jumped(it) || is_oldest.is_some_and(is_own));
        return own_having.map(|it| it.history.cluster());
    }
    let cluster = own_having.or(having.first())?.history.cluster();
    let is_only = having.iter().all(|it| it.history.cluster() == cluster);
    (own_having.is_some() || is_only).then_some(cluster)
}

/// Chooses among the histories of one cluster. It prefers the one that is currently written. Otherwise it takes the one
/// that began last, unless an earlier one stayed active after that.
async fn choose_in_cluster<'a>(
    having: &[&'a Listed],
    wanted: Wanted<'_>,
) -> Result<Option<&'a Listed>, Error> {
    let Some((newest, earlier)) = having.split_last() else {
        return Ok(None);
    };
    if matches!(wanted.at, At::Revision(_)) {
        return Ok(earlier.is_empty().then_some(*newest));
    }
    let own = (having.iter()).find(|it| Some(it.history.id()) == wanted.own_history);
    if let Some(own) = own {
        return Ok(Some(*own));
    }
    let ended_by = (newest.began_ms()).saturating_add(limits::HISTORY_OVERLAP_MS_MAX);
    for listed in earlier {
        if listed.history.last_active_ms().await? > ended_by {
            return Ok(None);
        }
    }
    Ok(Some(*newest))
}

pub(super) fn missing(keyspace: &str, at: At) -> Error {
    let wanted = match at {
        At::Latest => String::new(),
        At::Revision(revision) => format!(" with revision {revision}"),
        At::Time(time_ms) => format!(" from {} or before", time::show(time_ms)),
    };
    Error::Missing(format!(
        "there is no backup of keyspace {keyspace:?}{wanted}; `holdfastctl restore --list` lists the backups"
    ))
}

fn ambiguous(having: &[&Listed], wanted: Wanted<'_>) -> Error {
    let lines = having.iter().filter_map(|it| {
        let is_own = Some(it.history.cluster()) == wanted.own_cluster;
        Some(format!(
            "\n  {}  {} to {}{}",
            it.history.id(),
            time::show(it.began_ms()),
            time::show(it.last.as_ref()?.time_ms),
            if is_own { "  (this cluster)" } else { "" }
        ))
    });
    Error::Ambiguous(format!(
        "it is not clear which history of keyspace {:?} is meant; choose one with --history:{}",
        wanted.keyspace,
        lines.collect::<String>()
    ))
}
