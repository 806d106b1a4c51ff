//! Tells the failure detector when applying waits for a disk that makes no progress.
//!
//! Under heavy load, applying also waits for a healthy disk, for as long as a flush or a merge takes. Another
//! leader would do no better. So a wait is a stall only while the size of the database does not change.

use std::convert::Infallible;

use super::shared::Shared;
use crate::limits;

/// Reports a stall while the size of the database does not change. Every caller that waits for a flush to free memory
/// polls this future.
pub(super) async fn watch(database: &Shared) -> Infallible {
    let _one_for_all_groups = database.stall_watch.lock().await;
    let mut known = None;
    loop {
        let _stalled = database.options.stall_monitor.applies();
        loop {
            tokio::time::sleep(limits::STATE_PROGRESS_POLL_INTERVAL).await;
            let engine = database.engine.clone();
            // This call may hang if the disk hangs. A measurement that hangs or fails counts as no progress.
            let size = tokio::task::spawn_blocking(move || engine.disk_bytes()).await;
            if let Ok(Ok(size)) = size
                && known.replace(size).is_some_and(|before| before != size)
            {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        time::{Duration, Instant},
    };

    use bytes::Bytes;
    use holdfast_host::Part;

    use super::super::{
        StateOptions, StateStore,
        tests::{options, put},
    };
    use crate::flaky_engine::Flaky;

    #[tokio::test]
    async fn waiting_for_a_flush_is_a_stall_only_without_disk_progress() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Flaky::default();
        disk.freeze(true);
        let options = StateOptions {
            table_bytes_max: 1_000,
            ..options(disk.clone())
        };
        let monitor = options.stall_monitor.clone();
        let store = StateStore::open(dir.path(), options).unwrap().store;
        for index in 1..=2 {
            store.write(vec![put("k", &"x".repeat(1_000))]).unwrap();
            store.mark_applied(index, Bytes::new()).unwrap();
        }
        let mut waiting = pin!(store.wait_for_capacity());
        let stall = || monitor.worst(Instant::now());
        let poll = || tokio::time::sleep(Duration::from_millis(5));
        let observed = tokio::time::timeout(Duration::from_secs(20), async {
            let sick = Some((Part::Apply, holdfast_host::limits::SICK_AFTER));
            while stall() < sick {
                poll().await;
            }
            // Simulate progress: a merge writes files while the flush still waits.
            while stall() >= sick {
                disk.grow();
                poll().await;
            }
        });
        let observed = tokio::select! {
            observed = observed => observed.is_ok(),
            _ = &mut waiting => false,
        };
        disk.freeze(false);
        assert!(observed, "{:?}", stall());
        waiting.await.unwrap();
        assert_eq!(stall(), None);
    }
}
