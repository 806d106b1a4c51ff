//! A node's counters that are updated when an event happens. A request costs a few atomic additions.

use holdfast_detector::{Report, State};
use holdfast_net::addresses::UsedAddresses;
use prometheus::{
    HistogramOpts, HistogramVec, IntCounter, IntGauge, Registry, core::Collector,
    exponential_buckets,
};

/// The `expect` message for creating or registering a metric, which cannot fail.
pub const VALID: &str = "names, labels and buckets of metrics are constant, valid and distinct";

/// Counters of the bytes received and sent on client connections.
#[derive(Clone)]
#[expect(missing_docs, reason = "each metric has its help text")]
pub struct Traffic {
    pub received: IntCounter,
    pub sent: IntCounter,
}

/// A node's Prometheus registry, and the counters that are updated as events happen.
#[expect(missing_docs, reason = "each metric has its help text")]
pub struct Metrics {
    pub registry: Registry,
    pub traffic: Traffic,
    pub used_addresses: UsedAddresses,
    pub proposals_failed: IntCounter,
    pub leader_changes: IntCounter,
    pub health_successes: IntCounter,
    pub health_failures: IntCounter,
    pub ranges: IntCounter,
    round_trips: HistogramVec,
    watch_streams: IntGauge,
}

/// A guard that decrements a gauge when it is dropped.
pub struct Open(IntGauge);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Adds a new metric to `registry`, and returns it.
pub fn register<C>(registry: &Registry, collector: prometheus::Result<C>) -> C
where
    C: Collector + Clone + 'static,
{
    let collector = collector.expect(VALID);
    registry.register(Box::new(collector.clone())).expect(VALID);
    collector
}

impl Default for Metrics {
    fn default() -> Self {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
        let round_trips = HistogramOpts::new(
            "etcd_network_peer_round_trip_time_seconds",
            "Round trip to another node, sampled from the failure detector.",
        );
        let round_trips = round_trips.buckets(exponential_buckets(0.0001, 2.0, 16).expect(VALID));
        Self {
            traffic: Traffic {
                received: counter(
                    "etcd_network_client_grpc_received_bytes_total",
                    "Bytes received on the client port.",
                ),
                sent: counter(
                    "etcd_network_client_grpc_sent_bytes_total",
                    "Bytes sent on the client port.",
                ),
            },
            used_addresses: UsedAddresses::default(),
            proposals_failed: counter(
                "etcd_server_proposals_failed_total",
                "Writes that were refused before consensus or got no answer from it.",
            ),
            leader_changes: counter(
                "etcd_server_leader_changes_seen_total",
                "Leader changes that this node has seen in the keyspace default.",
            ),
            health_successes: counter("etcd_server_health_success", "Passed probes of /health."),
            health_failures: counter("etcd_server_health_failures", "Failed probes of /health."),
            ranges: counter(
                "etcd_mvcc_range_total",
                "Range calls that this node has received.",
            ),
            round_trips: register(&registry, HistogramVec::new(round_trips, &["To"])),
            watch_streams: register(
                &registry,
                IntGauge::new(
                    "etcd_debugging_mvcc_watch_stream_total",
                    "Open watch streams.",
                ),
            ),
            registry,
        }
    }
}

impl Metrics {
    /// Counts a watch stream as open until the result is dropped.
    pub fn open_watch_stream(&self) -> Open {
        self.watch_streams.inc();
        Open(self.watch_streams.clone())
    }

    /// Records the current round-trip time to each reachable peer in the histogram.
    pub fn sample_round_trips(&self, me: u64, reports: &[Report]) {
        for report in reports.iter().filter(|report| report.node != me) {
            if let (State::Alive | State::Sick(_), Some(time)) = (report.state, report.round_trip) {
                let to = [format!("{:x}", report.node)];
                let histogram = self.round_trips.with_label_values(&to);
                histogram.observe(time.as_secs_f64());
            }
        }
    }
}
