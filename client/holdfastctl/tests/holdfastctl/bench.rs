//! Tests that benchmarks leave the data of a cluster unchanged.

use crate::cluster::{Cluster, THREE_ZONES};

const SHORT: &str = "--keys 100 --concurrency 4 --duration 300ms --warmup 1ms";
const ALL_KEYS: &str = "holdfastctl get '' --prefix -o table";
const COUNT: &str = "holdfastctl get '' --prefix --count-only";

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn no_workload_changes_or_leaves_a_key() {
        let cluster = Cluster::start(&["a"]);
        cluster.output("holdfastctl put bench/0000000001 mine");
        let before = cluster.output(ALL_KEYS);
        for workload in ["get", "put", "mixed", "txn", "fill"] {
            // Retry, because on a busy machine a short run may end before any request is answered.
            cluster.until_ok(&format!("holdfastctl bench {workload} {SHORT}"));
            assert_eq!(cluster.output(ALL_KEYS), before, "{workload}");
        }
        // The first of these invalid benchmarks fails only after it has written its keys.
        for wrong in [
            "--pids 4294967295",
            "--prefix bench/",
            "--prefix bench/ --overwrite",
            "--prefix ''",
        ] {
            cluster.exits(2, &format!("holdfastctl bench get {SHORT} {wrong}"));
            assert_eq!(cluster.output(ALL_KEYS), before, "{wrong}");
        }
        cluster.output(&format!(
            "holdfastctl bench fill {SHORT} --prefix bench/ --keep --overwrite"
        ));
        assert_eq!(cluster.output(COUNT), "100\n");
    }

    #[test]
    #[ignore = "slow"]
    fn a_signal_is_followed_by_the_cleanup() {
        let cluster = Cluster::start(&THREE_ZONES);
        let contents = format!("{COUNT}; holdfastctl keyspace list | cut -f 1");
        let before = cluster.output(&contents);
        for (workload, signal, code) in [
            ("put", "INT", 130),
            ("get --keys 100000000", "TERM", 143),
            ("fill --keys 100000000", "INT", 130),
            ("zones", "TERM", 143),
        ] {
            let script = format!("holdfastctl bench {workload} --concurrency 16 --duration 1h");
            let start = || cluster.spawn(&script);
            let mut bench = start();
            cluster.until(&contents, |ran| {
                // On a busy machine, `bench zones` may find no node that answers within 5 ms.
                if let Some(status) = bench.0.try_wait().unwrap() {
                    assert_eq!((workload, status.code()), ("zones", Some(2)));
                    bench = start();
                }
                ran.code == 0 && ran.stdout != before
            });
            // Send the signal twice, as `timeout` does.
            cluster.output(&format!("kill -{signal} {0} {0}", bench.0.id()));
            assert_eq!(bench.0.wait().unwrap().code(), Some(code), "{workload}");
            assert_eq!(cluster.output(&contents), before, "{workload}");
        }
    }
}
