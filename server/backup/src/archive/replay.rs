//! Finds a point in an archive, and reads the keyspace as it was there.
//!
//! ```text
//!   changes up to the point ─▶ last state of each changed key (in memory) ─┐
//!   base ──────────────────── keys in order (streamed) ───────────────────┴─▶ merged keys, then their leases
//! ```
//!
//! The changes do not record grants and revocations. So after any change, only leases that have keys are restored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use holdfast_proto::{
    command::LeaseRecord,
    mvccpb::{Event, KeyValue, event::EventType},
    v1::{BackupHeader, BackupRecords},
};

use super::{Archive, History, Object, chain};
use crate::{
    Error,
    format::{Part, Parts},
    limits, time,
};

/// The state that a restore asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The newest that the archive has.
    Latest,
    /// Exactly this revision.
    Revision(i64),
    /// The newest that was written by this time, in milliseconds since 1970.
    Time(u64),
}

impl At {
    fn includes(self, revision: i64, time_ms: u64) -> bool {
        match self {
            At::Latest => true,
            At::Revision(last) => revision <= last,
            At::Time(last) => time_ms <= last,
        }
    }
}

/// One state of a keyspace: a base, and what has changed since.
pub struct Point {
    history: History,
    base: Object,
    revision: i64,
    time_ms: u64,
    /// `None` for a key that was deleted.
    changed: BTreeMap<Bytes, Option<KeyValue>>,
    leases: BTreeMap<i64, LeaseRecord>,
}

impl Archive {
    /// Whether a keyspace has a base at or before this point.
    pub async fn has(&self, keyspace: &str, at: At) -> Result<bool, Error> {
        for history in self.histories(keyspace).await? {
            let bases = history.bases().await?;
            if bases.iter().any(|it| at.includes(it.through, it.time_ms)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finds a state of a keyspace, and reads the changes that lead to it.
    ///
    /// Unless `history` names one, the history with the newest fitting base is used.
    pub async fn find(
        &self,
        keyspace: &str,
        history: Option<&str>,
        at: At,
    ) -> Result<Point, Error> {
        let mut candidates = Vec::new();
        for candidate in self.histories(keyspace).await? {
            if history.is_none_or(|id| id == candidate.id()) {
                let mut bases = candidate.bases().await?.into_iter();
                let base = bases.rfind(|base| at.includes(base.through, base.time_ms));
                candidates.extend(base.map(|base| (candidate, base)));
            }
        }
        candidates.sort_by_key(|(_, base)| std::cmp::Reverse(base.time_ms));
        for (history, base) in candidates {
            let all = history.changes_after(base.through).await?;
            let changes = chain(base.through, &all);
            let end = changes.last().unwrap_or(&base).through;
            if let At::Revision(revision) = at {
                if end < revision {
                    continue;
                }
            } else if all
                .iter()
                .any(|it| it.after > end && at.includes(it.through, it.time_ms))
            {
                return Err(Error::Missing(format!(
                    "the changes of keyspace {keyspace:?} after revision {end} are missing; \
                     --at {end} restores the state before the gap"
                )));
            }
            return Point::replay(history, base, changes, at).await;
        }
        let wanted = match at {
            At::Latest => String::new(),
            At::Revision(revision) => format!(" with revision {revision}"),
            At::Time(time_ms) => format!(" from {} or before", time::show(time_ms)),
        };
        Err(Error::Missing(format!(
            "there is no backup of keyspace {keyspace:?}{wanted}; `holdfastctl restore --list` shows what there is"
        )))
    }
}

impl Point {
    async fn replay(
        history: History,
        base: Object,
        mut changes: Vec<Object>,
        at: At,
    ) -> Result<Self, Error> {
        // The first object that ends after the point may still begin before it.
        let whole = changes.iter();
        let whole = whole.take_while(|it| at.includes(it.through, it.time_ms));
        changes.truncate(whole.count() + 1);
        if let At::Revision(revision) = at {
            let is_needed = |object: &Object| object.after.max(base.through) < revision;
            changes.retain(is_needed);
        }
        let mut point = Self {
            history: history.clone(),
            revision: base.through,
            time_ms: base.time_ms,
            base,
            changed: BTreeMap::new(),
            leases: BTreeMap::new(),
        };
        let begin = move |object: Object| {
            let parts = history.read(&object);
            async move { (object, parts.into_future().await) }
        };
        let mut begun = stream::iter(changes)
            .map(begin)
            .buffered(limits::READS_RUNNING_MAX);
        while let Some((object, (first, rest))) = begun.next().await {
            let Some(Part::Times(times)) = first.transpose()? else {
                return Err(point.not_as_named(&object));
            };
            let marks = times.marks.iter();
            let mark = match at {
                At::Revision(last) => {
                    let last = last.min(object.through);
                    let mut marks = marks.filter(|mark| mark.revision >= last);
                    marks.next().map(|mark| (last, mark.time_ms))
                }
                _ => marks
                    .take_while(|mark| at.includes(mark.revision, mark.time_ms))
                    .last()
                    .map(|mark| (mark.revision, mark.time_ms)),
            };
            if let Some((revision, time_ms)) = mark.filter(|mark| mark.0 > point.revision) {
                point.apply(&object, rest, revision).await?;
                point.time_ms = time_ms;
            }
        }
        match at {
            At::Revision(wanted) if wanted != point.revision => {
                Err(Error::damaged(format!("revision {wanted} is missing")))
            }
            _ => Ok(point),
        }
    }

    fn not_as_named(&self, object: &Object) -> Error {
        Error::Object {
            name: self.history.path_of(object).to_string(),
            error: Box::new(Error::damaged("it does not hold what its name says")),
        }
    }

    /// Applies the events of an object up to the revision `last`. It reads to the end, where the checksum is.
    async fn apply(&mut self, object: &Object, mut parts: Parts, last: i64) -> Result<(), Error> {
        let (seen, mut reached) = (self.revision, object.after);
        while let Some(part) = parts.try_next().await? {
            let Part::Changes(changes) = part else {
                return Err(self.not_as_named(object));
            };
            let leases = changes.leases.into_iter();
            self.leases.extend(leases.map(|lease| (lease.id, lease)));
            for event in changes.events {
                let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
                if revision != reached && Some(revision) != reached.checked_add(1) {
                    return Err(self.not_as_named(object));
                }
                reached = revision;
                if seen < revision && revision <= last {
                    self.change(event);
                }
            }
        }
        if reached != object.through || last > reached {
            return Err(self.not_as_named(object));
        }
        self.revision = last;
        Ok(())
    }

    fn change(&mut self, event: Event) {
        let is_put = event.r#type() == EventType::Put;
        let kv = event.kv.unwrap_or_default();
        // Slices would keep their whole frames in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        let kv = is_put.then(|| KeyValue {
            key: key.clone(),
            value: Bytes::copy_from_slice(&kv.value),
            ..kv
        });
        self.changed.insert(key, kv);
    }

    /// The keyspace at this point, as a snapshot has it.
    pub(crate) fn parts(self: Arc<Self>) -> Parts {
        let base = self.history.read(&self.base);
        if self.revision == self.base.through {
            return base;
        }
        let merge = Merge {
            point: self,
            merged_through: Bytes::new(),
            base_leases: BTreeMap::new(),
            used_leases: BTreeSet::new(),
        };
        let parts = stream::try_unfold(Some((base, merge)), |state| async move {
            let Some((mut base, mut merge)) = state else {
                return Ok(None);
            };
            Ok::<_, Error>(Some(match base.try_next().await? {
                Some(part) => (merge.part(part), Some((base, merge))),
                None => (merge.end(), None),
            }))
        });
        parts.boxed()
    }
}

/// Lays the changes over the parts of a base.
struct Merge {
    point: Arc<Point>,
    /// The last key of the base so far. No key is empty.
    merged_through: Bytes,
    base_leases: BTreeMap<i64, LeaseRecord>,
    used_leases: BTreeSet<i64>,
}

impl Merge {
    fn part(&mut self, part: Part) -> Part {
        match part {
            Part::Keyspace(header) => Part::Keyspace(BackupHeader {
                revision: self.point.revision,
                time_ms: self.point.time_ms,
                ..header
            }),
            Part::Records(BackupRecords { mut keys, leases }) => {
                let leases = leases.into_iter().map(|lease| (lease.id, lease));
                self.base_leases.extend(leases);
                if let Some(last) = keys.last().map(|kv| kv.key.clone()) {
                    keys.retain(|kv| !self.point.changed.contains_key(&kv.key));
                    keys.extend(self.changed_keys(Some(&last)));
                    keys.sort_by(|one, other| one.key.cmp(&other.key));
                    self.merged_through = last;
                }
                self.used_leases.extend(keys.iter().map(|kv| kv.lease));
                let leases = Vec::new();
                Part::Records(BackupRecords { keys, leases })
            }
            other => other,
        }
    }

    /// The changed keys that live, after those that are merged, up to `last`.
    fn changed_keys(&self, last: Option<&Bytes>) -> Vec<KeyValue> {
        let changed = self.point.changed.range(self.merged_through.clone()..);
        changed
            .skip_while(|(key, _)| **key == self.merged_through)
            .take_while(|(key, _)| last.is_none_or(|last| *key <= last))
            .filter_map(|(_, kv)| kv.clone())
            .collect()
    }

    fn end(mut self) -> Part {
        let keys = self.changed_keys(None);
        self.used_leases.extend(keys.iter().map(|kv| kv.lease));
        self.used_leases.remove(&0);
        let leases = self.used_leases.iter().map(|&id| {
            let known = self.point.leases.get(&id).or(self.base_leases.get(&id));
            // A lease that ended before it was recorded gets the shortest time to live.
            known.copied().unwrap_or(LeaseRecord {
                id,
                ..Default::default()
            })
        });
        let leases = leases.collect();
        Part::Records(BackupRecords { keys, leases })
    }
}
