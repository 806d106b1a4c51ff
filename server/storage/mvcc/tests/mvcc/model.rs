//! Compares the state machine with a naive model, on random sequences of commands.
//!
//! Two replicas apply every command. The first does nothing else. The second also runs garbage collection, reloads, is
//! rebuilt from snapshots, and caches the newest versions. It deletes in steps, and restarts each command after its
//! first step, as after a crash. Both must answer as the model does, and agree on events, counters and hashes. No
//! request with a retry id may take effect twice.
//!
//! `HOLDFAST_TEST_SEED=n` chooses other sequences, `PROPTEST_CASES=n` more of them.

mod generate;
mod naive;
mod remembering;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_mvcc::{
    Applied, Asker, Gaps, GcCursor, KeyCounts, Limits, ReadError, StateMachine, collect_garbage,
    hash, is_read_only, lease_keys, leases, memory::MemoryState, range, read_txn,
    snapshot_versions, unversioned,
};
use holdfast_proto::{
    command::{
        Answer, Command, LeaseGuard, answer::Result as Outcome, command::Op, error::Kind,
        lease_guard::Range,
    },
    etcdserverpb::{LeaseGrantRequest, RangeRequest},
};
use naive::Model;
use proptest::{
    prelude::*,
    test_runner::{RngSeed, TestRunner},
};
use prost::Message;
use remembering::Remembered;

/// Two sets of bounds for the retry table. With four clients, one set evicts by client count and the other by bytes.
const LIMITS: [Limits; 2] = [
    Limits {
        clients_max: 2,
        retry_bytes_max: 1 << 20,
    },
    Limits {
        clients_max: 4,
        retry_bytes_max: 160,
    },
];

/// How a simulated client sends a command: as a new, lost or repeated request.
#[derive(Clone, Debug)]
enum Sending {
    Untracked,
    /// The client's next request arrives.
    Next(u8),
    /// The client's next request is lost in the network. It may be repeated later.
    Lost(u8),
    /// All earlier requests are answered, and the client's sequence number advances by 100.
    Jump(u8),
    /// The client repeats an earlier request. The number says how many requests back.
    Again(u8, u64),
}

#[derive(Clone, Debug)]
enum Step {
    Apply(Sending, Option<Op>, Option<LeaseGuard>),
    Range(RangeRequest),
    Hash(i64),
    Scrub(usize),
    /// Evicts a third of the cached versions.
    Forget(usize),
    Reload,
    Snapshot,
}

fn sending() -> impl Strategy<Value = Sending> {
    let client = || 0u8..4;
    prop_oneof![
        4 => Just(Sending::Untracked),
        6 => client().prop_map(Sending::Next),
        2 => client().prop_map(Sending::Lost),
        1 => client().prop_map(Sending::Jump),
        4 => (client(), 0u64..6).prop_map(|(client, back)| Sending::Again(client, back)),
        1 => (client(), 90u64..140).prop_map(|(client, back)| Sending::Again(client, back)),
    ]
}

/// Generates a guard for some commands. Its ranges are sorted, and neither overlap nor touch.
fn lease_guard() -> impl Strategy<Value = Option<LeaseGuard>> {
    let guard = prop::collection::btree_set(generate::key(), 0..5).prop_map(|bounds| {
        let range = |pair: &[Bytes]| Range {
            start: pair[0].clone(),
            end: pair.get(1).cloned(),
        };
        let ranges = Vec::from_iter(bounds).chunks(2).map(range).collect();
        LeaseGuard { ranges }
    });
    prop::option::weighted(0.2, guard)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => (sending(), generate::op(), lease_guard())
            .prop_map(|(sending, op, guard)| Step::Apply(sending, op, guard)),
        6 => generate::range().prop_map(Step::Range),
        2 => (0i64..35).prop_map(Step::Hash),
        3 => (0usize..12).prop_map(Step::Scrub),
        2 => (0usize..3).prop_map(Step::Forget),
        1 => Just(Step::Reload),
        1 => Just(Step::Snapshot),
    ]
}

struct Replica {
    state: MemoryState,
    machine: StateMachine,
    cursor: Option<GcCursor>,
    /// The cache of newest versions. `None` for a replica without one.
    remembered: Option<Remembered>,
    gaps: Gaps,
    counts: KeyCounts,
}

impl Replica {
    fn new(limits: Limits) -> Self {
        let state = MemoryState::new();
        let machine = StateMachine::load(&state, limits).unwrap();
        Replica {
            state,
            machine,
            cursor: None,
            remembered: None,
            gaps: Gaps::of_at_least(1),
            counts: KeyCounts::in_buckets_of(1),
        }
    }

    fn remembering(limits: Limits) -> Self {
        Replica {
            remembered: Some(Remembered::default()),
            ..Self::new(limits)
        }
    }

    fn apply(&mut self, index: u64, command: &Command) -> Applied {
        let Replica {
            machine,
            state,
            remembered,
            gaps,
            counts,
            ..
        } = self;
        match remembered {
            Some(remembered) => {
                let (mut interrupted, _) = machine
                    .clone()
                    .apply_in_steps(state, index, command, Asker::Waiting)
                    .unwrap();
                state.write(interrupted.step(state, 50).unwrap());

                let unasked = machine
                    .clone()
                    .apply_in_steps(state, index, command, Asker::Absent);
                let reader = remembered.over(state).with_caches(gaps, counts);
                let evaluated = machine.apply_in_steps(&reader, index, command, Asker::Waiting);
                let (mut deferred, mut applied) = evaluated.unwrap();
                assert_eq!(unasked.unwrap().1.writes, applied.writes);
                let mut steps = Vec::new();
                while !deferred.is_done() {
                    steps.extend(deferred.step(state, 0).unwrap());
                    state.write(steps.clone());
                }
                applied.writes.splice(..0, steps);
                remembered.remember(&applied.writes);
                applied
            }
            None => machine.apply(state, index, command).unwrap(),
        }
    }

    /// Reloads the state machine from its records, as after a restart.
    fn reload(&mut self, limits: Limits) {
        self.machine = StateMachine::load(&self.state, limits).unwrap();
        self.cursor = None;
        self.remembered = self.remembered.take().map(|_| Remembered::default());
    }

    /// Returns the total size of the retry table's records, in bytes.
    fn retry_bytes(&self) -> u64 {
        let records = self.state.records();
        let retries = records.filter(|(key, _)| key[0] == 0x40);
        retries.map(|(k, v)| (k.len() + v.len()) as u64).sum()
    }

    fn hash(&self, at: i64) -> Result<(u32, i64), Kind> {
        hash(&self.state, self.machine.revisions(), at).map_err(kind)
    }

    fn collect_garbage(&mut self, records_max: usize) {
        let compact = self.machine.revisions().compact;
        let cursor = self.cursor.take().unwrap_or_default();
        let nothing = Remembered::default();
        let reader = nothing
            .over(&self.state)
            .with_caches(&self.gaps, &self.counts);
        let (writes, next) = collect_garbage(&reader, cursor, compact, records_max).unwrap();
        self.state.write(writes);
        self.cursor = next;
    }

    fn snapshot(&self) -> MemoryState {
        let versions = snapshot_versions(&self.state, self.machine.revisions());
        unversioned(&self.state)
            .unwrap()
            .into_iter()
            .chain(versions.map(Result::unwrap))
            .collect()
    }
}

fn kind<E: std::fmt::Debug>(error: ReadError<E>) -> Kind {
    match error {
        ReadError::Compacted { .. } => Kind::Compacted,
        ReadError::FutureRevision { .. } => Kind::FutureRevision,
        other => panic!("not a refusal: {other:?}"),
    }
}

/// Clears the message of an error answer, because the model predicts only the kind of error.
fn without_message(mut answer: Answer) -> Answer {
    if let Some(Outcome::Error(error)) = &mut answer.result {
        error.message.clear();
    }
    answer
}

/// Tracks the requests that the simulated clients have sent, and which of them took effect.
#[derive(Default)]
struct Clients {
    sent: BTreeMap<u8, BTreeSet<u64>>,
    effective: BTreeSet<(u8, u64)>,
}

impl Clients {
    /// Returns the client, the sequence number and the `retried` flag of a request, or `None` if no request arrives.
    fn send(&mut self, sending: &Sending) -> Option<(Option<u8>, u64, bool)> {
        let (client, skip, arrives) = match *sending {
            Sending::Untracked => return Some((None, 0, false)),
            Sending::Again(client, back) => {
                let sent = self.sent.entry(client).or_default();
                let seq = *sent.iter().rev().nth(back as usize % sent.len().max(1))?;
                return Some((Some(client), seq, true));
            }
            Sending::Next(client) => (client, 1, true),
            Sending::Lost(client) => (client, 1, false),
            Sending::Jump(client) => (client, 100, true),
        };
        let sent = self.sent.entry(client).or_default();
        let (seq, arrives) = match sent.last() {
            // A client waits for the answer to its first request, so that request is never lost.
            None => (1, true),
            Some(last) => (last + skip, arrives),
        };
        if skip > 1 {
            // The earlier requests are answered, so the client never repeats them.
            sent.clear();
        }
        sent.insert(seq);
        arrives.then_some((Some(client), seq, false))
    }
}

fn run(steps: &[Step], limits: Limits) {
    let mut model = Model::new(limits);
    let (mut plain, mut busy) = (Replica::new(limits), Replica::remembering(limits));
    let mut clients = Clients::default();
    let nothing = Remembered::default();
    let grants = [1, -1].map(|id| {
        let grant = Op::LeaseGrant(LeaseGrantRequest { id, ttl: 60 });
        Step::Apply(Sending::Untracked, Some(grant), None)
    });
    for (index, step) in (1..).zip(grants.iter().chain(steps)) {
        match step {
            Step::Apply(sending, op, guard) => {
                let Some((client, request_seq, retried)) = clients.send(sending) else {
                    continue;
                };
                let client_id = client.map(|client| vec![client]).unwrap_or_default().into();
                let command = Command {
                    time_ms: 0,
                    ticket: None,
                    lease_guard: guard.clone(),
                    client_id,
                    request_seq,
                    retried,
                    min_version: 0,
                    op: op.clone(),
                };
                if let Some(Op::Txn(txn)) = op
                    && client.is_none()
                    && is_read_only(txn)
                {
                    let read = read_txn(&busy.state, busy.machine.revisions(), txn)
                        .map(|response| Some(Outcome::Txn(response)))
                        .map_err(kind);
                    let read = read.map(|result| Answer { result });
                    let (expected, _) = model.clone().apply(index, &command, 0);
                    match read {
                        Ok(answer) => assert_eq!(answer, expected),
                        Err(kind) => assert!(is_error(&expected, kind), "{kind:?} {expected:?}"),
                    }
                }
                let applied = plain.apply(index, &command);
                let answer_bytes = applied.answer.encoded_len();
                let (answer, events) = model.apply(index, &command, answer_bytes);
                let again = busy.apply(index, &command);
                assert_eq!(applied, again, "replicas differ");
                assert_eq!(applied.events(), events);
                assert_eq!(without_message(applied.answer), answer);
                if let Some(client) = client
                    && !events.is_empty()
                {
                    let first = clients.effective.insert((client, request_seq));
                    assert!(
                        first,
                        "request {request_seq} of client {client} took effect twice"
                    );
                }
                plain.state.write(applied.writes);
                busy.state.write(again.writes);
            }
            Step::Range(request) => {
                let expected = model.range(request);
                for replica in [&plain, &busy] {
                    let revisions = replica.machine.revisions();
                    let answer = range(&replica.state, revisions, request).map_err(kind);
                    assert_eq!(answer, expected);
                    let cached = nothing
                        .over(&replica.state)
                        .with_caches(&replica.gaps, &replica.counts);
                    assert_eq!(range(&cached, revisions, request).map_err(kind), expected);
                }
            }
            Step::Hash(at) => assert_eq!(plain.hash(*at), busy.hash(*at)),
            Step::Scrub(records_max) => busy.collect_garbage(*records_max),
            Step::Forget(first) => {
                if let Some(remembered) = &mut busy.remembered {
                    remembered.forget(*first);
                }
            }
            Step::Reload => busy.reload(limits),
            Step::Snapshot => {
                assert_eq!(plain.snapshot(), busy.snapshot());
                busy.state = busy.snapshot();
                busy.reload(limits);
                (busy.gaps, busy.counts) = (Gaps::of_at_least(1), KeyCounts::in_buckets_of(1));
            }
        }
        assert_eq!(plain.machine, busy.machine);
        assert_eq!(plain.retry_bytes(), model.retry_bytes());
        let revisions = plain.machine.revisions();
        for state in [&plain.state, &busy.state] {
            let found: BTreeMap<_, _> = leases(state).map(Result::unwrap).collect();
            assert_eq!(found, model.leases);
            for id in generate::LEASE_IDS {
                assert_eq!(
                    lease_keys(state, revisions, id).unwrap(),
                    model.lease_keys(id)
                );
            }
        }
        assert_eq!(
            (revisions.current, revisions.compact),
            (model.revision(), model.compact)
        );
    }
    assert_eq!(plain.hash(0), busy.hash(0));
    assert_eq!(plain.snapshot(), busy.snapshot());
    // After full garbage collection, the store holds only the snapshot's records.
    busy.cursor = None;
    loop {
        busy.collect_garbage(50);
        if busy.cursor.is_none() {
            break;
        }
    }
    // The record that detaches a key from its lease stays until a compaction has passed its revision.
    let compact = busy.machine.revisions().compact;
    let is_recent_detachment = |key: &Bytes, value: &Bytes| {
        key[0] == 0x60
            && <[u8; 8]>::try_from(&value[..]).is_ok_and(|it| i64::from_be_bytes(it) > compact)
    };
    let records = busy
        .state
        .records()
        .filter(|(key, value)| !is_recent_detachment(key, value));
    let rest: MemoryState = records.map(|(k, v)| (k.clone(), v.clone())).collect();
    assert_eq!(rest, busy.snapshot());
    assert_eq!(plain.hash(0), busy.hash(0));
}

fn is_error(answer: &Answer, kind: Kind) -> bool {
    matches!(&answer.result, Some(Outcome::Error(error)) if error.kind() == kind)
}

#[test]
fn every_sequence_of_commands_matches_the_model() {
    let seed = std::env::var("HOLDFAST_TEST_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or(1);
    println!("HOLDFAST_TEST_SEED={seed}");
    let config = ProptestConfig {
        rng_seed: RngSeed::Fixed(seed),
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    TestRunner::new(config)
        .run(&prop::collection::vec(step(), 1..80), |steps| {
            for limits in LIMITS {
                run(&steps, limits);
            }
            Ok(())
        })
        .unwrap();
}
