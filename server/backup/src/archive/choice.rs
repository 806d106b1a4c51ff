//! Chooses the history that a restore reads. Where two histories could be meant, it refuses and names them.
//!
//! An archive can hold the histories of several clusters: of a lost one and its successor, or of a rehearsal.
//!
//! - The cluster that is restored into uses its own history, unless it was written to before it was restored.
//! - Otherwise exactly one cluster must have the state.
//! - The histories of one cluster follow each other in time. A revision must be in only one of them.

use super::{Archive, At, History, Object, chain};
use crate::{Error, limits, time};

/// A history that begins above this revision was restored or recovered. No keyspace gets there by writes.
const JUMPED_REVISION_MIN: i64 = 1_000_000_000_000;

/// What a restore asks for.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The keyspace in the archive.
    pub keyspace: &'a str,
    /// The id of a history, or only the [cluster](History::cluster) in it.
    pub history: Option<&'a str>,
    /// The state.
    pub at: At,
    /// The cluster that is restored into, if it is known.
    pub own_cluster: Option<&'a str>,
}

/// A history that has a base.
struct Listed {
    history: History,
    /// Its oldest base.
    first: Object,
    /// Its last object within the wanted state. `None` if it lacks that state.
    last: Option<Object>,
}

impl Listed {
    /// A base from a clock that was ahead must not make an old history look new.
    fn began_ms(&self) -> u64 {
        let last_ms = self.last.as_ref().map_or(u64::MAX, |it| it.time_ms);
        self.first.time_ms.min(last_ms)
    }
}

impl History {
    /// The part of its id that tells which cluster wrote it.
    pub fn cluster(&self) -> &str {
        self.id().split('-').next().unwrap_or_default()
    }

    /// The object with its highest revision.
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
        Ok(bases.into_iter().next().map(|first| Listed {
            history: self,
            first,
            last,
        }))
    }
}

impl Archive {
    /// The one history that has the wanted state. [`Error::Missing`] if none has it.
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
        let chosen = choose_in_cluster(&of_cluster.copied().collect::<Vec<_>>(), wanted.at);
        chosen.ok_or_else(|| ambiguous(&having, wanted))
    }
}

/// Both lists are ordered by their beginnings.
fn choose_cluster<'a>(all: &[Listed], having: &[&'a Listed], own: Option<&str>) -> Option<&'a str> {
    let is_own = |it: &Listed| Some(it.history.cluster()) == own;
    let has_jumped = |it: &Listed| it.first.through >= JUMPED_REVISION_MIN;
    let own_having = having.iter().rfind(|it| is_own(it));
    let oldest_own = all.iter().find(|it| is_own(it));
    if oldest_own.is_some_and(|it| !has_jumped(it)) {
        // This keyspace descends from no other cluster. An older history may be the one that it should continue.
        let is_oldest = all.iter().find(|it| is_own(it) || it.last.is_some());
        let own_having = own_having.filter(|it| has_jumped(it) || is_oldest.is_some_and(is_own));
        return own_having.map(|it| it.history.cluster());
    }
    let cluster = own_having.or(having.first())?.history.cluster();
    let is_only = having.iter().all(|it| it.history.cluster() == cluster);
    (own_having.is_some() || is_only).then_some(cluster)
}

/// The last one to begin, unless another one went on beside it or has the same revision.
fn choose_in_cluster(having: &[&Listed], at: At) -> Option<History> {
    let (newest, earlier) = having.split_last()?;
    let ended_by = newest
        .began_ms()
        .saturating_add(limits::HISTORY_OVERLAP_MS_MAX);
    let mut ends = earlier.iter().filter_map(|it| it.last.as_ref());
    let is_clear = ends.all(|end| !matches!(at, At::Revision(_)) && end.time_ms <= ended_by);
    is_clear.then(|| newest.history.clone())
}

pub(super) fn missing(keyspace: &str, at: At) -> Error {
    let wanted = match at {
        At::Latest => String::new(),
        At::Revision(revision) => format!(" with revision {revision}"),
        At::Time(time_ms) => format!(" from {} or before", time::show(time_ms)),
    };
    Error::Missing(format!(
        "there is no backup of keyspace {keyspace:?}{wanted}; `holdfastctl restore --list` shows what there is"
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
