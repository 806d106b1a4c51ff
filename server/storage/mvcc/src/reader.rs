//! The interface through which the state machine reads its store.

pub(crate) mod gaps;
pub(crate) mod key_counts;

use bytes::Bytes;

use self::{gaps::Gaps, key_counts::KeyCounts};
use crate::Newest;

/// The approximate number of records that a scan reads in the time of one seek.
pub(crate) const SEEK_RECORDS: i64 = 8;

/// Read access to a store of ordered byte keys. Writes must be readable at once.
///
/// A scan need not be a consistent snapshot, because every read in this crate names its revision and ignores newer
/// records.
pub trait Reader {
    /// The error of a failed read of the store. It never means that a request is invalid.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Returns the value of the record with this key, if it exists.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Self::Error>;

    /// Returns the records in `[start, end)`, in ascending key order.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Self::Error>> + '_;

    /// Like [`Self::scan`], but may return only the metadata ([head](crate::head)) of a large version.
    fn scan_heads(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Self::Error>> + '_ {
        self.scan(start, end)
    }

    /// Returns the whole record for the metadata (`head`) that a scan returned, or `None` if it was garbage-collected.
    fn whole(&self, key: &[u8], head: &[u8]) -> Result<Option<Bytes>, Self::Error> {
        let _ = head;
        self.get(key)
    }

    /// Returns the first record in `[start, end)`. For a large version, it may return only the metadata (head).
    ///
    /// The caller guarantees that newer records sort before older ones within the range. So a layered store may stop at
    /// the first layer that has a record.
    fn first(&self, start: &[u8], end: &[u8]) -> Result<Option<(Bytes, Bytes)>, Self::Error> {
        self.scan_heads(start, end).next().transpose()
    }

    /// Returns the record of the key's version that is visible at the revision `at`. It may be a tombstone, or only the
    /// metadata (head) of a large version.
    ///
    /// A reader may answer from a cache.
    fn version_at(&self, prefix: &[u8], at: i64) -> Result<Option<(Bytes, Bytes)>, Self::Error> {
        let (start, end) = crate::key::versions_at(prefix, at);
        self.first(&start, &end)
    }

    /// Returns the cached revision and counters of the newest version of the key with this `prefix`, or `None` after a
    /// cache miss. Most writes need only these, not the value.
    ///
    /// The result must match the store exactly, except that a tombstone may have been garbage-collected. See
    /// [`crate::version_written`], and [`Newest::NEVER_WRITTEN`] for a key without any version.
    fn remembered(&self, prefix: &[u8]) -> Option<Newest> {
        let _ = prefix;
        None
    }

    /// Returns the cache that lets range reads skip deleted keys, if this reader has one.
    fn gaps(&self) -> Option<&Gaps> {
        None
    }

    /// Returns the cache that lets range reads count keys without scanning them, if this reader has one.
    fn key_counts(&self) -> Option<&KeyCounts> {
        None
    }

    /// Reserves `bytes` of memory before a response grows. A reader that limits the memory of responses may fail here,
    /// which ends the read.
    fn keep(&self, bytes: usize) -> Result<(), Self::Error> {
        let _ = bytes;
        Ok(())
    }

    /// Releases `bytes` of the memory that an unfinished response has reserved with [`Self::keep`].
    fn release(&self, bytes: usize) {
        let _ = bytes;
    }
}
