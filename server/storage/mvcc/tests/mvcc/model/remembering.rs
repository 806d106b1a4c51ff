//! A test reader with a cache of the newest version of each key, like the server's version cache.

use std::{collections::BTreeMap, convert::Infallible};

use bytes::Bytes;
use holdfast_mvcc::{Gaps, KeyCounts, Newest, Reader, Write, memory::MemoryState, version_written};

/// A cache of the newest version of each key, by the key's record prefix.
#[derive(Default)]
pub struct Remembered(BTreeMap<Bytes, Newest>);

impl Remembered {
    pub fn remember(&mut self, writes: &[Write]) {
        let versions = writes.iter().filter_map(version_written);
        self.0
            .extend(versions.map(|(prefix, newest)| (Bytes::copy_from_slice(prefix), newest)));
    }

    /// Evicts every third key from the cache. `first` selects which third.
    pub fn forget(&mut self, first: usize) {
        let mut number = 0;
        self.0.retain(|_, _| {
            number += 1;
            number % 3 != first
        });
    }

    pub fn over<'a>(&'a self, state: &'a MemoryState) -> Remembering<'a> {
        Remembering {
            remembered: self,
            state,
            caches: None,
        }
    }
}

pub struct Remembering<'a> {
    remembered: &'a Remembered,
    state: &'a MemoryState,
    caches: Option<(&'a Gaps, &'a KeyCounts)>,
}

impl<'a> Remembering<'a> {
    pub fn with_caches(self, gaps: &'a Gaps, counts: &'a KeyCounts) -> Self {
        Remembering {
            caches: Some((gaps, counts)),
            ..self
        }
    }
}

impl Reader for Remembering<'_> {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        self.state.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Infallible>> + '_ {
        self.state.scan(start, end)
    }

    fn gaps(&self) -> Option<&Gaps> {
        self.caches.map(|(gaps, _)| gaps)
    }

    fn key_counts(&self) -> Option<&KeyCounts> {
        self.caches.map(|(_, counts)| counts)
    }

    fn remembered(&self, prefix: &[u8]) -> Option<Newest> {
        self.remembered.0.get(prefix).copied()
    }
}
