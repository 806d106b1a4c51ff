//! Decides whether a replica's disk may take a snapshot. It reads no clock and no disk.
//!
//! The announced size is an estimate, and an older sender announces none. So a snapshot can still fill the disk, and is
//! then refused for a time that doubles. One that only seems too large is tried in the end.

use std::time::Instant;

use crate::limits;

/// What a replica remembers of the snapshots that did not fit.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// Since when the announced sizes have been too large.
    refused_since: Option<Instant>,
    /// The snapshots in a row that have filled the disk.
    overflows: u32,
    not_before: Option<Instant>,
}

impl Room {
    /// Returns whether to take a snapshot now. `fits` tells whether its announced size does.
    pub(super) fn admits(&mut self, fits: bool, now: Instant) -> bool {
        if self.not_before.is_some_and(|at| now < at) {
            return false;
        }
        let since = *self.refused_since.get_or_insert(now);
        let admits = fits || now >= since + limits::SNAPSHOT_NO_SPACE_PAUSE_MAX;
        if admits {
            self.refused_since = None;
        }
        admits
    }

    /// Records that a snapshot has filled the disk.
    pub(super) fn overflowed(&mut self, now: Instant) {
        let factor = 2_u32.saturating_pow(self.overflows);
        let pause = limits::SNAPSHOT_NO_SPACE_PAUSE_MIN.saturating_mul(factor);
        self.not_before = Some(now + pause.min(limits::SNAPSHOT_NO_SPACE_PAUSE_MAX));
        self.overflows = self.overflows.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the seconds of an hour at which a snapshot is taken, if each fills the disk.
    fn attempts(seems_to_fit: bool) -> Vec<u64> {
        let (mut room, start) = (Room::default(), Instant::now());
        let is_taken = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let admits = room.admits(seems_to_fit, now);
            if admits {
                room.overflowed(now);
            }
            admits
        };
        (0..3_600).filter(is_taken).collect()
    }

    #[test]
    fn a_full_disk_gets_ever_fewer_snapshots_but_is_never_given_up() {
        let underestimated = [0, 10, 30, 70, 150, 310, 630, 1_230, 1_830, 2_430, 3_030];
        assert_eq!(attempts(true), underestimated);
        assert_eq!(attempts(false), [600, 1_210, 1_830, 2_470, 3_150]);
    }
}
