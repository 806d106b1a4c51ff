//! What the state machine needs from a store: ordered bytes to read.

pub(crate) mod gaps;
pub(crate) mod key_counts;

use bytes::Bytes;

use self::{gaps::Gaps, key_counts::KeyCounts};
use crate::Newest;

/// Ordered byte keys; the newest state is readable at once.
///
/// A scan need not show one point in time: every read of this crate names the revision it wants
/// and ignores what is newer.
pub trait Reader {
    /// A failure of the store, never of a request.
    type Error: std::error::Error + Send + Sync + 'static;

    /// The value under `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Self::Error>;

    /// Records of `[start, end)`, ascending.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Self::Error>> + '_;

    /// First record of `[start, end)`.
    ///
    /// The caller promises that within the range newer records sort before older ones, so a
    /// store of layers may stop at the first layer that has one.
    fn first(&self, start: &[u8], end: &[u8]) -> Result<Option<(Bytes, Bytes)>, Self::Error> {
        self.scan(start, end).next().transpose()
    }

    /// Key and record of the version of one key that is visible at the revision `at`. It may be a deletion.
    ///
    /// A reader may answer from a cache.
    fn version_at(&self, prefix: &[u8], at: i64) -> Result<Option<(Bytes, Bytes)>, Self::Error> {
        let (start, end) = crate::key::versions_at(prefix, at);
        self.first(&start, &end)
    }

    /// The newest of the versions whose keys begin with `prefix`, if the reader knows it without
    /// looking for it: a write needs what it counts, and mostly not its value.
    ///
    /// It is exactly what the store holds, except that the record of a deletion may have been
    /// scrubbed since. See [`crate::version_written`], and [`Newest::NEVER_WRITTEN`] for a key of which
    /// the store holds no version.
    fn remembered(&self, prefix: &[u8]) -> Option<Newest> {
        let _ = prefix;
        None
    }

    /// The cache that lets range reads skip deleted keys, if this reader uses one.
    fn gaps(&self) -> Option<&Gaps> {
        None
    }

    /// The cache that lets range reads count keys without walking them, if this reader uses one.
    fn key_counts(&self) -> Option<&KeyCounts> {
        None
    }

    /// Told before an answer takes up `bytes` more of what was read. A reader that bounds the memory
    /// of answers may fail here, which ends the read.
    fn keep(&self, bytes: usize) -> Result<(), Self::Error> {
        let _ = bytes;
        Ok(())
    }

    /// Told when an answer under way gives up `bytes` of what it has kept.
    fn let_go(&self, bytes: usize) {
        let _ = bytes;
    }
}
