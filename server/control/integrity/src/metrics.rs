//! The metrics `holdfast_integrity_*`, and the offsets of clocks.

use std::collections::BTreeMap;

use prometheus::{
    Counter, GaugeVec, IntCounter, IntGauge, Opts, core::Collector, proto::MetricFamily,
};

const VALID: &str = "the names of metrics are constant and valid";

pub(crate) struct Metrics {
    pub(crate) checks: IntCounter,
    pub(crate) passes: IntCounter,
    pub(crate) mismatches: IntCounter,
    pub(crate) quarantines: IntCounter,
    pub(crate) cpu_seconds: Counter,
}

impl Default for Metrics {
    fn default() -> Self {
        let counter = |name: &str, help: &str| {
            IntCounter::new(format!("holdfast_integrity_{name}_total"), help).expect(VALID)
        };
        let cpu_seconds = Counter::new(
            "holdfast_integrity_cpu_seconds_total",
            "CPU time used to hash replicas.",
        );
        Self {
            checks: counter("checks", "Ranges that this node has compared as a leader."),
            passes: counter(
                "passes",
                "Passes over a whole keyspace that found all replicas equal.",
            ),
            mismatches: counter("mismatches", "Ranges in which replicas differed."),
            quarantines: counter("quarantines", "Quarantines of replicas on this node."),
            cpu_seconds: cpu_seconds.expect(VALID),
        }
    }
}

impl Metrics {
    pub(crate) fn collect(&self, quarantined: usize, mismatched: usize) -> Vec<MetricFamily> {
        let gauge = |name: &str, help: &str, value: usize| {
            let gauge = IntGauge::new(format!("holdfast_integrity_{name}"), help).expect(VALID);
            gauge.set(value as i64);
            gauge.collect()
        };
        let families = [
            self.checks.collect(),
            self.passes.collect(),
            self.mismatches.collect(),
            self.quarantines.collect(),
            self.cpu_seconds.collect(),
            gauge(
                "quarantined_replicas",
                "Replicas on this node that wait to be rebuilt.",
                quarantined,
            ),
            gauge(
                "mismatched_keyspaces",
                "Keyspaces led by this node whose replicas differed and have not been found equal since.",
                mismatched,
            ),
        ];
        families.into_iter().flatten().collect()
    }
}

pub(crate) fn clock_offsets(offsets: &BTreeMap<u64, f64>) -> Vec<MetricFamily> {
    let help = "Seconds by which the wall clock of another node is ahead, beyond the round trip.";
    let gauges = GaugeVec::new(
        Opts::new("holdfast_peer_clock_offset_seconds", help),
        &["node"],
    );
    let gauges = gauges.expect(VALID);
    for (node, offset) in offsets {
        gauges.with_label_values(&[node.to_string()]).set(*offset);
    }
    gauges.collect()
}
