//! Checks the system clock. Both engines panic if the clock is before 1970. This check returns an error that names the
//! clock, so that the failure is not mistaken for a damaged disk.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use super::engine::EngineError;

#[cfg(test)]
thread_local! {
    /// Replaces the system clock for the thread of a test.
    pub(super) static FAKE: std::cell::Cell<Option<SystemTime>> = const { std::cell::Cell::new(None) };
}

/// Fails if the system clock is before 1970. The error names `dir`.
pub(super) fn check(dir: &Path) -> Result<(), EngineError> {
    let now = SystemTime::now();
    #[cfg(test)]
    let now = FAKE.get().unwrap_or(now);
    let Err(before) = now.duration_since(SystemTime::UNIX_EPOCH) else {
        return Ok(());
    };
    let why = format!(
        "the system clock is {} s before 1970-01-01, which the storage engine does not support; \
         set the clock and start the node again. The data is intact",
        before.duration().as_secs()
    );
    Err(EngineError::io(dir, io::Error::other(why)))
}
