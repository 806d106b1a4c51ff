//! Chooses the history and the point that a restore reads for each keyspace, and the cluster whose users it takes.
//! It is pure.
//!
//! An archive can hold the histories of several clusters: a lost one, its successor, a rehearsal, a neighbour. One cluster
//! has several histories of a keyspace after a restore, a drop, or a rollback of its disks.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup::{
    archive::{At, Coverage, Outline, catalog::Catalog, cluster_of},
    time,
};

use crate::{
    Error, Live, Request, Users,
    limits::CLOCK_SKEW_MS_MAX,
    live::{history_in, is_end_of},
};

/// What an archive has for one point in time.
#[derive(Default)]
pub(crate) struct Listing {
    /// The histories of each wanted keyspace.
    pub histories: BTreeMap<String, Vec<Outline>>,
    /// For each cluster that has catalogs, the one of that time, or why it cannot be read.
    pub catalogs: BTreeMap<String, Result<Option<Dated>, String>>,
}

/// A catalog, and when it was written.
pub(crate) struct Dated {
    pub time_ms: u64,
    pub catalog: Catalog,
}

/// The state of one keyspace that a restore reads.
pub(crate) struct Chosen<'a> {
    pub keyspace: &'a str,
    pub outline: &'a Outline,
    pub at: At,
    /// Why this is not the state of the wanted time.
    pub remark: Option<String>,
}

#[derive(Default)]
pub(crate) struct Choice<'a> {
    pub keyspaces: Vec<Chosen<'a>>,
    /// The keyspaces of the archive that are not restored, each with the reason.
    pub left_out: Vec<(String, String)>,
    /// The cluster whose users and unwritten keyspaces are restored.
    pub cluster: Option<&'a str>,
}

impl Listing {
    pub fn catalog_of(&self, cluster: &str) -> Option<&Dated> {
        self.catalogs.get(cluster)?.as_ref().ok()?.as_ref()
    }

    /// Returns whether the cluster of a history had dropped the keyspace. A catalog from before the history proves
    /// nothing.
    fn has_dropped(&self, keyspace: &str, outline: &Outline) -> bool {
        self.catalog_of(cluster_of(&outline.id)).is_some_and(|it| {
            it.time_ms > outline.began_ms && !it.catalog.keyspaces.contains_key(keyspace)
        })
    }
}

/// Chooses what a restore reads, or refuses.
pub(crate) fn choose<'a>(
    listing: &'a Listing,
    live: &Live,
    request: &Request,
) -> Result<Choice<'a>, Error> {
    if let At::Time(time_ms) = request.at
        && time_ms > live.now_ms + CLOCK_SKEW_MS_MAX
    {
        let (at, now) = (time::show(time_ms), time::show(live.now_ms));
        return Err(Error::Usage(format!(
            "{at} is in the future; it is now {now}"
        )));
    }
    let mut choice = Choice::default();
    for (keyspace, outlines) in &listing.histories {
        let search = Search {
            keyspace,
            outlines,
            listing,
            live,
            request,
        };
        let mut leave_out = |why: &str| choice.left_out.push((keyspace.clone(), why.to_owned()));
        let Some(outline) = search.history()? else {
            if request.keyspace.is_some() {
                return Err(Error::Refused(request.at.is_missing_in(keyspace)));
            }
            leave_out("it has no backup from that time");
            continue;
        };
        let is_dropped = request.is_whole() && listing.has_dropped(keyspace, outline);
        if is_dropped && request.skip_dropped {
            leave_out("it had been dropped");
            continue;
        }
        let (at, remark) = if is_dropped {
            (
                At::Latest,
                Some("it had been dropped; this is its last backup".to_owned()),
            )
        } else if request.users == Users::Only {
            (request.at, None)
        } else {
            search.point(outline)?
        };
        choice.keyspaces.push(Chosen {
            keyspace,
            outline,
            at,
            remark,
        });
    }
    let ids = || choice.keyspaces.iter().map(|it| it.outline.id.as_str());
    let is_unused = |id: &&String| id.contains('-') && !ids().any(|used| used == *id);
    if let Some(id) = request.history.iter().find(is_unused) {
        return Err(Error::Refused(format!(
            "no keyspace has that state in history {id}; `holdfastctl restore --list` lists the backups"
        )));
    }
    choice.cluster = cluster(&ids().map(cluster_of).collect(), listing, live, request)?;
    Ok(choice)
}

/// The search for the history of one keyspace.
struct Search<'a, 'b> {
    keyspace: &'a str,
    outlines: &'a [Outline],
    listing: &'b Listing,
    live: &'b Live,
    request: &'b Request,
}

impl<'a> Search<'a, '_> {
    /// Returns the one history that can be meant, or `None` if none has the point.
    fn history(&self) -> Result<Option<&'a Outline>, Error> {
        let having: Vec<&Outline> = self
            .named()
            .filter(|it| it.coverage != Coverage::Absent)
            .collect();
        let is_current =
            |earlier: &&Outline| !having.iter().any(|later| self.follows(later, earlier));
        let current: Vec<&Outline> = having.iter().copied().filter(is_current).collect();
        let chosen = match current[..] {
            [] => return Ok(None),
            [only] => Some(only),
            _ => self.own_among(&current),
        };
        let is_plain =
            |chosen: &&Outline| !self.reloads_itself(chosen, &having) && !self.is_strangers(chosen);
        let chosen = chosen.filter(is_plain).ok_or_else(|| self.ambiguous())?;
        if chosen.coverage == Coverage::Pruned {
            return Err(Error::Refused(format!(
                "history {} of keyspace {:?} no longer has the base for that state; `holdfastctl restore --list` \
                 lists the backups, and --history chooses an earlier history",
                chosen.id, self.keyspace
            )));
        }
        Ok(Some(chosen))
    }

    /// Returns the histories that `--history` allows. If it names none of this keyspace, it selects a cluster.
    fn named(&self) -> impl Iterator<Item = &'a Outline> {
        let ids = &self.request.history;
        let is_exact = self.outlines.iter().any(|it| ids.contains(&it.id));
        self.outlines.iter().filter(move |it| match ids.first() {
            Some(_) if is_exact => ids.contains(&it.id),
            Some(first) => cluster_of(first) == cluster_of(&it.id),
            None => true,
        })
    }

    /// Returns the backup from which the writer of a history was restored, if that keyspace is still there.
    fn origin_of(&self, outline: &Outline) -> &str {
        let writer = self.live.writer_of(self.keyspace, &outline.id);
        writer.map_or("", |it| &it.record.restored_from)
    }

    /// Returns whether `later` began with all that `earlier` has.
    fn continues(&self, later: &Outline, earlier: &Outline) -> bool {
        is_end_of(self.origin_of(later), &earlier.id, earlier.newest.through)
    }

    /// Returns whether `later` has taken the place of `earlier`.
    fn follows(&self, later: &Outline, earlier: &Outline) -> bool {
        // After a rollback, two histories have different data at one revision.
        if later.began_ms <= earlier.began_ms || matches!(self.request.at, At::Revision(_)) {
            return false;
        }
        let had_ended = earlier.active_ms <= later.began_ms.saturating_add(CLOCK_SKEW_MS_MAX);
        let is_related = cluster_of(&later.id) == cluster_of(&earlier.id)
            || history_in(self.origin_of(later)) == Some(&earlier.id);
        // A copy of the disks can write to the archive for a moment. The original then still writes its own history.
        let has_ended = had_ended && !self.is_written_now(earlier);
        (is_related && has_ended) || self.continues(later, earlier)
    }

    fn is_written_now(&self, outline: &Outline) -> bool {
        let keyspace = self.live.keyspaces.get(self.keyspace);
        keyspace.is_some_and(|it| it.writes(&outline.id))
    }

    /// Returns this cluster's own history, if none of the others can be meant.
    fn own_among(&self, current: &[&'a Outline]) -> Option<&'a Outline> {
        let mut own: Vec<_> = current
            .iter()
            .copied()
            .filter(|it| self.live.is_own(&it.id))
            .collect();
        if own.len() > 1 {
            own.retain(|it| self.is_written_now(it));
        }
        let [own] = own[..] else { return None };
        let cannot_be_meant = |other: &&Outline| match self.request.at {
            // It is a copy or a rehearsal, and not this cluster's past.
            At::Latest | At::Time(_) if other.began_ms > own.began_ms => true,
            At::Time(_) => other.coverage != Coverage::Exact && other.active_ms < own.began_ms,
            At::Latest | At::Revision(_) => false,
        };
        let mut others = current.iter().copied().filter(|it| it.id != own.id);
        others.all(|it| cannot_be_meant(&it)).then_some(own)
    }

    /// Returns whether a keyspace would get its own newest backup, while the history before it has another state. That
    /// changes nothing, so the operator probably means the other.
    fn reloads_itself(&self, chosen: &Outline, having: &[&Outline]) -> bool {
        let Request {
            at,
            name,
            replace,
            users,
            ..
        } = self.request;
        let is_in_place =
            name.as_deref().is_none_or(|it| it == self.keyspace) && *users != Users::Only;
        if *at != At::Latest
            || !is_in_place
            || self.live.writer_of(self.keyspace, &chosen.id).is_none()
        {
            return false;
        }
        let earlier = having.iter().filter(|it| it.began_ms < chosen.began_ms);
        earlier
            .max_by_key(|it| it.began_ms)
            .is_some_and(|previous| {
                let may_be_refreshed = *replace && !self.live.is_own(&previous.id);
                let acts = *replace || self.request.is_whole();
                acts && (may_be_refreshed || !self.continues(chosen, previous))
            })
    }

    /// Returns whether a history is of an unrelated cluster, while this one has its own data for the keyspace.
    fn is_strangers(&self, chosen: &Outline) -> bool {
        let is_related =
            self.live.is_own(&chosen.id) || self.live.descends_from(cluster_of(&chosen.id));
        if is_related || !self.request.history.is_empty() {
            return false;
        }
        let own_cluster = self.live.cluster.as_ref();
        let shares_archive = own_cluster.is_some_and(|it| self.listing.catalogs.contains_key(it));
        let keyspace = self.live.keyspaces.get(self.keyspace);
        self.outlines.iter().any(|it| self.live.is_own(&it.id))
            || (shares_archive && keyspace.is_some_and(|it| it.may_have_data()))
    }

    fn ambiguous(&self) -> Error {
        let mut outlines: Vec<_> = self.named().collect();
        outlines.sort_by_key(|it| it.began_ms);
        let lines = outlines.iter().map(|it| {
            let whose = if self.live.is_own(&it.id) {
                "this"
            } else {
                "another"
            };
            let (began, ended) = (time::show(it.began_ms), time::show(it.newest.time_ms));
            format!("\n  {}  {began} to {ended}  ({whose} cluster)", it.id)
        });
        Error::Refused(format!(
            "it is not clear which history of keyspace {:?} is meant; choose one with --history:{}",
            self.keyspace,
            lines.collect::<String>()
        ))
    }

    /// Returns the point to read from a history, and a remark if that is earlier than the wanted one.
    fn point(&self, outline: &Outline) -> Result<(At, Option<String>), Error> {
        let Coverage::Until(known) = outline.coverage else {
            return Ok((self.request.at, None));
        };
        let writer = self.live.writer_of(self.keyspace, &outline.id);
        let live_revision = writer
            .filter(|it| it.writes(&outline.id))
            .and_then(|it| it.revision);
        // The keyspace has no later write even now.
        if live_revision.is_some_and(|it| it <= known.revision) {
            return Ok((At::Revision(known.revision), None));
        }
        let shortfall = format!(
            "complete only up to {} (revision {}), and not up to {}",
            time::show(known.time_ms),
            known.revision,
            time::show(outline.time_ms)
        );
        if self.request.allow_earlier {
            return Ok((
                At::Revision(known.revision),
                Some(format!("the backup is {shortfall}")),
            ));
        }
        let why = format!(
            "the backup of keyspace {:?} in history {} is {shortfall}. Writes in between would be missing; \
             --allow-earlier accepts that",
            self.keyspace, outline.id
        );
        if writer.is_some() && known.revision == outline.newest.through {
            return Err(Error::NotYet(why));
        }
        Err(Error::Refused(why))
    }
}

/// Chooses the cluster whose catalog is restored. `sources` are the clusters of the chosen histories.
fn cluster<'a>(
    sources: &BTreeSet<&'a str>,
    listing: &'a Listing,
    live: &Live,
    request: &Request,
) -> Result<Option<&'a str>, Error> {
    let is_other = |cluster: &&str| !live.is_own(cluster);
    let with_catalogs = || listing.catalogs.keys().map(String::as_str);
    let others: Vec<&str> = sources.iter().copied().filter(is_other).collect();
    // An interrupted restore leaves some keyspaces in this cluster's histories, and some only in those of its source.
    let may_mix = others.len() == 1 && live.descends_from(others[0]);
    if sources.len() > 1 && !may_mix {
        let own = live.cluster.iter().map(|it| format!("; this one is {it}"));
        return Err(Error::Refused(format!(
            "the keyspaces are from the clusters {sources:?}{}; choose one with --history",
            own.collect::<String>()
        )));
    }
    let candidates: Vec<&str> = if let Some(named) = request.history.first() {
        with_catalogs()
            .filter(|it| *it == cluster_of(named))
            .collect()
    } else if !others.is_empty() {
        others
    } else if sources.is_empty() {
        let is_used = |it: &&str| match &listing.catalogs[*it] {
            Ok(dated) => dated
                .as_ref()
                .is_some_and(|it| !is_of_new_cluster(&it.catalog)),
            Err(_) => true,
        };
        with_catalogs().filter(is_used).collect()
    } else {
        // An interrupted restore may have loaded all keys but not the users, which only its source has.
        let may_continue = request.is_whole() && request.at == At::Latest && !request.replace;
        let wants_users = !live.has_own_users() || request.users.are_required();
        let is_source =
            |it: &&str| may_continue && wants_users && is_other(it) && live.descends_from(it);
        let mut candidates: Vec<&str> = with_catalogs().filter(is_source).collect();
        if candidates.is_empty() || live.has_own_users() {
            candidates.extend(sources);
        }
        candidates
    };
    if candidates.len() > 1 {
        return Err(Error::Refused(format!(
            "the clusters {candidates:?} have users or settings here; choose one with --history"
        )));
    }
    Ok(candidates.first().copied())
}

/// Returns whether a catalog has no users, and only the keyspace `default` without settings.
fn is_of_new_cluster(catalog: &Catalog) -> bool {
    let mut keyspaces = catalog.keyspaces.iter();
    catalog.accounts == Default::default()
        && keyspaces.all(|(name, it)| name == "default" && it.settings == Default::default())
}

#[cfg(test)]
mod tests;
