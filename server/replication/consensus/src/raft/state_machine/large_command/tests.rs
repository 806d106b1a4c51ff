use std::{path::Path, pin::pin, sync::Arc};

use futures_util::future::poll_fn;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use holdfast_store::state::{StateOptions, StateStore};

use super::*;
use crate::raft::state_machine::{SharedState, tests::apply};

const KEYS: i64 = 8_000;
const TABLE_BYTES: u64 = 512 * 1024;

fn open(dir: &Path) -> GroupStateMachine {
    let options = StateOptions {
        table_bytes_max: TABLE_BYTES,
        ..StateOptions::default()
    };
    let store = StateStore::open(dir, options).unwrap().store;
    GroupStateMachine::open(1, Arc::new(store), Arc::default()).unwrap()
}

/// Returns a state machine with `KEYS` keys. Deleting them all writes about 11 MiB to the memory tables.
async fn filled(dir: &Path) -> GroupStateMachine {
    let mut machine = open(dir);
    let put = |n| {
        Op::Put(PutRequest {
            key: format!("k{n:<500}").into(),
            ..Default::default()
        })
    };
    apply(&mut machine, (0..KEYS).map(put)).await;
    machine.shared.store.flush().await.unwrap();
    machine
}

/// Deletes all keys. Calls `stop` whenever applying waits, and abandons the command if `stop` returns true.
async fn delete_all(machine: &mut GroupStateMachine, mut stop: impl FnMut(&SharedState) -> bool) {
    let request = DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: false,
    };
    let shared = machine.shared();
    let mut applying = pin!(apply(machine, [Op::DeleteRange(request)]));
    poll_fn(|context| {
        let poll = applying.as_mut().poll(context);
        if stop(&shared) { ().into() } else { poll }
    })
    .await;
}

fn count(shared: &SharedState) -> i64 {
    let request = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        count_only: true,
        ..Default::default()
    };
    let (published, view) = shared.read();
    mvcc::range(&view, published.revisions, &request)
        .unwrap()
        .count
}

fn stored_versions(shared: &SharedState) -> i64 {
    let (start, end) = mvcc::versions_span();
    shared.store.view().scan(start, end).count() as i64
}

#[tokio::test]
async fn a_large_deletion_stays_within_the_memory_tables() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = filled(dir.path()).await;
    let mut peak = 0;
    delete_all(&mut machine, |shared| {
        peak = peak.max(shared.store.table_bytes());
        false
    })
    .await;
    assert!((1..4 * TABLE_BYTES).contains(&peak), "{peak} bytes");
    assert_eq!(count(&machine.shared), 0);
}

#[tokio::test]
async fn an_interrupted_deletion_is_invisible_and_is_completed_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = filled(dir.path()).await;
    delete_all(&mut machine, |shared| stored_versions(shared) > KEYS + 1000).await;
    assert_eq!(count(&machine.shared), KEYS);
    machine.shared.store.close().await.unwrap();
    let database = Arc::downgrade(&machine.shared.store);
    drop(machine);
    holdfast_testing::until("the store is dropped", || database.strong_count() == 0).await;

    let mut machine = open(dir.path());
    assert!((KEYS + 1000..2 * KEYS).contains(&stored_versions(&machine.shared)));
    assert_eq!(count(&machine.shared), KEYS);
    delete_all(&mut machine, |_| false).await;
    assert_eq!(count(&machine.shared), 0);
    assert_eq!(stored_versions(&machine.shared), 2 * KEYS);
    assert_eq!(machine.machine.revisions().current, KEYS + 2);
}
