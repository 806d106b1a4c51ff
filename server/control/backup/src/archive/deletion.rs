//! Finds the revision that deleted the keys under a prefix, so that a restore can undo only that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use holdfast_proto::mvccpb::event::EventType;

use super::{History, Object, chain};
use crate::{Error, format::Part, limits};

/// The keys that one revision deleted under a prefix.
#[derive(Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The revision of the deletion.
    pub revision: i64,
    /// The number of keys that were deleted under the prefix.
    pub count: u64,
    /// The deleted keys that no later revision in the archive has written again.
    pub untouched: BTreeSet<Bytes>,
}

impl History {
    /// Finds the revision after `after` that deleted the most keys under `prefix`, or the first of several. With
    /// `prefers_next`, the revision `after + 1` is chosen if it deleted any. Otherwise a gap in the changes is an
    /// error, because it could hide the deletion.
    pub async fn deletion(
        &self,
        prefix: &[u8],
        after: i64,
        prefers_next: bool,
    ) -> Result<Option<Deletion>, Error> {
        let bases = self.bases().await?;
        let listed = self.changes_after(after).await?;
        let changes = chain(after, &listed);
        let end = changes.last().map_or(after, |it| it.through);
        let has_gap = bases.iter().chain(&listed).any(|it| it.through > end);
        let history = self.clone();
        let begin = move |object: Object| {
            let parts = history.read(&object);
            async move { (object, parts.into_future().await) }
        };
        let mut begun = stream::iter(changes)
            .map(begin)
            .buffered(limits::READS_RUNNING_MAX);
        // `deleted` maps each deleted key to its revision. `counts` has the number of deletions of each revision.
        let (mut deleted, mut counts) = (BTreeMap::new(), BTreeMap::<i64, u64>::new());
        let mut seen = after;
        while let Some((object, (times, mut parts))) = begun.next().await {
            times.transpose()?;
            while let Some(part) = parts.try_next().await? {
                let Part::Changes(changes) = part else {
                    continue;
                };
                for event in changes.events {
                    let is_delete = event.r#type() == EventType::Delete;
                    let kv = event.kv.unwrap_or_default();
                    if kv.mod_revision <= seen || !kv.key.starts_with(prefix) {
                        continue;
                    }
                    if is_delete {
                        // Copy the key, because a slice would keep its whole frame in memory.
                        deleted.insert(Bytes::copy_from_slice(&kv.key), kv.mod_revision);
                        *counts.entry(kv.mod_revision).or_default() += 1;
                    } else {
                        deleted.remove(&kv.key);
                    }
                }
            }
            seen = object.through;
        }
        if has_gap && !(prefers_next && counts.contains_key(&(after + 1))) {
            let next = bases.iter().find(|it| it.through > end);
            let later = next.map(|it| format!(", or --at {} for one after the gap", it.through));
            return Err(Error::Missing(format!(
                "the backup lacks the changes after revision {end}, so it cannot tell which deletion is meant; give \
                 --at the revision just before the deletion{}",
                later.unwrap_or_default()
            )));
        }
        let rank = |&(revision, count): &(i64, u64)| {
            (prefers_next && revision - 1 == after, count, -revision)
        };
        Ok(counts
            .into_iter()
            .max_by_key(rank)
            .map(|(revision, count)| {
                deleted.retain(|_, at| *at == revision);
                Deletion {
                    revision,
                    count,
                    untouched: deleted.into_keys().collect(),
                }
            }))
    }
}
