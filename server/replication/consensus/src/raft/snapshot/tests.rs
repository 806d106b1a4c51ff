//! Tests snapshot transfers to a node whose storage engine is slow or hangs.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicBool, AtomicUsize},
    },
    thread,
    time::Instant,
};

use futures_util::stream;
use holdfast_host::disk_space::Space;
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::PutRequest,
};
use holdfast_store::{
    engine::{Batch, Engine, EngineError, OpenEngine, Scan},
    memory_engine::MemoryDisk,
};
use openraft::{entry::RaftEntry, storage::RaftStateMachine};
use tempfile::TempDir;

use super::*;
use crate::raft::{
    RaftGroup, Tuning, Voter,
    codec::log_id,
    scripted::{self, Eventual, Script, SnapshotAcks, SnapshotChunks},
    state_machine::GroupStateMachine,
    type_config::{Entry, LeaderId, Proposal},
};

/// The timeout for the acknowledgements of a snapshot in these tests.
const STALL: Duration = Duration::from_millis(1_500);
/// The size of the state that is sent. Loading it takes several batches.
const STATE_BYTES: u64 = 6 * limits::LOAD_BYTES_MAX;
const VALUE_BYTES: u64 = 64 * 1024;

/// An in-memory engine that delays each write batch, and blocks it while `hangs` is set.
#[derive(Clone, Default)]
struct Slow {
    disk: MemoryDisk,
    batch: Duration,
    hangs: Arc<AtomicBool>,
    batches: Arc<AtomicUsize>,
}

struct SlowEngine {
    engine: Box<dyn Engine>,
    slow: Slow,
}

impl OpenEngine for Slow {
    fn name(&self) -> &'static str {
        "slow"
    }

    fn open(&self, dir: &Path) -> Result<Box<dyn Engine>, EngineError> {
        Ok(Box::new(SlowEngine {
            engine: self.disk.open(dir)?,
            slow: self.clone(),
        }))
    }
}

impl Engine for SlowEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.engine.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: &[u8]) -> Scan<'a> {
        self.engine.scan(start, end)
    }

    fn apply_batch(&self, batch: Batch) -> Result<(), EngineError> {
        self.slow.batches.fetch_add(1, Ordering::Relaxed);
        thread::sleep(self.slow.batch);
        while self.slow.hangs.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(5));
        }
        self.engine.apply_batch(batch)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.engine.sync()
    }

    fn disk_bytes(&self) -> Result<u64, EngineError> {
        self.engine.disk_bytes()
    }
}

/// A transport that delivers snapshots to one receiving group.
struct ToGroup {
    group: OnceLock<RaftGroup>,
    streams: AtomicUsize,
    /// If set, the first stream fails during the installation, which shows as a repeated acknowledgement.
    breaks: bool,
}

impl ToGroup {
    fn group(&self) -> &RaftGroup {
        self.group.get().expect("set once the group has started")
    }
}

fn receive(group: &RaftGroup, mut chunks: SnapshotChunks) -> mpsc::Receiver<peer::SnapshotAck> {
    let (tx, acks) = mpsc::channel(limits::SNAPSHOT_WINDOW_CHUNKS_MAX);
    let group = group.clone();
    tokio::spawn(async move {
        let header = chunks.next().await.unwrap().header.unwrap();
        // The test sees any failure in the acknowledgements.
        let _ = group.receive_snapshot(header, chunks, tx).await;
    });
    acks
}

impl Script for ToGroup {
    fn snapshot(&self, to: NodeId, chunks: SnapshotChunks) -> Eventual<SnapshotAcks> {
        let breaks = self.streams.fetch_add(1, Ordering::Relaxed) == 0 && self.breaks;
        let acks = ReceiverStream::new(receive(self.group(), chunks));
        let last = Mutex::new(None);
        let acks = acks.map(move |ack| {
            let repeated = last.lock().unwrap().replace(ack.next_seq) == Some(ack.next_seq);
            if breaks && repeated {
                Err(TransportError::Lost {
                    to,
                    why: "cut".into(),
                })
            } else {
                Ok(ack)
            }
        });
        Box::pin(std::future::ready(Ok(Box::pin(acks) as SnapshotAcks)))
    }
}

/// Starts an empty group that receives snapshots.
async fn receiver(engine: Slow, breaks: bool) -> (Arc<ToGroup>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let to = Arc::new(ToGroup {
        group: OnceLock::new(),
        streams: AtomicUsize::new(0),
        breaks,
    });
    let log = scripted::open_log(&dir.path().join("log"));
    let store = scripted::open_state_on(&dir.path().join("state"), engine);
    let tuning = Tuning {
        snapshot_stall_max: STALL,
        snapshot_rate: Arc::new(SnapshotRate::new(u64::MAX)),
        ..scripted::quiet()
    };
    let group = scripted::start(1, &log, store, to.clone(), tuning, dir.path()).await;
    assert!(to.group.set(group).is_ok());
    (to, dir)
}

/// Returns a state machine that has applied `bytes` bytes of values.
async fn sender(bytes: u64) -> (GroupStateMachine, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = scripted::open_state(dir.path());
    let mut machine = GroupStateMachine::open(1, store, Arc::default()).unwrap();
    let entries = (0..bytes / VALUE_BYTES).map(|index| {
        let put = PutRequest {
            key: index.to_be_bytes().to_vec().into(),
            value: vec![index as u8; VALUE_BYTES as usize].into(),
            ..Default::default()
        };
        let proposal = Proposal(scripted::command(Op::Put(put)).encode_to_vec().into());
        Ok((Entry::new_normal(log_id(1, index), proposal), None))
    });
    machine
        .apply(stream::iter(entries.collect::<Vec<_>>()))
        .await
        .unwrap();
    (machine, dir)
}

async fn live(machine: &mut GroupStateMachine) -> Box<LiveSnapshot> {
    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
    let SnapshotData::Live(live) = snapshot.snapshot else {
        panic!("a snapshot of a node's own state is live");
    };
    live
}

/// Sends the state of `machine` as the leader of term 1.
async fn send_state(
    machine: &mut GroupStateMachine,
    to: &dyn PeerTransport,
    on_progress: impl Fn() + Sync,
) -> Result<Vote, SendError> {
    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
    let vote = Vote {
        leader_id: LeaderId {
            term: 1,
            voted_for: 2,
        },
        committed: true,
    };
    let pace = Pace {
        pause: Duration::from_millis(10),
        pause_max: Duration::from_millis(100),
        stall_max: STALL,
        rate: Arc::new(SnapshotRate::new(u64::MAX)),
    };
    let sent = send(to, 1, 1, vote, snapshot, &pace, on_progress);
    let sent = tokio::time::timeout(Duration::from_secs(120), sent).await;
    sent.expect("the transfer ends")
}

async fn transfer(to: &ToGroup) -> Result<Vote, SendError> {
    let (mut machine, _dir) = sender(STATE_BYTES).await;
    let has_progressed = AtomicBool::new(false);
    let on_progress = || has_progressed.store(true, Ordering::Relaxed);
    let sent = send_state(&mut machine, to, on_progress).await;
    if sent.is_ok() {
        assert!(has_progressed.into_inner());
        let theirs = to.group().shared().read().0;
        assert_eq!(theirs, machine.shared().read().0);
        assert_eq!(to.group().shared().snapshots_installed(), 1);
    }
    sent
}

#[tokio::test(flavor = "multi_thread")]
async fn an_installation_that_takes_longer_than_any_silence_ends_at_the_first_attempt() {
    let slow = Slow {
        batch: STALL / 3,
        ..Slow::default()
    };
    let (to, _dir) = receiver(slow, false).await;
    let begun = Instant::now();
    transfer(&to).await.unwrap();
    assert!(begun.elapsed() > STALL, "longer than a silence may last");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sender_whose_stream_breaks_joins_the_installation_that_goes_on() {
    let slow = Slow {
        batch: STALL / 3,
        ..Slow::default()
    };
    let (to, _dir) = receiver(slow, true).await;
    transfer(&to).await.unwrap();
    assert!(
        to.streams.load(Ordering::Relaxed) >= 2,
        "the first one broke"
    );
    // A sender that reconnects after the installation also learns that it is done. The snapshot is installed only once.
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_goes_on_while_each_broken_stream_has_delivered_a_chunk() {
    /// A receiver whose stream always breaks before it acknowledges its chunk.
    #[derive(Default)]
    struct Late(Arc<Mutex<peer::SnapshotAck>>);
    impl Script for Late {
        fn snapshot(&self, _: NodeId, mut chunks: SnapshotChunks) -> Eventual<SnapshotAcks> {
            let (due, stored) = (*self.0.lock().unwrap(), self.0.clone());
            let store = async move {
                let header = chunks.next().await.unwrap().header.unwrap();
                let chunk = chunks.next().await.unwrap();
                *stored.lock().unwrap() = peer::SnapshotAck {
                    next_seq: chunk.seq + 1,
                    vote: header.vote,
                    done: chunk.last,
                };
                None
            };
            let breaks = stream::once(store).filter_map(std::future::ready);
            let acks = stream::iter([Ok(due)]).chain(breaks);
            Box::pin(std::future::ready(Ok(Box::pin(acks) as SnapshotAcks)))
        }
    }
    let chunks = u64::from(limits::SNAPSHOT_RESUMES_MAX) + 2;
    let (mut machine, _dir) = sender(chunks * limits::SNAPSHOT_CHUNK_BYTES).await;
    let to = Late::default();
    send_state(&mut machine, &to, || ()).await.unwrap();
    assert!(to.0.lock().unwrap().next_seq >= chunks);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_installation_that_hangs_gives_no_signs_of_life() {
    let slow = Slow::default();
    slow.hangs.store(true, Ordering::Relaxed);
    let (to, _dir) = receiver(slow.clone(), false).await;
    let (chunks, _sender_dir) = begun(2 * limits::LOAD_BYTES_MAX, usize::MAX).await;
    let mut acks = receive(to.group(), chunks);
    // The acknowledgements stop although the installation has not finished.
    while let Ok(ack) = tokio::time::timeout(2 * STALL, acks.recv()).await {
        assert!(!ack.unwrap().done);
    }
    slow.hangs.store(false, Ordering::Relaxed);
    let done = async { while !acks.recv().await.unwrap().done {} };
    scripted::within_a_minute("end of the transfer", done).await;
}

/// The order lets the receiver write the records as one sorted run.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_sent_in_the_order_of_its_keys() {
    let (mut machine, _dir) = sender(3 * limits::SNAPSHOT_CHUNK_BYTES).await;
    // A retry id adds a record of the retry table, which sorts after the versions.
    let index = machine.shared().read().0.index.unwrap() + 1;
    let retried = Command {
        client_id: "client".into(),
        request_seq: 1,
        op: Some(Op::Put(PutRequest {
            key: "kept".into(),
            ..Default::default()
        })),
        ..Default::default()
    };
    let proposal = Proposal(retried.encode_to_vec().into());
    let entry = Ok((Entry::new_normal(log_id(1, index), proposal), None));
    machine.apply(stream::iter([entry])).await.unwrap();
    let live = live(&mut machine).await;
    let unversioned = live.unversioned.clone();
    let mut chunks = read_chunks(live, Arc::new(SnapshotRate::new(u64::MAX)));
    let mut keys = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        let chunk = wire::Chunk::decode(chunk.unwrap().data).unwrap();
        keys.extend(chunk.records.into_iter().map(|record| record.key));
    }
    assert!(keys.is_sorted_by(|a, b| a < b));
    assert!(unversioned.iter().all(|(key, _)| keys.contains(key)));
    let (first, last) = (&unversioned[0].0, &unversioned[unversioned.len() - 1].0);
    assert_eq!((keys.first(), keys.last()), (Some(first), Some(last)));
}

#[tokio::test(flavor = "multi_thread")]
async fn all_transfers_of_a_node_share_one_rate() {
    let (mut machine, _dir) = sender(4 * limits::SNAPSHOT_CHUNK_BYTES).await;
    let bytes_per_second = 8 * limits::SNAPSHOT_CHUNK_BYTES;
    let rate = Arc::new(SnapshotRate::new(bytes_per_second));
    let begun = Instant::now();
    let mut transfers = Vec::new();
    for _ in 0..3 {
        let live = live(&mut machine).await;
        let mut chunks = read_chunks(live, rate.clone());
        transfers.push(tokio::spawn(async move {
            let mut bytes = 0;
            while let Some(chunk) = chunks.recv().await {
                bytes += chunk.unwrap().data.len() as u64;
            }
            bytes
        }));
    }
    let mut bytes = 0;
    for transfer in transfers {
        bytes += transfer.await.unwrap();
    }
    assert!(bytes >= 12 * limits::SNAPSHOT_CHUNK_BYTES, "{bytes}");
    // The last chunk is sent once the rate limit has allowed all earlier chunks.
    let before_last = bytes - 2 * limits::SNAPSHOT_CHUNK_BYTES;
    let least = Duration::from_secs_f64(before_last as f64 / bytes_per_second as f64);
    assert!(
        begun.elapsed() >= least,
        "{:?} < {least:?}",
        begun.elapsed()
    );
}

/// Returns the stream of a snapshot of `bytes` bytes. It ends after at most `chunks` chunks.
async fn begun(bytes: u64, chunks: usize) -> (SnapshotChunks, TempDir) {
    let (mut machine, dir) = sender(bytes).await;
    let live = live(&mut machine).await;
    let header = peer::SnapshotHeader {
        group_id: 1,
        vote: Some(scripted::vote(2, 1)),
        applied_record: live.applied_record.clone(),
        snapshot_id: "one".into(),
        ..Default::default()
    };
    let opening = peer::SnapshotChunk {
        header: Some(header),
        ..Default::default()
    };
    let sent = read_chunks(live, Arc::new(SnapshotRate::new(u64::MAX)));
    let sent = ReceiverStream::new(sent).map(|chunk| chunk.unwrap());
    let sent = stream::once(std::future::ready(opening)).chain(sent.take(chunks));
    (Box::pin(sent), dir)
}

async fn until_over(mut acks: mpsc::Receiver<peer::SnapshotAck>) {
    let over = async { while acks.recv().await.is_some() {} };
    scripted::within_a_minute("end of the transfer", over).await;
}

/// Sends a whole snapshot of `bytes` bytes to `group`, and waits until the transfer ends.
async fn deliver(group: &RaftGroup, bytes: u64) {
    let (chunks, _sender_dir) = begun(bytes, usize::MAX).await;
    until_over(receive(group, chunks)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_snapshot_of_a_later_leader_does_not_wait_for_a_silent_transfer() {
    let (to, _dir) = receiver(Slow::default(), false).await;
    let (opening, _lost_dir) = begun(limits::SNAPSHOT_CHUNK_BYTES, 0).await;
    let mut silent = receive(to.group(), Box::pin(opening.chain(stream::pending())));
    silent.recv().await.unwrap();

    let (chunks, _later_dir) = begun(limits::SNAPSHOT_CHUNK_BYTES, usize::MAX).await;
    let of_later_leader = chunks.map(|mut chunk| {
        if let Some(header) = &mut chunk.header {
            (header.vote, header.snapshot_id) = (Some(scripted::vote(3, 2)), "two".into());
        }
        chunk
    });
    until_over(receive(to.group(), Box::pin(of_later_leader))).await;
    scripted::until("the later term", || to.group().term() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_snapshot_is_removed_once_the_group_advances_without_it() {
    let (to, dir) = receiver(Slow::default(), false).await;
    let group = to.group();
    let spool = dir.path().join("group-1.spool");
    let (chunks, _sender_dir) = begun(4 * limits::SNAPSHOT_CHUNK_BYTES, 1).await;
    until_over(receive(group, chunks)).await;
    group.remove_abandoned_spool().await;
    assert!(spool.exists(), "the sender may come back");
    let alone = BTreeMap::from([(1, Voter::default())]);
    group.initialize(alone).await.unwrap();
    scripted::until("a write", || group.election_state().0.leads).await;
    group.propose(scripted::put()).await.unwrap();
    group.remove_abandoned_spool().await;
    assert!(!spool.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_does_not_fill_the_disk() {
    let (to, dir) = receiver(Slow::default(), false).await;
    let disk = to.group().disk_space();
    let space = |free| Space {
        free,
        total: 1 << 40,
    };
    // First a disk that is already full. Then a disk with too little space for both the spool file and the loaded
    // state.
    for free in [0, limits::LOAD_BYTES_MAX] {
        disk.record_measurement(&[space(free)], 1);
        deliver(to.group(), 2 * limits::LOAD_BYTES_MAX).await;
        assert!(!dir.path().join("group-1.spool").exists());
        assert_eq!(to.group().shared().snapshots_installed(), 0);
    }
    disk.record_measurement(&[space(0)], 1);
    deliver(to.group(), limits::SNAPSHOT_CHUNK_BYTES).await;
    let installed = to.group().shared().snapshots_installed();
    assert_eq!(installed, 1, "a small snapshot may use the reserve");
}

/// Sends a snapshot that ends at index 3 to a receiver whose disk hangs, and waits until it is being loaded.
async fn loading(to: &ToGroup, disk: &Slow) -> mpsc::Receiver<peer::SnapshotAck> {
    let (chunks, _sender_dir) = begun(4 * VALUE_BYTES, usize::MAX).await;
    disk.hangs.store(true, Ordering::Relaxed);
    let acks = receive(to.group(), chunks);
    scripted::until("load", || disk.batches.load(Ordering::Relaxed) > 0).await;
    acks
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_votes_while_it_loads_a_snapshot() {
    let disk = Slow::default();
    let (to, dir) = receiver(disk.clone(), false).await;
    let acks = loading(&to, &disk).await;
    let vote = to.group().handle_vote(peer::VoteRequest {
        group_id: 1,
        vote: Some(peer::Vote {
            term: 2,
            voted_for: 3,
            committed: false,
        }),
        last_log_id: Some(peer::LogId { term: 1, index: 9 }),
        pre_vote: false,
        leadership_transfer: true,
    });
    let answer = tokio::time::timeout(Duration::from_secs(20), vote).await;
    disk.hangs.store(false, Ordering::Relaxed);
    assert!(answer.expect("no vote during the load").unwrap().granted);
    until_over(acks).await;
    assert_eq!(to.group().shared().snapshots_installed(), 0);
    assert_eq!(to.group().leadership().borrow().stopped, None);
    assert!(!dir.path().join("group-1.spool").exists());
}

/// Replicates the entries 0 to 9 as the sender of the snapshots, with `committed` as the commit index.
async fn replicate(group: &RaftGroup, committed: Option<u64>) {
    let entries = (0..=9).map(|index| peer::Entry {
        term: 1,
        index,
        ..Default::default()
    });
    let append = group.handle_heartbeat(peer::AppendRequest {
        group_id: 1,
        vote: Some(scripted::vote(2, 1)),
        entries: entries.collect(),
        leader_commit: committed.map(|index| peer::LogId { term: 1, index }),
        ..Default::default()
    });
    scripted::within_a_minute("append", append).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_after_a_snapshot_are_applied_without_another_write() {
    for arrive_during_the_load in [false, true] {
        let disk = Slow::default();
        let (to, dir) = receiver(disk.clone(), false).await;
        let group = to.group();
        if arrive_during_the_load {
            let acks = loading(&to, &disk).await;
            replicate(group, None).await;
            disk.hangs.store(false, Ordering::Relaxed);
            until_over(acks).await;
        } else {
            replicate(group, None).await;
            deliver(group, 4 * VALUE_BYTES).await;
        }
        let applied = || group.shared().applied_index();
        scripted::until("state of the snapshot", || applied() == Some(3)).await;
        replicate(group, Some(9)).await;
        scripted::until("state of the log", || applied() == Some(9)).await;
        assert!(!dir.path().join("group-1.spool").exists());
    }
}
