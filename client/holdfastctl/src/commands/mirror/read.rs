//! Reads the revisions that a store is at, and its keys in pages.

use holdfast_client::{Bytes, Client, DEFAULT_TIMEOUT, ErrorKind, KeyValue, Result};

use super::plan::{Deletions, successor};

/// The target size of one page of keys. The key limit of each page is computed from the size of the previous page.
const PAGE_BYTES: usize = 4 << 20;
pub(super) const PAGE_KEYS_FIRST: i64 = 32;
const PAGE_KEYS_MAX: i64 = 4096;

/// The first possible key. As the end of a range, it means that the range has no end.
const FIRST: Bytes = Bytes::from_static(b"\0");

pub(super) async fn current_revision(store: &Client) -> Result<i64> {
    let read = store.get(FIRST).count_only().await?;
    Ok(read.header.map_or(0, |header| header.revision))
}

/// Returns the revision up to which a store is compacted, if that is above `known`.
pub(super) async fn compaction_above(store: &Client, known: i64) -> Result<Option<i64>> {
    match store.get(FIRST).count_only().revision(known).await {
        Err(error) if matches!(error.kind(), ErrorKind::Compacted) => {}
        read => return read.map(|_| None),
    }
    // Use a watch, because only its error includes the compact revision.
    let watch = async {
        let mut watch = store.watch(FIRST).start_revision(known).await?;
        watch.message().await
    };
    // A lagging node has not compacted yet, so its watch sends no error. The caller asks again later.
    match tokio::time::timeout(DEFAULT_TIMEOUT, watch).await {
        Ok(Err(error)) => match error.kind() {
            ErrorKind::WatchCompacted {
                compact_revision, ..
            } => Ok(Some(*compact_revision)),
            _ => Err(error),
        },
        _ => Ok(None),
    }
}

/// Tells `deletions` which other keys the store has between the deleted ones.
pub(super) async fn find_ranges(store: &Client, deletions: &mut Deletions) -> Result<()> {
    let Some((first, last)) = deletions.keys().first().zip(deletions.keys().last()) else {
        return Ok(());
    };
    // Read at the current revision, so that no range covers a key that another client has just created.
    let mut pages = Pages::keys(store, 0, first, last);
    loop {
        let page = pages.next().await?;
        if page.is_empty() {
            return Ok(());
        }
        page.iter().for_each(|kv| deletions.note_present(&kv.key));
    }
}

/// Returns the key limit for the next page. It grows at most fourfold, because the next values may be much larger.
pub(super) fn next_page_keys(page: &[KeyValue]) -> i64 {
    let bytes: usize = page.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
    let keys = (page.len() * PAGE_BYTES / bytes.max(1)).min(4 * page.len());
    (keys as i64).clamp(1, PAGE_KEYS_MAX)
}

/// Reads the keys of a range at one revision, in pages. The size of a page depends only on the pages before it.
pub(super) struct Pages {
    store: Client,
    revision: i64,
    /// The first key that is not read yet. `None` after the last page.
    cursor: Option<Bytes>,
    end: Bytes,
    has_values: bool,
    page_keys: i64,
}

impl Pages {
    pub(super) fn all(store: &Client, revision: i64) -> Self {
        Self {
            store: store.clone(),
            revision,
            cursor: Some(FIRST),
            end: FIRST,
            has_values: true,
            page_keys: PAGE_KEYS_FIRST,
        }
    }

    /// Reads the keys from `first` through `last`, without their values.
    pub(super) fn keys(store: &Client, revision: i64, first: &Bytes, last: &Bytes) -> Self {
        Self {
            cursor: Some(first.clone()),
            end: successor(last),
            has_values: false,
            ..Self::all(store, revision)
        }
    }

    /// Returns the next page, which is empty at the end.
    pub(super) async fn next(&mut self) -> Result<Vec<KeyValue>> {
        let Some(cursor) = self.cursor.clone() else {
            return Ok(Vec::new());
        };
        let mut range = self.store.range(cursor, self.end.clone());
        if !self.has_values {
            range = range.keys_only();
        }
        let page = range.revision(self.revision).limit(self.page_keys).await?;
        let last = page.kvs.last().filter(|_| page.more);
        self.cursor = last.map(|kv| successor(&kv.key));
        self.page_keys = next_page_keys(&page.kvs);
        Ok(page.kvs)
    }
}
