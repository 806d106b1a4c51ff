//! The constants of the segment layout, and the contents of records.

use bytes::Bytes;

use crate::{
    dropped_groups::DroppedGroups,
    entry::{Entry, LogPos},
};

pub(crate) const SEGMENT_HEADER_BYTES: usize = 64;
pub(crate) const BATCH_HEADER_BYTES: usize = 36;
pub(crate) const RECORD_HEADER_BYTES: usize = 17;
/// The size of the term, index and kind that precede an entry's payload.
pub(super) const ENTRY_HEAD_BYTES: usize = 17;
/// Bytes that an entry takes on disk in addition to its payload.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = RECORD_HEADER_BYTES + ENTRY_HEAD_BYTES;
/// The number of zero bytes that mark the end of the log after the last batch. The next batch overwrites them.
pub(crate) const TERMINATOR_BYTES: usize = BATCH_HEADER_BYTES;
/// The maximum length of a record. It keeps offsets and lengths within 32 bits.
pub(crate) const RECORD_BYTES_MAX: usize = 256 << 20;

pub(super) const SEGMENT_MAGIC: &[u8; 8] = b"HOLDFLOG";
pub(super) const SEGMENT_VERSION: u32 = 3;
/// The oldest segment format version that this program reads.
pub(super) const SEGMENT_VERSION_MIN: u32 = 1;
pub(super) const BATCH_MAGIC: [u8; 4] = [0xb7, 0x48, 0x46, 0xba];

pub(super) const KIND_ENTRY: u8 = 1;
pub(super) const KIND_VOTE: u8 = 2;
pub(super) const KIND_COMMITTED: u8 = 3;
pub(super) const KIND_TRUNCATE: u8 = 4;
pub(super) const KIND_PURGE: u8 = 5;
pub(super) const KIND_CHECKPOINT: u8 = 6;
pub(super) const KIND_SEGMENTS: u8 = 7;
pub(super) const KIND_MOVED: u8 = 8;
pub(super) const KIND_DROP: u8 = 9;
pub(super) const KIND_DROPPED: u8 = 10;

/// The identity of a segment: log id and segment number. It seeds all checksums in the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub log_id: u64,
    pub segment: u64,
}

impl Place {
    pub(super) fn seed(self, offset: u64) -> u32 {
        let mut place = [0; 24];
        place[..8].copy_from_slice(&self.log_id.to_le_bytes());
        place[8..16].copy_from_slice(&self.segment.to_le_bytes());
        place[16..].copy_from_slice(&offset.to_le_bytes());
        crc32c::crc32c(&place)
    }
}

/// The state of a group, as recorded at the start of each segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub purged: Option<LogPos>,
    /// The position of the last entry that is neither purged nor truncated.
    pub last: Option<LogPos>,
    /// For each run of consecutive entries in one segment: the segment and the first index. Empty if `last` is `None`.
    pub runs: Vec<(u64, u64)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
}

/// The end of a full segment: its number, its end offset and the number of its last batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentEnd {
    pub sequence: u64,
    pub end: u32,
    pub last_batch: u64,
}

/// A decoded record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Entry(Entry),
    /// A copy of an existing entry, written by relocation. It changes only the entry's location.
    Moved(Entry),
    Vote(Bytes),
    Committed(Bytes),
    Truncate(Option<u64>),
    Purge(LogPos),
    Checkpoint(Checkpoint),
    Segments(Vec<SegmentEnd>),
    /// The group was deleted, and all its earlier records are obsolete.
    Drop,
    /// The ids of all groups that were dropped before this segment.
    Dropped(DroppedGroups),
}
