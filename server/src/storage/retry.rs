//! Repeats reads that fail because file descriptors or memory are short for a moment.
//!
//! A failed read stops its group until a restart. These errors say nothing about the data and usually pass, so a
//! read is repeated for up to [`limits::READ_RETRY_MAX`]. Writes are never repeated: the effect of a failed write
//! is unknown.

use std::{
    io,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::engine::{Engine, EngineError};
use crate::limits;

/// An error of a read.
pub(super) trait ReadError: std::fmt::Display {
    /// Whether the same read may succeed later.
    fn is_temporary(&self) -> bool;
}

impl ReadError for io::Error {
    fn is_temporary(&self) -> bool {
        use io::ErrorKind::{Interrupted, OutOfMemory, WouldBlock};
        matches!(self.kind(), Interrupted | OutOfMemory | WouldBlock)
            || matches!(self.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
    }
}

impl ReadError for EngineError {
    fn is_temporary(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.is_temporary())
    }
}

/// Calls `attempt` until it succeeds, its error is permanent, or the time is up. Blocks.
pub(super) fn read<T, E: ReadError>(attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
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

/// Sleeps and lets other tasks run: they may free what the read needs.
fn pause() {
    let sleep = || std::thread::sleep(limits::READ_RETRY_PAUSE);
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(sleep),
        _ => sleep(),
    }
}

/// [`Engine::scan`] that continues behind its last record after a temporary error.
pub(super) fn scan(
    engine: &dyn Engine,
    start: Vec<u8>,
    end: Vec<u8>,
) -> impl Iterator<Item = Result<(Bytes, Bytes), EngineError>> + Send {
    let mut records = engine.scan(&start, &end);
    let mut last: Option<Bytes> = None;
    std::iter::from_fn(move || {
        let mut is_retry = false;
        let record = read(|| {
            if std::mem::replace(&mut is_retry, true) {
                let behind_last = last.as_ref().map(|key| [key, &[0][..]].concat());
                records = engine.scan(behind_last.as_ref().unwrap_or(&start), &end);
            }
            records.next().transpose()
        });
        if let Ok(Some((key, _))) = &record {
            last = Some(key.clone());
        }
        record.transpose()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use holdfast_mvcc::{Reader, Write};

    use super::*;
    use crate::{
        raft::scripted,
        storage::{flaky_engine::Flaky, log::files::File},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn the_state_is_read_whole_although_descriptors_run_out() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Flaky::default();
        let store = scripted::open_state_on(dir.path(), disk.clone());
        let keys = ["a", "b", "b\0", "c", "d"].map(Bytes::from);
        let writes = keys.iter().map(|key| Write {
            key: key.clone(),
            value: Some(key.clone()),
        });
        store.write(writes.collect()).unwrap();
        store.mark_applied(1, Bytes::new()).unwrap();
        store.flush().await.unwrap();
        let view = store.view();
        disk.fail_reads();
        assert_eq!(view.get(b"c").unwrap().unwrap(), "c");
        disk.fail_reads();
        let found: Vec<_> = view.scan(b"a", b"z").map(|r| r.unwrap().0).collect();
        assert_eq!(found, keys);
        store.mark_applied(2, Bytes::new()).unwrap();
    }

    /// A read-only file of one byte, whose first read fails.
    struct ShortOfMemory(AtomicBool);

    impl File for ShortOfMemory {
        fn len(&self) -> io::Result<u64> {
            Ok(1)
        }

        fn read_at(&self, buffer: &mut [u8], _: u64) -> io::Result<usize> {
            if self.0.swap(false, Ordering::Relaxed) {
                return Err(io::Error::from_raw_os_error(libc::ENOMEM));
            }
            buffer[0] = 7;
            Ok(1)
        }

        fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn allocate(&self, _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_log_file_is_read_although_memory_runs_out() {
        let (file, mut byte) = (ShortOfMemory(true.into()), [0]);
        file.read_exact_at(&mut byte, 0).unwrap();
        assert_eq!(byte, [7]);
    }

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
