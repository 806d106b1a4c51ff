//! Background tasks of a group: purging its log, and garbage collection of superseded versions.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use super::{Group, versions};
use crate::limits;

/// How much of the log stays behind the checkpoint, for followers that were away.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Entries kept.
    pub log_entries_max: u64,
    /// Bytes kept.
    pub log_bytes_max: u64,
}

/// Bytes of a group that stay in the log while the disk is nearly full: the log gives way before
/// anything is refused for longer than need be.
const SHORT_LOG_BYTES: u64 = 1024 * 1024;
/// Interval between two looks at the log.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn spawn(group: &Arc<Group>, retention: Retention) {
    tokio::spawn(purge(Arc::downgrade(group), retention));
    tokio::spawn(collect_garbage(Arc::downgrade(group)));
    tokio::spawn(versions::raise(Arc::downgrade(group)));
}

/// Index up to which the log may go, if it is worth it: with a tenth of slack, so that a
/// checkpoint is not made for a handful of entries.
fn purge_target(retention: Retention, first: u64, applied: u64, bytes: u64) -> Option<u64> {
    let held = (applied + 1).saturating_sub(first);
    let entries_max = retention.log_entries_max;
    if held > entries_max + entries_max / 10 {
        return Some(applied.saturating_sub(entries_max));
    }
    if bytes > retention.log_bytes_max {
        return half_target(first, applied);
    }
    None
}

/// Index up to which the log may go that is purged up to `target`, if all after `needed_after` is to stay.
fn sparing(retention: Retention, target: u64, needed_after: Option<u64>, held: (u64, u64)) -> u64 {
    match needed_after {
        Some(index) if !is_too_much(retention, held) => target.min(index),
        _ => target,
    }
}

/// Whether so many entries and bytes are held that no follower is worth more.
fn is_too_much(retention: Retention, (entries, bytes): (u64, u64)) -> bool {
    let factor = limits::LOG_FOR_SNAPSHOTS_FACTOR;
    entries > retention.log_entries_max.saturating_mul(factor)
        || bytes > retention.log_bytes_max.saturating_mul(factor)
}

/// Entries differ in size; half of them is about half of the bytes. One entry stays.
fn half_target(first: u64, applied: u64) -> Option<u64> {
    let held = (applied + 1).saturating_sub(first);
    (held > 1).then(|| first + held / 2)
}

/// Looks at the log when something was applied, or room became short, and at most so often. What could not
/// be purged is tried again.
async fn purge(group: Weak<Group>, retention: Retention) {
    let Some((mut published, mut short)) = group
        .upgrade()
        .map(|group| (group.raft.shared().watch(), group.raft.room().watch()))
    else {
        return;
    };
    loop {
        published.now();
        let is_short = *short.borrow_and_update();
        let settled = {
            let Some(group) = group.upgrade() else {
                return;
            };
            if group.leadership().borrow().stopped.is_some() {
                return;
            }
            group.raft.remove_abandoned_spool().await;
            group.purge_if_due(retention, is_short).await
        };
        if settled {
            tokio::select! {
                changed = published.changed() => if changed.is_err() {
                    return;
                },
                changed = short.changed() => if changed.is_err() {
                    return;
                },
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Group {
    /// Purges what need not stay. Whether nothing is left to do until something happens.
    async fn purge_if_due(&self, retention: Retention, short: bool) -> bool {
        let Some(applied) = self.read().0.index else {
            return true;
        };
        let first = self.log_bounds().0;
        let live_bytes = self.live_log_bytes();
        let target = purge_target(retention, first, applied, live_bytes);
        let target = target.or_else(|| {
            let worth_it = short && live_bytes > SHORT_LOG_BYTES;
            worth_it.then(|| half_target(first, applied)).flatten()
        });
        let Some(target) = target else {
            return true;
        };
        let held = ((applied + 1).saturating_sub(first), live_bytes);
        if short || is_too_much(retention, held) {
            // Else one that confirms more slowly than clients write would hold it for ever.
            self.raft.leave_behind(target);
        }
        let upto = match short {
            true => target,
            false => sparing(retention, target, self.raft.needed_after(), held),
        };
        if upto < first {
            return false;
        }
        match self.raft.checkpoint_and_purge(upto).await {
            Ok(()) => tracing::debug!(group = self.id(), upto, "log purged"),
            Err(e) => tracing::warn!(group = self.id(), upto, error = %e, "log not purged"),
        }
        false
    }
}

async fn collect_garbage(group: Weak<Group>) {
    let Some(mut published) = group.upgrade().map(|g| g.raft.shared().watch()) else {
        return;
    };
    loop {
        let (is_left, collected) = {
            let Some(group) = group.upgrade() else {
                return;
            };
            let compact = published.now().revisions.compact;
            let mut is_left = false;
            if compact > *group.collected.borrow() {
                loop {
                    if group.raft.shared().store().wait_for_room().await.is_err() {
                        return;
                    }
                    match group.raft.gc_step(limits::GC_STEP_RECORDS_MAX).await {
                        Ok(true) => tokio::task::yield_now().await,
                        Ok(false) => break,
                        Err(_) => return,
                    }
                }
                let done = group.raft.collected_to().await.unwrap_or(-1);
                group.collected.send_replace(done);
                is_left = done < compact;
            }
            (is_left, *group.collected.borrow())
        };
        if is_left {
            // A snapshot in progress holds the rest back.
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        // Another compaction may have come meanwhile.
        if published
            .until(|now| now.revisions.compact > collected)
            .await
            .is_err()
        {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Retention = Retention {
        log_entries_max: 1000,
        log_bytes_max: 1 << 20,
    };

    #[test]
    fn the_log_is_purged_with_slack_and_by_bytes() {
        assert_eq!(purge_target(KEEP, 0, 1050, 0), None, "within the slack");
        assert_eq!(purge_target(KEEP, 0, 1200, 0), Some(200));
        assert_eq!(purge_target(KEEP, 100, 200, 2 << 20), Some(150));
        assert_eq!(
            purge_target(KEEP, 200, 200, 2 << 20),
            None,
            "one entry stays"
        );
    }

    #[test]
    fn what_follows_a_snapshot_on_its_way_stays_up_to_a_bound() {
        let up_to = |needed_after, held| sparing(KEEP, 500, needed_after, held);
        assert_eq!(up_to(None, (1_500, 0)), 500);
        assert_eq!(up_to(Some(300), (1_500, 0)), 300);
        assert_eq!(up_to(Some(900), (1_500, 0)), 500);
        assert_eq!(up_to(Some(300), (4_001, 0)), 500);
        assert_eq!(up_to(Some(300), (1_500, (4 << 20) + 1)), 500);
    }
}
