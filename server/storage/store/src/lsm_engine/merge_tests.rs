//! Tests of merges. The tables are tiny, so that a few megabytes fill several levels.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_host::Cause;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::test_support::{delete, memory_dir, noise, put};

pub(super) const KIB: u64 = 1024;

pub(super) fn open(dir: &Path, table_bytes: u64) -> LsmEngine {
    LsmEngine::open(dir, &Lsm::default().with_table_bytes(table_bytes)).unwrap()
}

/// Applies a batch and waits for its merges. Like a real node's batch, it spans the whole key range.
fn apply(engine: &LsmEngine, changes: impl Iterator<Item = Change>) {
    let batch = [put([0], "")]
        .into_iter()
        .chain(changes)
        .chain([put([0xff], "")]);
    engine.apply_batch(batch.collect()).unwrap();
    engine.compactor.wait_until_idle();
    engine.compactor.check().unwrap();
}

fn puts(keys: impl Iterator<Item = u32>, value_bytes: usize) -> impl Iterator<Item = Change> {
    keys.map(move |key| put(key.to_be_bytes(), noise(key.into(), value_bytes)))
}

fn deletes(keys: impl Iterator<Item = u32>) -> impl Iterator<Item = Change> {
    keys.map(|key| delete(key.to_be_bytes()))
}

fn count(engine: &LsmEngine) -> usize {
    engine.scan(&[0, 0], &[0xff]).map(Result::unwrap).count()
}

fn table_ids(engine: &LsmEngine) -> BTreeSet<u64> {
    engine
        .tree
        .levels()
        .tables()
        .map(|table| table.id())
        .collect()
}

pub(super) fn leave_free(engine: &LsmEngine, bytes: u64) {
    *engine.tree.space.capacity.lock() = Some(engine.disk_bytes().unwrap() + bytes);
}

#[test]
fn batches_are_delayed_but_do_not_wait_for_the_end_of_a_long_merge() {
    let dir = memory_dir();
    let engine = open(dir.path(), 256 * KIB);
    let (done, all_written) = std::sync::mpsc::channel();
    let batches = limits::LSM_RUNS_MAX + 2;
    std::thread::scope(|scope| {
        let _long_merge = engine.tree.removing.lock();
        scope.spawn(|| {
            let began = std::time::Instant::now();
            for change in puts(0..batches as u32, 10) {
                engine.apply_batch(vec![change]).unwrap();
            }
            done.send(began.elapsed()).unwrap();
        });
        let took = all_written.recv_timeout(std::time::Duration::from_secs(60));
        assert!(took.unwrap() >= 3 * limits::LSM_BATCH_DELAY_STEP);
        assert_eq!(engine.tree.unmerged_runs(), batches);
    });
    engine.compactor.wait_until_idle();
    assert!(engine.tree.unmerged_runs() < limits::LSM_RUNS_MAX);
    assert_eq!(count(&engine), batches);
}

#[test]
fn runs_stay_few_while_no_large_merge_fits() {
    let dir = memory_dir();
    let engine = open(dir.path(), 256 * KIB);
    apply(&engine, puts(0..1_000, 1_000));
    leave_free(&engine, 400 * KIB);
    for key in 1_000..1_301 {
        apply(&engine, puts(key..key + 1, 10));
        assert!(engine.tree.unmerged_runs() < limits::LSM_RUNS_MAX);
    }
    drop(engine);
    assert_eq!(count(&open(dir.path(), 256 * KIB)), 1_301);
}

#[test]
fn without_any_merge_batches_are_refused_before_the_list_overflows() {
    let dir = memory_dir();
    let engine = open(dir.path(), 64 * KIB);
    apply(&engine, puts(0..100, 1_000));
    leave_free(&engine, 0);
    for key in (100..).take(limits::LSM_RUNS_CEILING) {
        apply(&engine, puts(key..key + 1, 10));
    }
    let refused = engine.apply_batch(vec![put("a", "")]).unwrap_err();
    assert_eq!(Cause::from(&refused), Cause::NoSpace, "{refused}");
    engine.compactor.wait_until_idle();
    let files = list::numbered(&dir.path().join("tables"), "").unwrap();
    assert_eq!(
        BTreeSet::from_iter(files),
        table_ids(&engine),
        "failed merges and batches leave no files"
    );

    leave_free(&engine, 10_000 * KIB);
    apply(&engine, std::iter::empty());
    assert!(engine.tree.unmerged_runs() < limits::LSM_RUNS_MAX);
    drop(engine);
    assert_eq!(
        count(&open(dir.path(), 64 * KIB)),
        100 + limits::LSM_RUNS_CEILING
    );
}

#[test]
fn space_comes_back_in_steps_on_a_disk_that_cannot_hold_a_copy() {
    let dir = memory_dir();
    let engine = open(dir.path(), 64 * KIB);
    apply(&engine, puts(0..4_000, 1_000));
    let before = engine.disk_bytes().unwrap();
    leave_free(&engine, before / 12);
    apply(&engine, deletes((0..4_000).step_by(2)));
    let after = engine.disk_bytes().unwrap();
    assert!(
        after < before * 6 / 10,
        "{before} bytes before, {after} after"
    );
    assert_eq!(count(&engine), 2_000);
}

#[test]
fn tombstones_that_are_a_small_share_go_without_a_rewrite_of_the_tree() {
    let dir = memory_dir();
    let engine = open(dir.path(), 64 * KIB);
    apply(&engine, puts(0..200_000, 10));
    let before = table_ids(&engine);
    apply(&engine, deletes(90_000..95_000));
    assert_eq!(engine.tree.levels().tombstones(), 0);
    let rewritten = before.difference(&table_ids(&engine)).count();
    assert!(
        rewritten * 8 < before.len(),
        "{rewritten} of {}",
        before.len()
    );
    assert_eq!(count(&engine), 195_000);
}

#[test]
fn a_snapshot_is_not_rewritten_by_the_batches_after_it() {
    let dir = memory_dir();
    let engine = open(dir.path(), 64 * KIB);
    apply(&engine, puts((0..100).chain(9_000..9_100), 1_000));
    apply(&engine, puts(0..1, 10));
    let before = table_ids(&engine);
    let no_merge = engine.tree.removing.lock();
    engine.load(puts(1_000..5_000, 1_000).collect()).unwrap();
    let snapshot = &table_ids(&engine) - &before;
    drop(no_merge);
    for round in 0..20 {
        apply(&engine, puts((1_000 + round..5_000).step_by(100), 10));
    }
    assert!(snapshot.len() > 50 && snapshot.is_subset(&table_ids(&engine)));
    assert_eq!(count(&engine), 4_200);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn merges_keep_the_contents_although_restarts_and_a_full_disk_interrupt_them() {
        let mut rng = StdRng::seed_from_u64(1);
        let dir = memory_dir();
        let mut engine = open(dir.path(), 2 * KIB);
        let mut model = BTreeMap::new();
        let mut most_levels = 0;
        for round in 0..200u8 {
            let width = [50, 500, 5_000][rng.random_range(0..3)];
            let start = rng.random_range(0..=5_000u32 - width);
            let deleted_share = [0.0, 0.0, 0.1, 0.9][rng.random_range(0..4)];
            let batch: BTreeMap<_, _> = (0..rng.random_range(1..80))
                .map(|_| {
                    let key = rng.random_range(start..start + width).to_be_bytes();
                    if rng.random_bool(deleted_share) {
                        delete(key)
                    } else {
                        put(key, noise(rng.random(), 100))
                    }
                })
                .collect();
            model.extend(batch.clone());
            engine.apply_batch(batch.into_iter().collect()).unwrap();
            match rng.random_range(0..10) {
                0 | 1 => {
                    drop(engine);
                    engine = open(dir.path(), 2 * KIB);
                }
                2 => leave_free(&engine, rng.random_range(0..60 * KIB)),
                _ => {}
            }
            let live = model
                .iter()
                .filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
            assert!(
                engine.scan(&[], &[0xff]).map(Result::unwrap).eq(live),
                "round {round}"
            );
            for (key, value) in model.iter().skip(round.into()).step_by(7) {
                assert_eq!(&engine.get(key).unwrap(), value, "round {round}");
            }
            let levels = engine.tree.levels();
            most_levels = most_levels.max(levels.runs().count() - levels.unmerged.len());
        }
        assert!(most_levels >= 3, "only {most_levels} levels were used");
    }
}
