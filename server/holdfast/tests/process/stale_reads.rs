//! A serializable read is refused if it would be staler than its client allows. Its response never understates the
//! staleness.

#[cfg(target_os = "linux")]
mod suspension;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_proto::{
    etcdserverpb::{RangeRequest, kv_client::KvClient},
    metadata::{MAX_STALENESS, STALENESS_MS},
};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::task::JoinSet;
use tonic::{Code, Request, Response, Status, transport::Channel};

use crate::{
    crashes::steps::{ensure, until_ok},
    harness::{Cluster, PATIENCE, run_alone, until},
};

const KEY: &str = "counter";
const DEADLINE: Duration = Duration::from_secs(3);

/// Returns a serializable read of the counter. With `all`, it reads a range, which takes the code path for large reads.
fn read(max_staleness: Option<&str>, all: bool) -> Request<RangeRequest> {
    let mut request = Request::new(RangeRequest {
        key: KEY.into(),
        range_end: if all { "countes".into() } else { "".into() },
        serializable: true,
        ..Default::default()
    });
    request.set_timeout(DEADLINE);
    if let Some(max) = max_staleness {
        let max = max.parse().unwrap();
        request.metadata_mut().insert(MAX_STALENESS, max);
    }
    request
}

/// Returns the staleness that a response states.
fn staleness<T>(answer: &Response<T>) -> Option<Duration> {
    let reply = answer.metadata().get(STALENESS_MS)?;
    let ms = reply.to_str().unwrap().parse().unwrap();
    Some(Duration::from_millis(ms))
}

async fn ask(
    mut kv: KvClient<Channel>,
    request: Request<RangeRequest>,
) -> Result<(Option<Duration>, u64), Status> {
    let answer = tokio::time::timeout(PATIENCE, kv.range(request)).await;
    let answer = answer.expect("an answer long after the deadline")?;
    let staleness = staleness(&answer);
    let kvs = answer.into_inner().kvs;
    let value = kvs.first().map_or(0, |kv| {
        let text = std::str::from_utf8(&kv.value).unwrap();
        text.parse().unwrap()
    });
    Ok((staleness, value))
}

#[test]
fn a_node_that_is_cut_off_refuses_only_reads_that_may_be_too_stale() {
    run_alone(async |rng| {
        let cluster = Cluster::start(rng).await;
        let cut = cluster.follower().await;
        let kv = || cluster.node(cut).kv();
        cluster.client(cut).await.put(KEY, "1").await.unwrap();
        for all in [false, true] {
            let (staleness, value) = ask(kv(), read(Some("0ms"), all)).await.unwrap();
            assert_eq!((staleness, value), (Some(Duration::ZERO), 1));
            let (staleness, value) = ask(kv(), read(None, all)).await.unwrap();
            assert!(staleness.is_some_and(|age| age < PATIENCE), "{staleness:?}");
            assert_eq!(value, 1);
            let refused = ask(kv(), read(Some("soon"), all)).await.unwrap_err();
            assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
            assert!(refused.message().contains("such as 500ms"), "{refused}");
        }
        for other in cluster.others(cut) {
            cluster.node(other).pause();
        }
        let paused = Instant::now();
        let refused = until("a refusal", PATIENCE, async || {
            let begun = Instant::now();
            match ask(kv(), read(Some("200ms"), false)).await {
                Ok(answer) => Err(format!("{answer:?}")),
                Err(status) => Ok((status, begun.elapsed())),
            }
        })
        .await;
        let (status, took) = refused;
        assert_eq!(status.code(), Code::Unavailable, "{status}");
        let message = status.message();
        for part in ["this node's data may be ", "allows 200ms"] {
            assert!(message.contains(part), "{message}");
        }
        assert!(took < DEADLINE, "{took:?}");
        for all in [false, true] {
            let (staleness, value) = ask(kv(), read(None, all)).await.unwrap();
            assert!(
                staleness.is_some_and(|age| age > Duration::from_millis(200)),
                "{staleness:?}"
            );
            assert!(staleness.is_some_and(|age| age < paused.elapsed() + PATIENCE));
            assert_eq!(value, 1);
            assert!(ask(kv(), read(Some("1h"), all)).await.is_ok());
        }
        for other in cluster.others(cut) {
            cluster.node(other).resume();
        }
        until_ok("a leader", async || {
            ask(kv(), read(Some("0ms"), false)).await
        })
        .await;
    });
}

/// Each value of the counter, with the time at which its writer got the acknowledgement.
#[derive(Default)]
struct Acknowledged(Mutex<Vec<(Instant, u64)>>);

impl Acknowledged {
    /// Returns the last value that was acknowledged at or before `at`.
    fn by(&self, at: Option<Instant>) -> u64 {
        let acknowledged = self.0.lock();
        let before = acknowledged.partition_point(|(when, _)| Some(*when) <= at);
        before.checked_sub(1).map_or(0, |last| acknowledged[last].1)
    }
}

/// Counts the outcomes of the reads on one node.
#[derive(Debug, Default)]
struct Outcomes {
    answered: AtomicU64,
    /// Reads that returned a value older than the latest acknowledged write.
    stale: AtomicU64,
    refused: AtomicU64,
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn no_answer_is_older_than_it_says_or_may_be_while_leaders_die_and_hang() {
        run_alone(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let acknowledged = Arc::new(Acknowledged::default());
            let over = Arc::new(AtomicBool::new(false));
            let mut tasks = JoinSet::new();
            let client = cluster.client(1).await;
            tasks.spawn({
                let (acknowledged, over) = (acknowledged.clone(), over.clone());
                async move {
                    for value in 1.. {
                        if over.load(Ordering::Relaxed) {
                            return;
                        }
                        client.put(KEY, value.to_string()).await.unwrap();
                        acknowledged.0.lock().push((Instant::now(), value));
                    }
                }
            });
            let outcomes: Vec<Arc<Outcomes>> = (0..3).map(|_| Arc::default()).collect();
            for (node, outcomes) in cluster.nodes.iter().zip(&outcomes) {
                for _ in 0..4 {
                    let mut rng = StdRng::seed_from_u64(rng.random());
                    let (acknowledged, over) = (acknowledged.clone(), over.clone());
                    let (kv, outcomes) = (node.kv(), outcomes.clone());
                    tasks.spawn(async move {
                        while !over.load(Ordering::Relaxed) {
                            let max_ms = [0, 5, 50, 300, 2_000][rng.random_range(0..5)];
                            let max = format!("{max_ms}ms");
                            let sent = Instant::now();
                            let latest = acknowledged.by(Some(sent));
                            let answer =
                                ask(kv.clone(), read(Some(&max), rng.random_bool(0.2))).await;
                            let Ok((Some(staleness), value)) = answer else {
                                outcomes.refused.fetch_add(1, Ordering::Relaxed);
                                tokio::time::sleep(Duration::from_millis(5)).await;
                                continue;
                            };
                            assert!(staleness <= Duration::from_millis(max_ms), "{staleness:?}");
                            let due = acknowledged.by(sent.checked_sub(staleness));
                            assert!(
                                value >= due,
                                "{value} was read, and {due} was acknowledged {staleness:?} before"
                            );
                            outcomes.answered.fetch_add(1, Ordering::Relaxed);
                            outcomes
                                .stale
                                .fetch_add(u64::from(value < latest), Ordering::Relaxed);
                        }
                    });
                }
            }
            for round in 0..4 {
                let before = acknowledged.by(Some(Instant::now()));
                until("writes go on", PATIENCE, async || {
                    let more = acknowledged.by(Some(Instant::now())) - before;
                    ensure(more >= 100, &more)
                })
                .await;
                let leader = cluster.leader().await;
                if round % 2 == 0 {
                    cluster.node(leader).pause();
                    cluster.leader_among(&cluster.others(leader)).await;
                    cluster.node(leader).resume();
                } else {
                    cluster.node_mut(leader).kill9();
                    cluster.leader_among(&cluster.others(leader)).await;
                    cluster.node_mut(leader).start();
                }
                cluster.until_leaders().await;
            }
            over.store(true, Ordering::Relaxed);
            while let Some(ended) = tasks.join_next().await {
                ended.unwrap();
            }
            println!("{outcomes:?}");
            for outcomes in &outcomes {
                assert!(
                    outcomes.answered.load(Ordering::Relaxed) > 100,
                    "{outcomes:?}"
                );
            }
            let stale: u64 = outcomes
                .iter()
                .map(|outcomes| outcomes.stale.load(Ordering::Relaxed))
                .sum();
            assert!(
                stale > 0,
                "every answer was the latest: bounds were not tried"
            );
        });
    }
}
