//! Tests that cached reads return the same results as reads from the store.

use holdfast_mvcc::{Reader, versions_at};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    memory_engine::MemoryDisk,
    state::{StateOptions, StateStore},
};

fn prefix(key: u8) -> [u8; 4] {
    [0x20, key + 1, 0, 1]
}

fn put(key: u8, revision: i64, bytes: usize) -> Write {
    let (key, _) = versions_at(&prefix(key), revision);
    Write {
        key: key.into(),
        value: Some(vec![0; bytes].into()),
    }
}

fn open(dir: &tempfile::TempDir, value_cache_bytes: u64) -> StateStore {
    let options = StateOptions {
        engine: Arc::new(MemoryDisk::default()),
        value_cache_bytes,
        ..StateOptions::default()
    };
    StateStore::open(dir.path(), options).unwrap().store
}

#[tokio::test]
async fn old_views_evictions_and_large_values_never_leave_a_stale_entry() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, [2 << 10, 1 << 20][seed as usize % 2]);
        let mut views = vec![(0, store.view())];
        for revision in 1..200 {
            let is_large = rng.random_ratio(1, 10);
            let bytes = if is_large {
                limits::CACHED_VALUE_BYTES_MAX
            } else {
                8
            };
            store
                .write(vec![put(rng.random_range(0..12), revision, bytes)])
                .unwrap();
            store.mark_applied(revision as u64, Bytes::new()).unwrap();
            if rng.random_ratio(1, 4) {
                store.flush().await.unwrap();
            }
            views.push((revision, store.view()));
            for _ in 0..6 {
                let (published, view) = &views[views.len().saturating_sub(rng.random_range(1..8))];
                let at = (published - rng.random_range(0..2)).max(0);
                let prefix = prefix(rng.random_range(0..13));
                assert_eq!(
                    view.cached_version_at(&prefix, at).unwrap(),
                    store.view().version_at(&prefix, at).unwrap(),
                    "seed {seed}, revision {revision}, read at {at}"
                );
            }
        }
    }
}

#[test]
fn a_read_fills_the_cache_and_a_write_keeps_it_current() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir, 1 << 20);
    let cached = || store.view().0.base.latest.get(&prefix(1));
    store.write(vec![put(1, 2, 8)]).unwrap();
    assert_eq!(cached(), None);
    store.view().cached_version_at(&prefix(1), 2).unwrap();
    assert_eq!(revision(&cached().unwrap()), 2);
    store.write(vec![put(1, 3, 8)]).unwrap();
    assert_eq!(revision(&cached().unwrap()), 3);
}

#[test]
fn a_version_that_was_replaced_during_the_read_is_not_inserted() {
    let latest = LatestValues::new(Arc::new(ValueCache::new(1 << 20)));
    let Write { key, value } = put(1, 2, 8);
    latest.update(&[put(1, 3, 8)]);
    latest.offer(&prefix(1), &value.map(|value| (key, value)), 2);
    assert_eq!(latest.get(&prefix(1)), None);
}

#[test]
fn generations_share_no_entries() {
    let cache = Arc::new(ValueCache::new(1 << 20));
    let [old, new] = [(); 2].map(|()| LatestValues::new(cache.clone()));
    old.offer(&prefix(1), &None, 1);
    assert_eq!(
        (old.get(&prefix(1)), new.get(&prefix(1))),
        (Some(None), None)
    );
}
