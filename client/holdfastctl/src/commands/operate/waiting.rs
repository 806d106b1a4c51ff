//! Paces a polling loop, ends it at a deadline, and shows its progress on standard error.
//!
//! On a terminal, one line with a progress bar is redrawn. Otherwise a new line is printed for each change.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

use clap::Args;

use crate::{
    args::duration,
    exit::{Code, Failure, warn},
    output,
};

/// The minimum and maximum pause between two polls. The pause grows, because each poll makes a node query all others.
const POLL_INTERVAL: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];
/// The minimum time between two progress lines when the output is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged line is repeated after this time, to show that the command is alive.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
const BAR_WIDTH: usize = 20;

#[derive(Debug, Args)]
pub struct WaitArgs {
    /// Return as soon as the cluster has recorded the change
    #[arg(long)]
    pub no_wait: bool,
    /// Stop waiting after this time, with exit code 7; the cluster continues
    #[arg(long, default_value = "1h", value_parser = duration, value_name = "TIME")]
    pub wait_timeout: Duration,
}

/// The work that a command is still waiting for.
#[derive(Debug, Default)]
pub struct Pending {
    /// A description of what the command waits for, for the progress line.
    pub reason: String,
    pub replicas: Option<Replicas>,
}

impl From<String> for Pending {
    fn from(reason: String) -> Self {
        Self {
            reason,
            replicas: None,
        }
    }
}

/// The progress of replicas that are being moved or are catching up.
#[derive(Debug, Default)]
pub struct Replicas {
    /// The verb for the progress line, such as "moved".
    pub action: &'static str,
    /// The number of replicas that are known to be done. The progress bar also counts replicas that an earlier poll
    /// listed as unfinished, and this one does not.
    pub done: usize,
    /// The unfinished replicas by keyspace, each with its lag in log entries, if known.
    pub left: BTreeMap<String, Option<u64>>,
}

/// Estimates the percentage done and the remaining time from samples of the progress.
#[derive(Default)]
struct Meter {
    total: usize,
    /// The largest lag that was seen in each keyspace. A replica's progress is its current lag relative to this.
    peak_lags: BTreeMap<String, u64>,
    /// The time of the first sample, and the fraction that was done then.
    first: Option<(Instant, f64)>,
}

impl Meter {
    /// Records a sample. Returns the fraction that is done, and a text with the percentage and the remaining time.
    fn read(&mut self, replicas: &Replicas, now: Instant) -> Option<(f64, String)> {
        self.total = self.total.max(replicas.done + replicas.left.len());
        if self.total == 0 {
            return None;
        }
        let done = self.total - replicas.left.len();
        let mut copied = done as f64;
        for (keyspace, lag) in &replicas.left {
            let Some(lag) = *lag else { continue };
            let peak = self.peak_lags.entry(keyspace.clone()).or_default();
            *peak = lag.max(*peak);
            copied += (*peak - lag) as f64 / (*peak).max(1) as f64;
        }
        // Stay below 100%, which would suggest that the wait is over.
        let fraction = (copied / self.total as f64).min(0.99);
        let (total, action, percent) = (self.total, replicas.action, fraction * 100.0);
        let mut text = format!("{percent:.0}%, {done} of {total} replicas {action}");
        let (begun, first) = *self.first.get_or_insert((now, fraction));
        if fraction > first && done < total {
            let seconds = (now - begun).as_secs_f64() * (1.0 - fraction) / (fraction - first);
            let left = Duration::from_secs(seconds.ceil() as u64);
            text += &format!(", about {} left", whole_time(left));
        }
        Some((fraction, text))
    }
}

/// Formats a duration in whole seconds, minutes or hours.
pub fn whole_time(time: Duration) -> String {
    let seconds = time.as_secs_f64().round() as u64;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..10_800 => format!("{} min", (seconds + 30) / 60),
        _ => format!("{} h", (seconds + 1_800) / 3_600),
    }
}

pub struct Waiter {
    title: String,
    begun: Instant,
    timeout: Duration,
    /// The exit code and the advice after a timeout.
    on_timeout: (Code, &'static str),
    meter: Meter,
    /// The last progress line, and when it was shown.
    shown: Option<(String, Instant)>,
    is_terminal: bool,
}

impl Waiter {
    /// Creates a waiter for a change that the cluster carries out by itself, even if the wait times out.
    pub fn new(title: String, timeout: Duration) -> Self {
        let advice = "the cluster continues with the change; run the command again to keep waiting";
        Self {
            title,
            begun: Instant::now(),
            timeout,
            on_timeout: (Code::Unfinished, advice),
            meter: Meter::default(),
            shown: None,
            is_terminal: io::stderr().is_terminal()
                && std::env::var_os("TERM").is_none_or(|term| term != "dumb"),
        }
    }

    pub fn on_timeout(mut self, code: Code, advice: &'static str) -> Self {
        self.on_timeout = (code, advice);
        self
    }

    /// Shows what is pending and sleeps until the next poll. Fails if the time is up.
    pub async fn pause(&mut self, pending: impl Into<Pending>) -> Result<(), Failure> {
        let Pending { reason, replicas } = pending.into();
        let now = Instant::now();
        let waited = now - self.begun;
        if waited >= self.timeout {
            let (title, (code, advice)) = (&self.title, self.on_timeout);
            let time = output::time(self.timeout.as_millis() as u64);
            let message = format!("{title}: gave up after {time}: {reason}\n{advice}");
            return Err(Failure::Stopped(code, message));
        }
        let reading = replicas.and_then(|replicas| self.meter.read(&replicas, now));
        let text = match &reading {
            None => format!("{}: {reason}", self.title),
            Some((_, figures)) => format!("{}: {figures}; {reason}", self.title),
        };
        self.show(text, reading.map(|(fraction, _)| fraction), now);
        let pause = (waited / 20).clamp(POLL_INTERVAL[0], POLL_INTERVAL[1]);
        tokio::time::sleep(pause.min(self.timeout - waited)).await;
        Ok(())
    }

    fn show(&mut self, text: String, fraction: Option<f64>, now: Instant) {
        if self.is_terminal {
            let bar = fraction.map_or_else(String::new, |fraction| {
                let full = "#".repeat((fraction * BAR_WIDTH as f64) as usize);
                format!("[{full:-<BAR_WIDTH$}] ")
            });
            // The terminal must not wrap the line: a carriage return only reaches the start of the last row.
            let _ = write!(io::stderr(), "\r\x1b[K\x1b[?7l{bar}{text}\x1b[?7h");
        } else {
            let is_due = self.shown.as_ref().is_none_or(|(last, at)| {
                let age = now - *at;
                age >= REPEAT_INTERVAL || (*last != text && age >= LINE_INTERVAL)
            });
            if !is_due {
                return;
            }
            warn(&text);
        }
        self.shown = Some((text, now));
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if self.is_terminal && self.shown.is_some() {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_whole_replicas_and_the_part_of_a_copy() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        let mut read = |seconds, left: &[(&str, Option<u64>)]| {
            let replicas = Replicas {
                action: "moved",
                done: 0,
                left: left.iter().map(|(k, lag)| (k.to_string(), *lag)).collect(),
            };
            let now = start + Duration::from_secs(seconds);
            meter.read(&replicas, now).map(|(_, text)| text)
        };
        assert_eq!(read(0, &[]), None);
        let texts = [
            read(0, &[("a", Some(800)), ("b", None)]),
            read(10, &[("a", Some(400)), ("b", None)]),
            read(20, &[("b", None)]),
            read(40, &[]),
        ];
        let expected = [
            "0%, 0 of 2 replicas moved",
            "25%, 0 of 2 replicas moved, about 30 s left",
            "50%, 1 of 2 replicas moved, about 20 s left",
            "99%, 2 of 2 replicas moved",
        ];
        assert_eq!(texts.map(Option::unwrap), expected);
    }
}
