//! Measures whether the machine is too busy for a timeout to prove anything.

use std::fs;

/// On a starved machine, a thread waits for a core at least this many times as long as it runs.
const WAIT_FACTOR: u64 = 3;

/// How long the calling thread has run, and how long it has waited for a core, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    ran_ns: u64,
    waited_ns: u64,
}

impl Delays {
    /// Returns `None` if the kernel does not count them.
    pub fn now() -> Option<Self> {
        let text = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        let mut numbers = text.split_whitespace().map(|it| it.parse().ok());
        Some(Self {
            ran_ns: numbers.next()??,
            waited_ns: numbers.next()??,
        })
    }

    /// Returns whether the calling thread has starved since `earlier`. Without a measurement, that is possible.
    pub fn has_starved_since(earlier: Option<Self>) -> bool {
        earlier.zip(Self::now()).is_none_or(|(earlier, now)| {
            now.waited_ns - earlier.waited_ns > WAIT_FACTOR * (now.ran_ns - earlier.ran_ns)
        })
    }
}
