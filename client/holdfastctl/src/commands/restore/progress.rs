//! Reports the progress of long work on standard error. Short work prints nothing.

use std::time::{Duration, Instant};

use crate::exit;

const INTERVAL: Duration = Duration::from_secs(2);

/// The time of the last report.
pub struct Progress(Instant);

impl Default for Progress {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Progress {
    /// Prints the line if it is time for one.
    pub fn show(&mut self, line: impl FnOnce() -> String) {
        if self.0.elapsed() >= INTERVAL {
            self.0 = Instant::now();
            exit::warn(line());
        }
    }
}
