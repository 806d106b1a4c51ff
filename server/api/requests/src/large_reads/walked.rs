//! Reads the store for one large read, and enforces that read's memory limit and cancellation.

use bytes::Bytes;
use holdfast_mvcc::{self as mvcc, Reader};
use holdfast_store::state::View;

use super::{Reading, WalkError};

/// A view of the store whose reads fail when the request is cancelled or no memory is available.
pub struct Walked<'a> {
    pub(super) view: &'a View,
    /// The large read to which the scan's memory is charged, and which can cancel the scan.
    pub reading: &'a Reading,
}

impl Reader for Walked<'_> {
    type Error = WalkError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, WalkError> {
        self.reading.walk()?;
        Ok(self.view.get(key)?)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), WalkError>> + '_ {
        self.view.scan(start, end).map(|record| {
            self.reading.walk()?;
            Ok(record?)
        })
    }

    fn scan_heads(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), WalkError>> + '_ {
        self.view.scan_heads(start, end).map(|record| {
            self.reading.walk()?;
            Ok(record?)
        })
    }

    fn whole(&self, key: &[u8], head: &[u8]) -> Result<Option<Bytes>, WalkError> {
        self.reading.walk()?;
        self.reading.load(mvcc::whole_bytes(key, head))?;
        Ok(self.view.whole(key, head)?)
    }

    fn first(&self, start: &[u8], end: &[u8]) -> Result<Option<(Bytes, Bytes)>, WalkError> {
        self.reading.walk()?;
        Ok(self.view.first(start, end)?)
    }

    fn version_at(&self, prefix: &[u8], at: i64) -> Result<Option<(Bytes, Bytes)>, WalkError> {
        self.reading.walk()?;
        // A large read bypasses the value cache, because it would evict the keys that single-key reads use.
        if self.reading.is_small() {
            Ok(self.view.cached_version_at(prefix, at)?)
        } else {
            Ok(self.view.version_at(prefix, at)?)
        }
    }

    fn key_counts(&self) -> Option<&mvcc::KeyCounts> {
        Some(self.view.known_counts())
    }

    fn gaps(&self) -> Option<&mvcc::Gaps> {
        self.view.gaps()
    }

    fn keep(&self, bytes: usize) -> Result<(), WalkError> {
        self.reading.keep(bytes)
    }

    fn release(&self, bytes: usize) {
        self.reading.release(bytes);
    }
}
