//! Measures the latency of writes during a backup, and the time of its restore.
//!
//! `HOLDFAST_TEST_BACKUP_KEYS` sets the number of keys. The bounds are checked only if it is set.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::join_all, stream};
use holdfast_client::{Client, Put};

use super::tool::ctl;
use crate::harness::{Cluster, run_alone};

const VALUE: &[u8] = &[b'v'; 256];
const WRITERS: usize = 16;
const KEYS_PER_TXN: usize = 100;

/// Writes while `work` runs. Returns the 99th percentile of the latency, the number of puts, and the result of `work`.
async fn p99_during<T>(client: &Client, work: impl Future<Output = T>) -> (Duration, usize, T) {
    let is_done = &AtomicBool::new(false);
    let writers = (0..WRITERS).map(async |writer| {
        let mut latencies = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let begun = Instant::now();
            client.put(format!("writer/{writer}"), VALUE).await.unwrap();
            latencies.push(begun.elapsed());
        }
        latencies
    });
    let work = async {
        let result = work.await;
        is_done.store(true, Ordering::Relaxed);
        result
    };
    let (latencies, result) = tokio::join!(join_all(writers), work);
    let mut latencies = latencies.concat();
    latencies.sort();
    (
        latencies[latencies.len() * 99 / 100],
        latencies.len(),
        result,
    )
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn writes_keep_their_latency_during_a_backup_and_its_restore_is_quick() {
        let asked = std::env::var("HOLDFAST_TEST_BACKUP_KEYS").ok();
        let count: usize = asked.as_ref().map_or(2000, |keys| keys.parse().unwrap());
        // The tool is built before the measurement starts.
        holdfast_testing::program("holdfastctl");
        run_alone(async |rng| {
            let cluster = Cluster::start(rng).await;
            let client = &cluster.client(cluster.leader().await).await;
            let fill = async |first: usize| {
                let numbers = first..count.min(first + KEYS_PER_TXN);
                let puts = numbers.map(|number| Put::new(format!("key/{number:09}"), VALUE));
                client.txn().and_then(puts).await.unwrap();
            };
            let firsts = stream::iter((0..count).step_by(KEYS_PER_TXN));
            firsts.for_each_concurrent(8, fill).await;

            let quiet_time = Duration::from_millis((count as u64 / 100).clamp(200, 10_000));
            // Discard the first measurement, during which the storage engine still merges the new keys. A slow baseline
            // would make the backup look better than it is.
            p99_during(client, tokio::time::sleep(quiet_time)).await;
            let (quiet, quiet_puts, ()) = p99_during(client, tokio::time::sleep(quiet_time)).await;
            let begun = Instant::now();
            let (busy, busy_puts, saved) =
                p99_during(client, ctl(&cluster, "snapshot save one")).await;
            let saving = begun.elapsed();
            assert_eq!(saved["keys"], count + WRITERS);
            let begun = Instant::now();
            ctl(&cluster, "snapshot restore one --as copy").await;
            let restoring = begun.elapsed();
            let copy = client.keyspace("copy").unwrap();
            let restored = copy.get("key/").prefix().count_only().await.unwrap();
            assert_eq!(restored.count, count as i64);

            let ratio = busy.as_secs_f64() / quiet.as_secs_f64();
            println!("{count} keys of 256 B, 3 nodes, {WRITERS} writers");
            println!("quiet:   p99 {quiet:.1?} ({quiet_puts} puts in {quiet_time:.1?})");
            println!(
                "backup:  p99 {busy:.1?} ({busy_puts} puts in {saving:.1?}), {ratio:.2} times as long"
            );
            println!("restore: {restoring:.1?}");
            assert!(asked.is_none() || (ratio <= 3.0 && restoring <= Duration::from_secs(60)));
        });
    }
}
