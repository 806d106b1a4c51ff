//! The keys of a benchmark. Each consists of a prefix that was unused before, and a number.
//!
//! The cleanup deletes them but never compacts, because a compaction also removes the old versions of other keys.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_client::{Bytes, Client, Error};

use crate::{args::Global, exit::Failure};

/// One request deletes about this many keys, so that other clients of the keyspace do not stall.
const DELETE_BATCH_KEYS: u64 = 10_000;

pub(super) struct Keys {
    pub(super) prefix: String,
    /// How many writes were sent.
    writes: AtomicU64,
    /// The highest key number for which a write was sent.
    highest: AtomicU64,
}

impl Keys {
    /// Uses `prefix`, or a random prefix if there is none.
    pub(super) fn new(prefix: Option<String>) -> Self {
        let random = || format!("holdfast-bench/{:08x}/", rand::random::<u32>());
        Self {
            prefix: prefix.unwrap_or_else(random),
            writes: AtomicU64::new(0),
            highest: AtomicU64::new(0),
        }
    }

    pub(super) fn key(&self, number: u64) -> Bytes {
        format!("{}{number:010}", self.prefix).into()
    }

    pub(super) fn note_write(&self, number: u64) {
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.highest.fetch_max(number, Ordering::Relaxed);
    }

    /// Fails if the endpoints belong to different clusters, or if the prefix has keys and `overwrite` is false.
    pub(super) async fn check(&self, global: &Global, overwrite: bool) -> Result<(), Failure> {
        let client = client(global)?;
        client.check_endpoints().await?;
        let existing = client.get(self.prefix.clone()).prefix().count_only();
        if !overwrite && existing.await?.count > 0 {
            return Err(Failure::usage(format!(
                "the prefix {:?} already holds keys; choose another one, or pass --keep --overwrite",
                self.prefix
            )));
        }
        Ok(())
    }

    /// Deletes the keys. No write may be in flight.
    pub(super) async fn delete(&self, global: &Global) -> Result<(), Error> {
        let client = client(global)?;
        for batch in self.batch_bounds().windows(2) {
            client
                .delete(batch[0].clone())
                .range_end(batch[1].clone())
                .await?;
        }
        Ok(())
    }

    /// Splits the written keys into ranges of about equal size.
    fn batch_bounds(&self) -> Vec<Bytes> {
        let span = self.highest.load(Ordering::Relaxed) + 1;
        let written = self.writes.load(Ordering::Relaxed).min(span);
        let batches = written.div_ceil(DELETE_BATCH_KEYS);
        let mut bounds: Vec<Bytes> = (0..batches).map(|n| self.key(span / batches * n)).collect();
        // Sort the bounds as bytes, because keys with more than ten digits are not in numeric order.
        bounds.sort();
        // The colon follows the digits in ASCII, so this bound is above every numbered key.
        bounds.push(format!("{}:", self.prefix).into());
        bounds
    }

    /// Returns the warning to print if the benchmark's keys remain in the cluster.
    pub(super) fn leftovers(&self) -> String {
        format!(
            "keys remain under {:?}; `del --prefix` removes them",
            self.prefix
        )
    }
}

/// Creates a short-lived client. No client exists during a run, so its background requests are not measured.
fn client(global: &Global) -> Result<Client, Error> {
    // This client only reads and deletes, and both are safe to retry.
    let builder = global
        .client()
        .retry_ids(false)
        .retry_unprotected_writes(true);
    builder.discover(false).connect_lazy()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_batches_cover_every_written_key() {
        for (count, step) in [(0, 1), (1, 1), (25_000, 1), (25_000, 1 << 40)] {
            let keys = Keys::new(None);
            let numbers = (0..count).map(|n: u64| n * step);
            numbers.clone().for_each(|number| keys.note_write(number));
            let bounds = keys.batch_bounds();
            assert_eq!(bounds.len() as u64, count.div_ceil(DELETE_BATCH_KEYS) + 1);
            assert!(bounds.is_sorted());
            for key in numbers.map(|number| keys.key(number)) {
                assert!(bounds[0] <= key && Some(&key) < bounds.last(), "{key:?}");
            }
        }
    }
}
