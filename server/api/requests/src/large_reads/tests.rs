use std::{pin::Pin, time::Duration};

use bytes::Bytes;
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::{PutRequest, RangeRequest},
};
use holdfast_store::{
    engine::OpenEngine,
    lsm_engine::Lsm,
    sled_engine::Sled,
    state::{Database, StateOptions},
};
use http::Response;
use http_body::Body as _;

use super::*;

const MIB: usize = 1024 * 1024;

/// Reserves about `bytes` of response memory, in steps of 0.1 MiB.
fn fill(reading: &Reading, bytes: usize) -> Result<(), WalkError> {
    for _ in 0..bytes / (MIB / 10) {
        reading.keep(MIB / 20)?;
    }
    Ok(())
}

fn used(reads: &LargeReads) -> usize {
    reads.memory.ledger.lock().bytes
}

fn waiting(reads: &LargeReads) -> usize {
    reads.memory.ledger.lock().waiting.len()
}

/// Awaits a future that should be ready soon. The timeout of one minute allows for a busy machine.
async fn now<T>(answer: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), answer)
        .await
        .expect("it comes long before a minute")
}

async fn until(condition: impl Fn() -> bool) {
    now(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_cancelled_read_ends_and_releases_its_permit() {
    let reads = Arc::new(LargeReads::bounded(1, 100 * MIB));
    let ended = Arc::new(AtomicBool::new(false));
    let endless = tokio::spawn({
        let (reads, ended) = (reads.clone(), ended.clone());
        async move {
            let work = move |reading: &Reading| {
                while reading.walk().is_ok() {}
                ended.store(true, Ordering::Relaxed);
            };
            reads.run(work).await.map(|_| ())
        }
    });
    until(|| reads.large.working.available_permits() == 0).await;
    let mut next = std::pin::pin!(reads.run(|_| "done"));
    let early = tokio::time::timeout(Duration::from_millis(50), &mut next).await;
    assert!(early.is_err(), "one at a time");
    assert!(!ended.load(Ordering::Relaxed));
    endless.abort();
    let (answer, _) = now(next).await.expect("there is a place");
    assert_eq!(answer, "done");
    assert!(ended.load(Ordering::Relaxed));
}

#[tokio::test]
async fn answers_share_their_memory_and_one_may_go_beyond_it() {
    let reads = Arc::new(LargeReads::bounded(8, 20 * MIB));
    let small = |_: &Reading| ();
    let large = |bytes: usize| move |reading: &Reading| fill(reading, bytes);
    let (filled, first) = now(reads.run(large(14 * MIB))).await.expect("a place");
    filled.expect("within the bound");
    assert!(
        (13 * MIB..20 * MIB).contains(&used(&reads)),
        "{}",
        used(&reads)
    );
    // The second read does not fit. It becomes the one read that may exceed the memory budget.
    let (filled, second) = now(reads.run(large(40 * MIB))).await.expect("a place");
    filled.expect("one may");
    assert!(second.bytes() > 39 * MIB);
    // A third large read must wait, but a small read does not.
    let third = tokio::spawn({
        let reads = reads.clone();
        async move { reads.run(large(10 * MIB)).await }
    });
    until(|| waiting(&reads) == 1).await;
    now(reads.run(small)).await.expect("a small answer");
    assert!(!third.is_finished());
    drop(second);
    drop(first);
    let (filled, third) = now(third).await.expect("no panic").expect("a place");
    filled.expect("memory is free again");
    assert!(used(&reads) >= 8 * MIB);
    drop(third);
    assert_eq!(used(&reads), 0, "all is given back");
    assert!(!reads.memory.ledger.lock().has_outside);
}

#[tokio::test]
async fn reads_that_wait_for_memory_hold_up_no_small_one() {
    let reads = Arc::new(LargeReads::bounded(2, 2 * MIB));
    let large = |reading: &Reading| fill(reading, 10 * MIB);
    let (filled, held) = now(reads.run(large)).await.expect("a place");
    filled.expect("it goes beyond the bound alone");
    let waits: Vec<_> = (0..100)
        .map(|_| {
            let reads = reads.clone();
            // Release each result at once, because another read waits for the memory.
            tokio::spawn(async move { reads.run(large).await.map(|(filled, _)| filled) })
        })
        .collect();
    until(|| waiting(&reads) == waits.len()).await;
    now(reads.run(|_| ())).await.expect("a small answer");
    drop(held);
    for waits in waits {
        let filled = now(waits).await.expect("no panic").expect("a place");
        filled.expect("each read gets memory in turn");
    }
}

#[tokio::test]
async fn only_a_read_that_proves_large_waits_for_a_permit() {
    let reads = LargeReads::bounded(1, 100 * MIB);
    let place = reads.large.enter().await.expect("a place");
    let read = |records: usize, bytes: usize| {
        reads.run_promptly(move |reading| {
            (0..records).try_for_each(|_| reading.walk())?;
            fill(reading, bytes)
        })
    };
    let (answer, _) = now(read(1_000, MIB / 2)).await.expect("a trial");
    answer.expect("it is small");
    let get = Arc::new(|reading: &Reading| reading.keep(2 * MIB));
    let get = reads.run_on_thread(reads.nothing(Owner::default()), Size::FewKeys, get);
    let (answer, _) = now(get).await.expect("it needs no permit");
    answer.expect("a few values may be large");
    let (long, large) = (read(limits::READ_TRIAL_RECORDS_MAX, 0), read(0, 2 * MIB));
    let queued = || limits::READS_FOR_A_PLACE_MAX - reads.large.waiting.available_permits();
    let release = async {
        until(|| queued() == 2).await;
        drop(place);
    };
    let (long, large, ()) = now(async { tokio::join!(long, large, release) }).await;
    assert!(long.expect("a place").0.is_ok() && large.expect("a place").0.is_ok());
}

#[tokio::test]
async fn a_large_value_is_loaded_on_a_thread_and_never_on_the_task() {
    let engines: [Arc<dyn OpenEngine>; 2] = [Arc::new(Lsm::default()), Arc::new(Sled::default())];
    for engine in engines {
        let dir = tempfile::tempdir().unwrap();
        let options = StateOptions {
            engine,
            ..Default::default()
        };
        let (database, _) = Database::open(dir.path(), options).unwrap();
        database.separate_values();
        let store = database.group(1).unwrap();
        let mut machine = mvcc::StateMachine::load(&store.view(), Default::default()).unwrap();
        let reads = LargeReads::bounded(1, 100 * MIB);
        let limit = limits::SMALL_READ_VALUE_BYTES_MAX;
        for (index, bytes) in (1..).zip([limit, 5000, MIB, limit - 100, 1]) {
            let value = Bytes::from(vec![b'v'; bytes]);
            let put = PutRequest {
                key: "key".into(),
                value: value.clone(),
                ..Default::default()
            };
            let command = Command {
                op: Some(Op::Put(put)),
                ..Default::default()
            };
            let applied = machine.apply(&store.view(), index, &command).unwrap();
            store.write(applied.writes).unwrap();
            store.mark_applied(index, Bytes::new()).unwrap();
            store.flush().await.unwrap();

            let (view, revisions) = (store.view(), machine.revisions());
            let get = move |reading: &Reading| {
                let request = RangeRequest {
                    key: "key".into(),
                    ..Default::default()
                };
                let answer = mvcc::range(&reading.of(&view), revisions, &request);
                answer.is_ok_and(|answer| answer.kvs[0].value == value)
            };
            // The second read uses what the first has cached.
            for _ in 0..2 {
                let here = LargeReads::run_here(reads.nothing(Owner::default()), &get);
                let (is_right, _) = now(here).await.unwrap();
                assert_eq!(is_right, (bytes < limit).then_some(true), "{bytes} bytes");
            }
            let (is_right, _) = now(reads.run_promptly(get)).await.unwrap();
            assert!(is_right, "{bytes} bytes");
        }
    }
}

#[tokio::test]
async fn a_read_that_waits_for_memory_ends_with_its_caller() {
    let reads = Arc::new(LargeReads::bounded(8, 2 * MIB));
    let work = |reading: &Reading| fill(reading, 10 * MIB);
    let (filled, held) = now(reads.run(work)).await.expect("a place");
    filled.expect("it goes beyond the bound alone");
    let waits = tokio::spawn({
        let reads = reads.clone();
        async move { reads.run(work).await.map(|_| ()) }
    });
    until(|| waiting(&reads) == 1).await;
    waits.abort();
    until(|| waiting(&reads) == 0).await;
    drop(held);
    assert_eq!(used(&reads), 0);
}

#[tokio::test]
async fn memory_that_an_answer_releases_is_free_before_it_is_sent() {
    let reads = LargeReads::bounded(1, 100 * MIB);
    let work = |reading: &Reading| {
        fill(reading, 50 * MIB)?;
        for _ in 0..480 {
            reading.release(MIB / 20);
        }
        Ok::<_, WalkError>(())
    };
    let (filled, held) = now(reads.run(work)).await.expect("a place");
    filled.expect("within the bound");
    assert!(used(&reads) < 5 * MIB, "{}", used(&reads));
    let mut answer = tonic::Response::new(());
    held.until_sent(&mut answer);
    assert!(used(&reads) > 0, "until it is sent");

    let message = Bytes::from(vec![7; 3 * limits::RESPONSE_SLICE_BYTES + 1]);
    let body = tonic::body::Body::new(http_body_util::Full::new(message.clone()));
    let (_, (), extensions) = answer.into_parts();
    let mut answer = Response::new(body);
    *answer.extensions_mut() = extensions;
    let answer = paced(answer);
    let mut body = answer.into_body();
    let mut slices = Vec::new();
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        assert!(used(&reads) > 0, "not all is sent");
        slices.push(frame.expect("no error").into_data().expect("data"));
    }
    assert_eq!(slices.len(), 4);
    assert_eq!(slices.concat(), message);
    drop(body);
    assert!(used(&reads) > 0, "the connection still has the slices");
    drop(slices);
    assert_eq!(used(&reads), 0);
}
