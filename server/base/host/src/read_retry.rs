//! Retries reads that fail because file descriptors or memory are briefly exhausted.
//!
//! A failed read stops its group until a restart. These errors say nothing about the data and are usually temporary, so
//! a read is retried for up to [`limits::READ_RETRY_MAX`]. Writes are never retried, because the effect of a failed
//! write is unknown.

use std::{
    io,
    time::{Duration, Instant},
};

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::limits;

/// A read error that may be temporary.
pub trait ReadError: std::fmt::Display {
    /// Returns whether the same read may succeed later.
    fn is_temporary(&self) -> bool;
}

impl ReadError for io::Error {
    fn is_temporary(&self) -> bool {
        use io::ErrorKind::{Interrupted, OutOfMemory, WouldBlock};
        matches!(self.kind(), Interrupted | OutOfMemory | WouldBlock)
            || matches!(self.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
    }
}

/// Calls `attempt` until it succeeds, its error is permanent, or the time is up. Blocks.
pub fn read<T, E: ReadError>(attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    read_within(limits::READ_RETRY_MAX, attempt)
}

fn read_within<T, E: ReadError>(
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut first_failure = None;
    loop {
        let error = match attempt() {
            Err(error) if error.is_temporary() => error,
            done => return done,
        };
        let since = first_failure.get_or_insert_with(|| {
            tracing::warn!(%error, "a read from the disk failed; trying again");
            Instant::now()
        });
        if since.elapsed() >= timeout {
            return Err(error);
        }
        pause();
    }
}

/// Sleeps between two attempts. Other tasks keep running, because they may free the resources that the read needs.
fn pause() {
    let sleep = || std::thread::sleep(limits::READ_RETRY_PAUSE);
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(sleep),
        _ => sleep(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_bounded_and_only_for_temporary_errors() {
        let attempts = |code| {
            let mut attempts = 0;
            let read = read_within(Duration::from_millis(500), || {
                attempts += 1;
                Err::<(), _>(io::Error::from_raw_os_error(code))
            });
            assert_eq!(read.unwrap_err().raw_os_error(), Some(code));
            attempts
        };
        assert_eq!(attempts(libc::EIO), 1);
        assert!(attempts(libc::ENFILE) > 1);
    }
}
