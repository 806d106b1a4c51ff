//! Reports the progress of long work on standard error. Short work prints nothing.

use std::time::{Duration, Instant};

use crate::{commands::progress_line::ProgressLine, exit};

const INTERVAL: Duration = Duration::from_secs(2);

/// Limits the rate of progress lines. Holds the time of the last line.
pub struct Progress(Instant);

impl Default for Progress {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Progress {
    /// Returns a function that reports how many keys of a backup have been checked.
    pub fn of_check() -> impl FnMut(u64) + Send {
        let mut progress = Self::default();
        move |keys| progress.show(|| format!("checked {keys} keys"))
    }

    /// Prints the line if `INTERVAL` has passed since the last one.
    pub fn show(&mut self, line: impl FnOnce() -> String) {
        if self.0.elapsed() >= INTERVAL {
            self.0 = Instant::now();
            exit::warn(line());
        }
    }
}

/// Shows a progress bar for the load of one keyspace.
pub struct Loading {
    began: Instant,
    shown_at: Instant,
    line: ProgressLine,
}

impl Loading {
    pub fn begin() -> Self {
        Self {
            began: Instant::now(),
            shown_at: Instant::now(),
            line: ProgressLine::default(),
        }
    }

    pub fn show(&mut self, keyspace: &str, keys: u64, all_keys: u64) {
        if self.shown_at.elapsed() >= INTERVAL {
            self.shown_at = Instant::now();
            let progress = holdfast_units::Progress::after(self.began.elapsed(), keys, all_keys);
            let figures = progress.describe(|count| format!("{count} keys"));
            let text = format!("restoring {keyspace}: {figures}");
            self.line.show(text, Some(progress.fraction()));
        }
    }
}
