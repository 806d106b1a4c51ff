//! Replaces `base2histogram`, in which openraft keeps statistics that Holdfast never reads.
//!
//! The first histogram of that crate builds tables of 25 MiB, which is more than the rest of an empty node needs.
//! openraft has no feature that turns its statistics off. Remove this crate when it has one, or when the tables are small.

use std::{fmt, marker::PhantomData};

/// A histogram that stays empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates the histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Ignores a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Ignores several equal samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the percentiles of no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The number of samples, and their percentiles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "each name is that of a percentile")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NOT_RECORDED)
    }
}

/// A chart that stays empty.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates the chart.
    pub fn new() -> Self {
        Self
    }

    /// Ignores a histogram.
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }

    /// Returns the text that stands for the chart.
    pub fn detailed(&self) -> &'static str {
        NOT_RECORDED
    }
}

const NOT_RECORDED: &str = "not recorded";
