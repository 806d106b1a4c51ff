//! Drives both ends of a transfer, alone and together.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const CHUNK: u64 = limits::SNAPSHOT_CHUNK_BYTES;
const SECOND: Duration = Duration::from_secs(1);

fn chunk(seq: u64, chunks: u64) -> SnapshotChunk {
    SnapshotChunk {
        seq,
        last: seq + 1 == chunks,
        done_bytes: seq * CHUNK,
        total_bytes: chunks * CHUNK,
        ..Default::default()
    }
}

fn arrival(chunk: &SnapshotChunk, rest_fits: bool, is_disk_full: bool) -> Arrival<'_> {
    Arrival {
        chunk,
        is_first_of_stream: chunk.seq == 0,
        stored_bytes: chunk.seq * CHUNK,
        rest_fits,
        is_disk_full,
    }
}

/// The link breaks, the receiver restarts, and its disk has no space at first. The log is purged whenever the sender allows it.
#[test]
fn with_any_seed_a_transfer_ends_keeps_its_log_and_repeats_little() {
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (chunks, mut now) = (rng.random_range(300..3_000), Instant::now());
        let has_space_from = now + rng.random_range(0..8) * SECOND;
        let restart_at = rng.random_range(1..chunks);
        let (mut sender, mut receiver) = (Sender::new(50, now), Receiver::default());
        let (mut next, mut saved, mut sent, mut has_restarted) = (0, 0, 0, false);
        while next < chunks {
            sender.step(Event::Opened, now);
            sender.step(Event::Answered, now);
            let breaks_at = chunks.min(next + rng.random_range(1..chunks));
            while next < breaks_at {
                let chunk = chunk(next, chunks);
                sender.step(Event::Read(&chunk), now);
                let arrival = Arrival {
                    is_first_of_stream: !sender.has_progressed(),
                    ..arrival(&chunk, now >= has_space_from, false)
                };
                let Verdict::Store { saves } = receiver.judge(arrival, now) else {
                    assert_eq!(sender.window(), 1, "seed {seed}: no more was sent");
                    sender.step(Event::Refused(&chunk), now);
                    assert!(sender.report(now).unwrap().lacks_space);
                    now += SECOND;
                    continue;
                };
                sender.step(Event::Stored(&chunk), now);
                (next, sent, now) = (next + 1, sent + 1, now + SECOND / 4);
                saved = if saves { next } else { saved };
                if next == restart_at && !std::mem::replace(&mut has_restarted, true) {
                    (next, receiver) = (saved, Receiver::default());
                    break;
                }
            }
            let back_at = now + rng.random_range(0..30) * SECOND;
            while now < back_at {
                now += sender.broken(now).expect("the sender goes on");
                sender.step(Event::Opened, now);
                let need = sender.need(50, now).expect("the log is kept");
                assert!(need.is_cheaper_than_another_snapshot(1_000, chunks * CHUNK));
                assert!(!need.is_cheaper_than_another_snapshot(1_000, chunks * CHUNK + 1));
            }
        }
        assert!(sent <= chunks + chunks / 16, "seed {seed}: {sent}");
    }
}

#[test]
fn the_log_is_needed_until_the_follower_has_caught_up() {
    let now = Instant::now();
    let mut sender = Sender::new(50, now);
    assert!(!sender.replicated(Some(7), 900, now));
    sender.step(Event::Installed, now);
    let mut needed = |has, last| {
        let is_over = sender.replicated(Some(has), last, now);
        (!is_over).then(|| sender.need(0, now).unwrap().after)
    };
    assert_eq!(needed(7, 1_000), Some(50), "Raft has not heard of it yet");
    assert_eq!(needed(600, 1_100), Some(600));
    assert_eq!(needed(1_100, 1_200), None);
}

#[test]
fn the_log_is_not_kept_for_a_follower_that_stores_nothing() {
    let now = Instant::now();
    let mut sender = Sender::new(70, now);
    assert!(sender.need(70, now).is_some() && sender.need(71, now).is_none());
    assert_eq!(sender.need(0, now + STARTS_WITHIN), None);
    sender.step(Event::Stored(&chunk(0, 9)), now);
    assert!(sender.need(0, now + STARTS_WITHIN).is_some());
    sender.step(Event::Installed, now);
    assert!(sender.replicated(Some(70), 100, now + limits::SNAPSHOT_KEPT_MAX));
}

#[test]
fn only_a_transfer_that_has_begun_outlasts_a_long_outage() {
    let start = Instant::now();
    let pauses = |events: &[Event<'_>]| {
        let (mut sender, mut now) = (Sender::new(0, start), start);
        events.iter().for_each(|event| sender.step(*event, now));
        Vec::from_iter(std::iter::from_fn(|| {
            sender.broken(now).inspect(|pause| now += *pause)
        }))
    };
    assert_eq!(pauses(&[]).len(), limits::SNAPSHOT_STARTS_MAX as usize);
    let first = chunk(0, 9);
    let events = [Event::Stored(&first), Event::Opened, Event::Answered];
    for (events, longest) in [
        (&events[..2], limits::PEER_RETRY_MAX),
        (&events[..], limits::SNAPSHOT_REFUSED_PAUSE_MAX),
    ] {
        let pauses = pauses(events);
        assert!(pauses.iter().sum::<Duration>() >= limits::SNAPSHOT_KEPT_MAX);
        assert_eq!(pauses.last(), Some(&longest));
    }
}

#[test]
fn a_full_disk_gets_ever_fewer_snapshots_but_is_never_given_up() {
    let attempts = |seems_to_fit| {
        let (mut receiver, start) = (Receiver::default(), Instant::now());
        let is_taken = |second: &u32| {
            let now = start + *second * SECOND;
            let verdict = receiver.judge(arrival(&chunk(0, 99), seems_to_fit, false), now);
            verdict != Verdict::Wait
                && receiver.judge(arrival(&chunk(50, 99), false, true), now) == Verdict::Discard
        };
        Vec::from_iter((0..3_600).filter(is_taken))
    };
    let underestimated = [0, 10, 30, 70, 150, 310, 630, 1_230, 1_830, 2_430, 3_030];
    assert_eq!(attempts(true), underestimated);
    assert_eq!(attempts(false), [600, 1_210, 1_830, 2_470, 3_150]);
}

#[test]
fn a_small_snapshot_may_use_the_reserve_also_if_its_size_is_not_announced() {
    for total_bytes in [0, 3 * CHUNK] {
        let (mut receiver, mut first) = (Receiver::default(), chunk(0, 3));
        first.total_bytes = total_bytes;
        let verdict = receiver.judge(arrival(&first, false, true), Instant::now());
        assert_eq!(verdict, Verdict::Store { saves: false });
    }
}

#[test]
fn a_lost_sender_is_awaited_only_briefly_once_another_peer_answers() {
    let seconds = |another_answers_from| {
        let (mut receiver, start) = (Receiver::default(), Instant::now());
        let mut waits = |second| {
            receiver.waits_for_sender(second >= another_answers_from, start + second * SECOND)
        };
        (0..).find(|second| !waits(*second))
    };
    assert_eq!([0, 500].map(seconds), [3, 503].map(Some));
}

#[test]
fn a_snapshot_is_reported_and_can_be_resumed_after_its_last_chunk() {
    let now = Instant::now();
    let mut sender = Sender::new(0, now);
    sender.step(Event::Stored(&chunk(7, 9)), now);
    assert!(sender.is_busy(now));
    sender.step(Event::Installed, now);
    let report = sender.report(now).unwrap();
    assert_eq!(report.done_bytes, report.total_bytes);
    assert!(!sender.is_busy(now));
    assert!(sender.may_resume(now + SECOND) && !sender.may_resume(now + ARRIVES_WITHIN));
}
