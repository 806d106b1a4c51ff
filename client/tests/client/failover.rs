//! Tests of nodes that die, stall, drain and come back under load. No request may fail, take effect twice, or come
//! close to its deadline.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_client::{Client, ClientBuilder};
use holdfast_testing::wait;
use tokio::{task::JoinHandle, time::sleep};

use crate::mock::{Fate, Mock, no_leader, until};

const WRITERS: u64 = 32;
/// The maximum difference in round-trip time between nodes that are expected to share the load.
const EQUAL_WITHIN: Duration = Duration::from_millis(2);

struct Load {
    client: Client,
    writers: Vec<JoinHandle<Duration>>,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
}

impl Load {
    /// Starts concurrent writers. Each panics if one of its requests fails.
    fn start(client: &Client) -> Self {
        let (stop, done) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let writers = (0..WRITERS).map(|writer| {
            let (client, stop, done) = (client.clone(), stop.clone(), done.clone());
            tokio::spawn(async move {
                let mut slowest = Duration::ZERO;
                for n in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let begun = Instant::now();
                    client
                        .put(format!("{writer}/{n}"), "v")
                        .await
                        .expect("no request fails");
                    slowest = slowest.max(begun.elapsed());
                    done.fetch_add(1, Ordering::Relaxed);
                }
                slowest
            })
        });
        Self {
            client: client.clone(),
            writers: writers.collect(),
            stop,
            done,
        }
    }

    /// Waits until `requests` more writes have succeeded.
    async fn progress(&self, requests: u64) {
        let goal = self.done.load(Ordering::Relaxed) + requests;
        wait::until("more writes", Duration::from_secs(30), async || {
            let has_failed = self.writers.iter().any(JoinHandle::is_finished);
            assert!(!has_failed, "a writer failed");
            wait::holds(self.done.load(Ordering::Relaxed) >= goal)
        })
        .await;
    }

    /// Returns whether the client measured a node as farther away than others, as can happen on a busy machine. Such a
    /// node gets no requests while nearer ones answer.
    fn is_far(&self, node: u64) -> bool {
        let endpoints = self.client.endpoints();
        let nearest = endpoints.iter().filter_map(|e| e.round_trip).min();
        let here = endpoints.iter().find(|e| e.node == Some(node));
        let here = here.and_then(|endpoint| endpoint.round_trip);
        here.zip(nearest)
            .is_some_and(|(here, nearest)| here > nearest + EQUAL_WITHIN)
    }

    /// Stops the writers and returns the duration of the slowest request.
    async fn stop(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        let mut slowest = Duration::ZERO;
        for writer in self.writers {
            slowest = slowest.max(writer.await.expect("writer"));
        }
        slowest
    }
}

/// A timeout so long that a request which waits for it fails the test.
const NEVER: Duration = Duration::from_secs(40);
/// The limit for the slowest request: far above what a busy machine needs, and far below `NEVER`.
const SOON: Duration = Duration::from_secs(15);

/// Configures a client whose timers never fire, so that it detects only closed connections.
fn without_timers() -> ClientBuilder {
    Client::builder()
        .timeout(2 * NEVER)
        .slow_after(NEVER)
        .hang_after(NEVER)
        .keepalive(NEVER, NEVER)
}

async fn under_load(
    builder: ClientBuilder,
    disturb: impl AsyncFnOnce(&mut Mock, &Load),
) -> Duration {
    let mut mock = Mock::holdfast(&["zone-a", "zone-b", "zone-c"]);
    let client = mock.connect(builder).await;
    let load = Load::start(&client);
    load.progress(500).await;
    disturb(&mut mock, &load).await;
    load.progress(500).await;
    let done = load.done.clone();
    let slowest = load.stop().await;
    mock.world.never_twice();
    let acked = done.load(Ordering::Relaxed);
    let applied = mock.world.state.lock().applied.len() as u64;
    assert!(applied >= acked, "{acked} acknowledged, {applied} applied");
    slowest
}

/// Like `under_load`, and asserts that no request took as long as `SOON`.
async fn without_delay(builder: ClientBuilder, disturb: impl AsyncFnOnce(&mut Mock, &Load)) {
    let slowest = under_load(builder, disturb).await;
    println!("slowest request {slowest:?}");
    assert!(slowest < SOON, "{slowest:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_fail_over_from_a_killed_node_at_once() {
    without_delay(without_timers(), async |mock, load| {
        mock.nodes[1].kill();
        load.progress(500).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_fails_nothing() {
    without_delay(without_timers(), async |mock, load| {
        mock.nodes[0].drain();
        load.progress(500).await;
        mock.nodes[0].restart();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_node_is_worked_around() {
    without_delay(Client::builder().timeout(NEVER), async |mock, load| {
        mock.nodes[2].stall();
        // Wait for more writes than can have been in flight on the other nodes, so that some had to fail over.
        load.progress(20 * WRITERS).await;
        mock.nodes[2].resume();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_node_is_detected_without_the_slow_timer() {
    let builder = without_timers().hang_after(Duration::from_millis(100));
    without_delay(builder, async |mock, load| {
        mock.nodes[2].stall();
        load.progress(20 * WRITERS).await;
        mock.nodes[2].resume();
    })
    .await;
}

/// A node whose writes wait for a leader still answers discovery requests, so it must not count as hanging.
#[tokio::test]
async fn slow_writes_do_not_make_a_live_node_count_as_hanging() {
    let mock = Mock::holdfast(&["zone-a", "zone-b"]);
    let hang_after = Duration::from_secs(1);
    let client = mock.connect(without_timers().hang_after(hang_after)).await;
    mock.world.script(|_| Fate::Held);
    let write = tokio::spawn(client.put("k", "v").into_future());
    // Wait long enough for three probes of the node.
    sleep(4 * hang_after).await;
    mock.world.gate.send_replace(true);
    write.await.expect("the task ends").expect("it is written");
    assert_eq!(mock.world.seen().len(), 1, "it was sent once");
}

/// Connects a client that also sends a request to another node after 20 ms.
async fn soon_elsewhere(mock: &Mock) -> Client {
    let builder = without_timers().slow_after(Duration::from_millis(20));
    mock.connect(builder).await
}

/// With a large request, the client starts parallel attempts, but the first attempt may still finish first.
#[tokio::test]
async fn an_attempt_that_takes_long_is_not_given_up_for_others() {
    let mock = Mock::holdfast(&["zone-a", "zone-b", "zone-c"]);
    let client = soon_elsewhere(&mock).await;
    mock.world.script_in_order([Fate::Held, Fate::Silence]);
    let write = tokio::spawn(client.put("k", "v").into_future());
    until("all nodes are asked", || mock.world.seen().len() == 3).await;
    mock.world.gate.send_replace(true);
    let written = tokio::time::timeout(SOON, write).await;
    let written = written.expect("the first one answers");
    written.expect("the task ends").expect("it is written");
    mock.world.never_twice();
}

/// The first attempt hangs and the other nodes fail once. The client must retry on those nodes.
#[tokio::test]
async fn a_hanging_attempt_does_not_block_retries() {
    let mock = Mock::holdfast(&["zone-a", "zone-b", "zone-c"]);
    let client = soon_elsewhere(&mock).await;
    let fates = [Fate::Held, no_leader(), no_leader(), Fate::Served];
    mock.world.script_in_order(fates);
    let written = tokio::time::timeout(SOON, client.put("k", "v").into_future()).await;
    written
        .expect("another one answers")
        .expect("it is written");
    mock.world.never_twice();
}

#[tokio::test]
async fn a_read_fails_over_from_a_damaged_node() {
    let mock = Mock::holdfast(&["zone-a", "zone-b", "zone-c"]);
    let client = mock.connect(without_timers()).await;
    client.put("k", "v").await.expect("put");
    mock.world.damaged.lock().extend([1, 3]);
    for _ in 0..6 {
        let read = client.get("k").await.expect("node 2 can read");
        assert_eq!(read.kvs.len(), 1);
    }
    mock.world.damaged.lock().insert(2);
    mock.world.take_reads();
    let error = client.get("k").await.expect_err("no node can read");
    assert!(error.to_string().contains("checksum"), "{error}");
    let reads = mock.world.take_reads();
    assert!(reads.values().all(|times| *times == 1), "{reads:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_may_fail_in_turn_and_are_used_again_when_they_are_back() {
    under_load(without_timers(), async |mock, load| {
        for node in 0..3 {
            mock.nodes[node].kill();
            load.progress(300).await;
            mock.nodes[node].restart();
            let id = mock.nodes[node].id;
            let before = mock.world.seen().len();
            until("the node is used again", || {
                let seen = mock.world.seen();
                seen[before..].iter().any(|write| write.node == id) || load.is_far(id)
            })
            .await;
        }
    })
    .await;
}
