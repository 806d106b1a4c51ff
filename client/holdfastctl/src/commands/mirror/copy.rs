//! The first phase of a mirror: it reads the source in pages at one revision, and writes the keys that differ.
//!
//! A key that only the destination has may be one that the source deleted while no mirror ran. The mirror cannot tell it
//! from a key of another application. So the copy fails, unless a flag says whether to delete or to keep such keys.

use std::collections::BTreeMap;

use holdfast_client::{Bytes, prefix_end};
use serde_json::json;

use super::{
    Mirror,
    batch::Change,
    plan::successor,
    read::{PAGE_KEYS_FIRST, next_page_keys},
};
use crate::exit::{Code, Failure, warn};

/// The progress of the copy phase.
#[derive(Clone)]
pub(super) struct Copying {
    /// The first source key that is not copied yet.
    cursor: Bytes,
    page_keys: i64,
    keys_done: i64,
    /// The number of keys that exist only in the destination.
    extra_keys: u64,
}

impl Mirror<'_> {
    /// Starts a copy at a source revision; 0 means the current one.
    pub(super) fn copy_at(&mut self, revision: i64) {
        self.revision = revision;
        self.copying = Some(Copying {
            cursor: self.prefix.clone(),
            page_keys: PAGE_KEYS_FIRST,
            keys_done: 0,
            extra_keys: 0,
        });
    }

    /// Copies one page. After an error, the next call repeats it.
    pub(super) async fn copy_page(&mut self) -> Result<(), Failure> {
        let Some(mut copying) = self.copying.clone() else {
            return Ok(());
        };
        if self.revision == 0 {
            self.revision = self.source_revision().await?;
        }
        let range = self
            .source
            .range(non_empty(&copying.cursor), prefix_end(&self.prefix));
        let page = range
            .revision(self.revision)
            .limit(copying.page_keys)
            .await?;
        let keys_total = copying.keys_done + page.count;
        copying.keys_done += page.kvs.len() as i64;
        copying.page_keys = next_page_keys(&page.kvs);
        let next = page
            .kvs
            .last()
            .filter(|_| page.more)
            .map(|kv| successor(&kv.key));

        // Building the writes also renews the copied leases, so the destination's keys cannot expire after they were
        // compared.
        let mut wanted = BTreeMap::new();
        for kv in page.kvs {
            if let Some(Change {
                key,
                put: Some(put),
            }) = self.change(kv, false).await?
            {
                wanted.insert(key, put);
            }
        }
        let start = self.dest_key(&copying.cursor);
        let end = next
            .as_ref()
            .map_or_else(|| prefix_end(&self.dest_prefix), |next| self.dest_key(next));
        copying.extra_keys += self.compare(start, end, &mut wanted).await?;
        let puts = wanted.into_iter().map(|(key, put)| Change {
            key,
            put: Some(put),
        });
        self.write_all(puts.collect()).await?;

        let (done, revision) = (copying.keys_done, self.revision);
        let text = format!("copied {done} of {keys_total} keys at revision {revision}");
        let fields = json!({ "phase": "copy", "keys_done": done, "keys_total": keys_total });
        if let Some(cursor) = next {
            self.copying = Some(Copying { cursor, ..copying });
            return self.report(text, fields, false);
        }
        if copying.extra_keys > 0 && !self.args.prune {
            let extra = format!("{} keys exist only in the destination", copying.extra_keys);
            if !self.args.keep_extra {
                self.report(text, fields, true)?;
                let message = format!(
                    "{extra}, and the source may have deleted them. All keys of the source were copied. Run the \
                     command again with --prune to delete the others, or with --keep-extra"
                );
                return Err(Failure::Stopped(Code::AtRisk, message));
            }
            warn(format_args!("{extra}, and are kept"));
        }
        self.write(Vec::new(), Some(revision)).await?;
        self.copying = None;
        self.report(text, fields, true)
    }

    /// Removes from `wanted` the keys that are already correct in the destination. Returns the number of keys in the
    /// range that exist only in the destination. With `--prune`, deletes those keys.
    async fn compare(
        &mut self,
        mut start: Bytes,
        end: Bytes,
        wanted: &mut BTreeMap<Bytes, (Bytes, i64)>,
    ) -> Result<u64, Failure> {
        let (mut extra_keys, mut page_keys) = (0, PAGE_KEYS_FIRST);
        loop {
            let range = self
                .destination
                .client
                .range(non_empty(&start), end.clone());
            let page = range.limit(page_keys).await?;
            let mut deletes = Vec::new();
            for kv in &page.kvs {
                match wanted.get(&kv.key) {
                    Some((value, lease)) if (value, *lease) == (&kv.value, kv.lease) => {
                        wanted.remove(&kv.key);
                    }
                    None if !self.destination.is_state_key(&kv.key) => deletes.push(Change {
                        key: kv.key.clone(),
                        put: None,
                    }),
                    _ => {}
                }
            }
            extra_keys += deletes.len() as u64;
            if self.args.prune {
                self.write_all(deletes).await?;
            }
            match page.kvs.last() {
                Some(last) if page.more => start = successor(&last.key),
                _ => return Ok(extra_keys),
            }
            page_keys = next_page_keys(&page.kvs);
        }
    }

    async fn write_all(&mut self, changes: Vec<Change>) -> Result<(), Failure> {
        let mut batcher = self.destination.batcher();
        for change in changes {
            batcher.push(vec![change], None);
        }
        for batch in batcher.finish() {
            self.write(batch.changes, None).await?;
        }
        Ok(())
    }
}

/// Replaces an empty range start with `\0`, because a request cannot have an empty key.
fn non_empty(key: &Bytes) -> Bytes {
    if key.is_empty() {
        successor(key)
    } else {
        key.clone()
    }
}
