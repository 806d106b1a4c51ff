//! Samples the keys of a range, weighted by the space that they take. It reads the indexes on disk, and few records.
//!
//! The blocks on disk and the records in memory are treated as one sequence. A key is taken from it at equal intervals
//! of bytes. So each prefix gets samples in proportion to its size.

use holdfast_mvcc::Sample;

use super::{StateError, View};
use crate::limits;

impl View {
    /// Estimates the bytes that the records of `[start, end)` take on disk, without those in memory. Returns `None` if
    /// the engine cannot tell. Blocks on I/O.
    pub fn stored_bytes(&self, start: &[u8], end: &[u8]) -> Result<Option<u64>, StateError> {
        let base = &self.0.base;
        let lists_blocks = base.visit_blocks(start, start, |_, _| {})?;
        Ok(lists_blocks
            .then(|| base.range_bytes(start, end))
            .transpose()?)
    }

    /// Returns the bytes of the records that are only in memory.
    pub fn unflushed_bytes(&self) -> u64 {
        self.tables().map(|table| table.record_bytes()).sum()
    }

    /// Samples the keys of `[start, end)` by size, in any order. Returns `None` if the engine cannot list its blocks.
    /// Blocks on I/O.
    pub fn sample(&self, start: &[u8], end: &[u8]) -> Result<Option<Vec<Sample>>, StateError> {
        let base = &self.0.base;
        let step = (base.range_bytes(start, end)? + self.unflushed_bytes()) / limits::SIZE_SAMPLES;
        let (mut samples, mut passed) = (Vec::new(), 0);
        let mut pass = |key: &[u8], bytes: u64| {
            passed += bytes;
            if passed > step {
                let kept = key.len().min(start.len() + limits::SAMPLE_KEY_BYTES_MAX);
                samples.push(Sample {
                    key: key[..kept].to_vec(),
                    bytes: std::mem::take(&mut passed),
                });
            }
        };
        if !base.visit_blocks(start, end, &mut pass)? {
            return Ok(None);
        }
        for table in self.tables() {
            for (key, value) in table.range(start.to_vec().into(), end.to_vec().into()) {
                pass(&key, (key.len() + value.map_or(0, |it| it.len())) as u64);
            }
        }
        self.0.health.check_open()?;
        Ok(Some(samples))
    }
}

#[cfg(test)]
mod tests {
    use rand::{
        SeedableRng,
        distr::{Alphanumeric, SampleString},
        rngs::StdRng,
    };

    use crate::{
        lsm_engine::Lsm,
        state::{
            StateStore,
            tests::{options, put},
        },
    };

    #[tokio::test]
    async fn each_prefix_gets_its_share_from_disk_and_memory() {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(1));
        let opened = StateStore::open(dir.path(), options(Lsm::default()));
        let store = opened.unwrap().store;
        let mut write = |prefix: &str, batch: u64, records: u64| {
            let keys = (0..records).map(|it| format!("{prefix}{it}.{batch}"));
            let writes = keys.map(|key| put(&key, &Alphanumeric.sample_string(&mut rng, 1000)));
            store.write(writes.collect()).unwrap();
        };
        for batch in 1..=2 {
            for (prefix, records) in [
                ("a", 100),
                ("b/large/", 2000),
                ("b/small/", 500),
                ("c", 100),
            ] {
                write(prefix, batch, records);
            }
            store.mark_applied(batch, "mark".into()).unwrap();
            store.flush().await.unwrap();
        }
        write("b/in memory/", 3, 1000);

        let samples = store.view().sample(b"b", b"c").unwrap().unwrap();
        assert!(samples.iter().all(|it| it.key.starts_with(b"b/")));
        for (prefix, written) in [
            ("b/large/", 4_000_000),
            ("b/small/", 1_000_000),
            ("b/in", 1_000_000),
        ] {
            let own = samples
                .iter()
                .filter(|it| it.key.starts_with(prefix.as_bytes()));
            let bytes: u64 = own.map(|it| it.bytes).sum();
            assert!(bytes.abs_diff(written) < written / 20, "{prefix}: {bytes}");
        }
    }
}
