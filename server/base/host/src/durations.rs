//! A histogram of the durations of a disk operation, for `/metrics`.

use std::time::Duration;

use prometheus::{Histogram, HistogramOpts, core::Metric, exponential_buckets, proto};

/// A histogram of durations. Recording takes no lock.
#[derive(Debug)]
pub struct Durations(Histogram);

impl Default for Durations {
    fn default() -> Self {
        // etcd's buckets from 1 ms to 8 s, and three below them for fast disks.
        let buckets = exponential_buckets(0.000_125, 2.0, 17).expect("the buckets are valid");
        // The name is a placeholder. The metrics exporter sets the real one.
        let options = HistogramOpts::new("durations", "durations").buckets(buckets);
        Self(Histogram::with_opts(options).expect("the options are valid"))
    }
}

impl Durations {
    /// Records one duration.
    pub fn record(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }

    /// Returns the number of durations, and their sum in seconds.
    pub fn totals(&self) -> (u64, f64) {
        (self.0.get_sample_count(), self.0.get_sample_sum())
    }

    /// Returns the histogram as a Prometheus metric.
    pub fn metric(&self) -> proto::Metric {
        self.0.metric()
    }
}
