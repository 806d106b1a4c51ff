//! A range that is read in chunks, all at one revision.
//!
//! The chunks together are the answer of [`super::range`]. Between two chunks only the next key is remembered, so the
//! caller may take a new view of the state for each. It must keep the revision from being garbage collected.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{
        RangeRequest,
        range_request::{SortOrder, SortTarget},
    },
    mvccpb::KeyValue,
};

use super::{Filter, bytes, resolve};
use crate::{
    ReadError, Reader, Revisions, StateError,
    error::Fail,
    key::{self, Span},
    live,
};

/// The position in a range.
///
/// - `request.key` is the first key that was not looked at, unless `done`.
/// - `count` and `more` are final once `done`.
#[derive(Clone, Debug)]
pub struct Listing {
    request: RangeRequest,
    revision: i64,
    /// Keys that the limit still allows.
    allowed: u64,
    /// Whether the keys beyond the limit are walked.
    counts: bool,
    count: i64,
    more: bool,
    done: bool,
}

impl Listing {
    /// Whether a request asks for several keys in the order in which they are stored.
    pub fn is_possible(request: &RangeRequest) -> bool {
        request.sort_target() == SortTarget::Key
            && request.sort_order() != SortOrder::Descend
            && !request.count_only
            && !request.range_end.is_empty()
    }

    /// Starts a request for which [`Self::is_possible`] holds.
    pub fn new<E>(revisions: Revisions, request: &RangeRequest) -> Result<Self, ReadError<E>> {
        debug_assert!(Self::is_possible(request), "{request:?}");
        let limit = u64::try_from(request.limit).ok().filter(|limit| *limit > 0);
        Ok(Self {
            request: request.clone(),
            revision: resolve::<E>(request.revision, revisions.current, revisions)?,
            allowed: limit.unwrap_or(u64::MAX),
            counts: true,
            count: 0,
            more: false,
            done: false,
        })
    }

    /// Makes the listing end at its limit. `count` and `more` then mean nothing.
    #[must_use]
    pub fn without_count(self) -> Self {
        Self {
            counts: false,
            ..self
        }
    }

    /// The revision that is read.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether the last chunk was read.
    pub fn is_done(&self) -> bool {
        self.done
    }

    /// Keys in the range, before filters and limit.
    pub fn count(&self) -> i64 {
        self.count
    }

    /// Whether the limit left keys out.
    pub fn more(&self) -> bool {
        self.more
    }

    /// Reads keys until they take `bytes_min` or more. Only the last chunk can be smaller.
    pub fn next_chunk<R: Reader>(
        &mut self,
        reader: &R,
        bytes_min: usize,
    ) -> Result<Vec<KeyValue>, ReadError<R::Error>> {
        let mut kvs = Vec::new();
        let mut taken = 0;
        self.walk(reader, |kv| {
            reader.keep(bytes(&kv))?;
            taken += bytes(&kv);
            kvs.push(kv);
            Ok(taken >= bytes_min)
        })?;
        Ok(kvs)
    }

    /// Shows every remaining key to `each`, and keeps none.
    pub fn for_each<R: Reader>(
        &mut self,
        reader: &R,
        mut each: impl FnMut(&KeyValue),
    ) -> Result<(), ReadError<R::Error>> {
        self.walk(reader, |kv| {
            each(&kv);
            Ok(false)
        })
    }

    /// Gives keys to `take` until it says that it is full.
    fn walk<R: Reader>(
        &mut self,
        reader: &R,
        mut take: impl FnMut(KeyValue) -> Result<bool, R::Error>,
    ) -> Result<(), ReadError<R::Error>> {
        let span = Span::new(&self.request.key, &self.request.range_end);
        let was_done = std::mem::replace(&mut self.done, true);
        let Some(span) = span.filter(|_| !was_done) else {
            return Ok(());
        };
        let filter = Filter::new(&self.request);
        let (counts, counted_before) = (reader.key_counts(), self.count);
        let mut is_full = false;
        live::walk(reader, &span, self.revision, None, |live| {
            if self.more {
                self.count += 1;
                return Ok(ControlFlow::Continue(()));
            }
            let (prefix, version) = live.read()?;
            if self.allowed == 0 && !self.counts {
                return Ok(ControlFlow::Break(()));
            }
            if is_full && self.allowed > 0 {
                // A slice would keep the whole block of the store in memory.
                self.request.key = Bytes::copy_from_slice(&key::user_key(&prefix));
                self.done = false;
                return Ok(ControlFlow::Break(()));
            }
            self.count += 1;
            if !filter.admits(&version) {
                return Ok(ControlFlow::Continue(()));
            }
            if self.allowed == 0 {
                self.more = true;
                return Ok(if counts.is_some() {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                });
            }
            self.allowed -= 1;
            let mut kv = version.into_key_value(key::user_key(&prefix));
            if self.request.keys_only {
                kv.key = Bytes::copy_from_slice(&kv.key);
                kv.value = Bytes::new();
            }
            is_full = take(kv).map_err(StateError::Read)?;
            Ok(ControlFlow::Continue(()))
        })
        .map_err(Fail::State)?;
        if let Some(counts) = counts.filter(|_| self.more) {
            let rest = super::count::count(counts, reader, &span, self.revision);
            self.count = counted_before + rest.map_err(Fail::State)?;
        }
        Ok(())
    }
}
