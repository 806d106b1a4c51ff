//! Garbage collection: removes the records that a compaction has made unreadable.
//!
//! It is local to a replica, and changes no answer, hash or snapshot. It scans the revision index, so it visits only
//! the keys that were written at or before the compact revision and are not collected yet:
//!
//! ```text
//!   index   3→a  5→b  8→a  │ 12→b          compact revision 10
//!           skip  ▲    ▲   │
//!                 b@5  a@8: newest at 10 → remove what is older (a@3), and itself if a deletion
//! ```
//!
//! Everything written at the compact revision itself stays, including index entries and tombstones, because a watch may
//! start there, as in etcd. The next compaction visits it again.
//!
//! If an index entry's version is not the newest, only the entry is removed. The newest version's entry comes later in
//! the index, and removes all older versions. A tombstone is removed last, after every version that it hides. A key's
//! attachment to a lease is removed with the version that wrote it last.

use bytes::{Bytes, BytesMut};

use crate::{
    Reader, StateError, Write, attachment,
    key::{self, Revision},
    planted, record,
};

/// The position at which the next step of garbage collection starts. The default is the beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GcCursor {
    /// The key of the next revision index entry to visit.
    next: Bytes,
    /// Set if the step ended within the versions of one key: the compact revision, and the next version to remove.
    /// Restarting at the key would scan all earlier deletions again.
    version: Option<(i64, Bytes)>,
}

/// The result of one garbage collection step: the deletions in order, and the next position, or `None` when done.
pub type GcStep = (Vec<Write>, Option<GcCursor>);

/// Runs one step of garbage collection, and returns the records to delete.
///
/// The keyspace must have been compacted to `compact_revision`, and no read or snapshot may still need an earlier
/// revision. The step visits at most `max_records` records, with a minimum of 2. The caller must write the deletions
/// before the next step.
pub fn collect_garbage<R: Reader>(
    reader: &R,
    cursor: GcCursor,
    compact_revision: i64,
    max_records: usize,
) -> Result<GcStep, StateError<R::Error>> {
    let mut writes = Vec::new();
    let mut budget = max_records.max(2);
    if compact_revision < 0 {
        return Ok((writes, None));
    }
    let start = if cursor.next.is_empty() {
        Bytes::from_static(key::family(key::INDEX).0)
    } else {
        cursor.next
    };
    let past = Revision {
        main: compact_revision.saturating_add(1),
        sub: 0,
    };
    let end = key::index_in(&mut BytesMut::new(), past);
    if start >= end {
        return Ok((writes, None));
    }
    for item in reader.scan(&start, &end) {
        let (entry, value) = item.map_err(StateError::Read)?;
        if budget == 0 {
            return Ok((
                writes,
                Some(GcCursor {
                    next: entry,
                    version: None,
                }),
            ));
        }
        budget -= 1;
        let revision = key::split_index(&entry)?;
        let prefix = key::prefix(record::indexed_key(&entry, &value)?);
        let end = key::prefix_end(&prefix);
        let newest = reader
            .first(&key::visible_at(&prefix, compact_revision), &end)
            .map_err(StateError::Read)?;
        if let Some((newest, value)) = newest
            && key::split_version(&newest)?.1 == revision
        {
            let older = match &cursor.version {
                Some((goal, version)) if entry == start && *goal == compact_revision => {
                    version.to_vec()
                }
                _ => [&newest[..], &[0]]
                    .concat()
                    .max(key::visible_at(&prefix, compact_revision - 1)),
            };
            for item in reader.scan(&older, &end) {
                let (older, record) = item.map_err(StateError::Read)?;
                if budget == 0 {
                    let version = Some((compact_revision, older));
                    return Ok((
                        writes,
                        Some(GcCursor {
                            next: entry,
                            version,
                        }),
                    ));
                }
                budget -= 1;
                writes.extend(attachment::collect(reader, &older, &record)?);
                writes.push(Write::delete(older));
            }
            if (revision.main < compact_revision && record::is_tombstone(&newest, &value)?)
                || (planted::splits_transactions() && revision.sub > 0)
            {
                writes.push(Write::delete(newest));
            }
        }
        if revision.main < compact_revision {
            writes.push(Write::delete(entry));
        }
    }
    Ok((writes, None))
}
