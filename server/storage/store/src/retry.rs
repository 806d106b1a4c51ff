//! Retries reads of an engine that fail because of a temporary shortage of file descriptors or memory.

use bytes::Bytes;
use holdfast_host::read_retry::ReadError;
pub(crate) use holdfast_host::read_retry::read;

use crate::engine::{EngineError, Scan};

impl ReadError for EngineError {
    fn is_temporary(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.is_temporary())
    }
}

/// Returns a scan that resumes after its last record when a temporary error occurs.
pub(super) fn scan<'a>(
    open: impl Fn(&[u8], &[u8]) -> Scan<'a> + Send,
    start: Vec<u8>,
    end: Vec<u8>,
) -> impl Iterator<Item = Result<(Bytes, Bytes), EngineError>> + Send {
    let mut records = open(&start, &end);
    // The key is copied into one buffer, because sharing it would allocate for each record.
    let mut resume_at = start;
    std::iter::from_fn(move || {
        let mut is_retry = false;
        let record = read(|| {
            if std::mem::replace(&mut is_retry, true) {
                records = open(&resume_at, &end);
            }
            records.next().transpose()
        });
        if let Ok(Some((key, _))) = &record {
            key[..].clone_into(&mut resume_at);
            resume_at.push(0);
        }
        record.transpose()
    })
}

#[cfg(test)]
mod tests {
    use holdfast_mvcc::{Reader, Write};

    use super::*;
    use crate::{
        flaky_engine::Flaky,
        state::{StateOptions, StateStore},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn the_state_is_read_whole_although_descriptors_run_out() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Flaky::default();
        let options = StateOptions {
            engine: std::sync::Arc::new(disk.clone()),
            ..StateOptions::default()
        };
        let store = StateStore::open(dir.path(), options).unwrap().store;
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
}
