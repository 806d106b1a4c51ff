//! Tracks free disk space, and decides when to refuse writes that grow the data.
//!
//! ```text
//!   free space of a file system
//!   ├── slack ──┤── unflushed ─┤─────── reserve ───────┤
//!               ▲              (unflushed: the space that the memory tables will need)
//!               └ below 0, the node is short of space until the slack is a quarter of the reserve
//! ```
//!
//! A node that is short of space refuses such writes. The reserve leaves space for deletions, compactions, votes and
//! the flush of acknowledged data. The node accepts writes again by itself when space is free.
//!
//! A follower cannot refuse writes that its leader has accepted. So every node reports to its leaders whether it is
//! short of space. A leader accepts growth while the voters with enough space form a quorum.

use std::{
    collections::BTreeSet,
    ffi::CString,
    io,
    os::unix::ffi::OsStrExt,
    path::Path,
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::watch;

/// The disk space that flushing one byte of a memory table may need. The engine writes the batch in addition to its
/// records, and rewrites pages before it frees the old ones.
const BYTES_ON_DISK_PER_TABLE_BYTE: u64 = 4;
/// The disk space that is assumed for each proposed byte until free space is measured again: its copy in the log, plus
/// its flush to the engine.
const BYTES_ON_DISK_PER_PROPOSED_BYTE: u64 = 1 + BYTES_ON_DISK_PER_TABLE_BYTE;
/// The reserve is at most the file system's size divided by this, so that small file systems stay usable.
const RESERVE_FRACTION: u64 = 4;
/// A node that is short of space accepts writes again when its spare space reaches the reserve divided by this. Spare
/// space is the free space minus the reserve and the unflushed data.
const HYSTERESIS_FRACTION: u64 = 4;

/// The current size and free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The free disk space that this process may still use, in bytes.
    pub free: u64,
    /// The size of the file system, in bytes.
    pub total: u64,
}

impl Space {
    /// Measures the file system that holds `path`. The kernel answers from memory, without disk I/O.
    pub fn of(path: &Path) -> io::Result<Self> {
        let path = CString::new(path.as_os_str().as_bytes()).map_err(io::Error::other)?;
        // SAFETY: all zeros are a valid `statvfs`, which is a struct of numbers.
        let mut stat: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: the path ends with a zero byte, and `stat` is writable; both outlive the call.
        if unsafe { libc::statvfs(path.as_ptr(), &mut stat) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Self {
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }
}

/// A transition into or out of a shortage of disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceChange {
    /// The node has become short of disk space.
    Short,
    /// The node has enough disk space again.
    Enough,
}

/// The disk space of a node, and what its peers reported about theirs. All groups of the node share it.
#[derive(Debug)]
pub struct DiskSpace {
    reserve_bytes: u64,
    /// The estimated bytes that may still be written before the reserve is reached. Each check of the disk resets it.
    slack: AtomicI64,
    short: watch::Sender<bool>,
    /// The peers that reported a shortage of space in their last response to a present leader on this node.
    short_peers: Mutex<BTreeSet<u64>>,
    any_short_peer: AtomicBool,
}

impl DiskSpace {
    /// Creates a tracker. It assumes enough space until the first [`Self::record_measurement`].
    pub fn new(reserve_bytes: u64) -> Self {
        Self {
            reserve_bytes,
            slack: AtomicI64::new(i64::MAX),
            short: watch::Sender::new(false),
            short_peers: Mutex::default(),
            any_short_peer: AtomicBool::new(false),
        }
    }

    /// Returns the bytes that are kept free on a file system of size `total`.
    pub fn reserve(&self, total: u64) -> u64 {
        self.reserve_bytes.min(total / RESERVE_FRACTION)
    }

    /// Records a measurement of the file systems that the node writes to, and of the bytes in memory tables.
    pub fn record_measurement(&self, spaces: &[Space], table_bytes: u64) -> Option<SpaceChange> {
        let unflushed = table_bytes.saturating_mul(BYTES_ON_DISK_PER_TABLE_BYTE);
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let mut short = false;
        let mut enough = true;
        let mut slack = i64::MAX;
        for space in spaces {
            let reserve = self.reserve(space.total);
            let left = signed(space.free) - signed(reserve.saturating_add(unflushed));
            slack = slack.min(left);
            short |= left < 0;
            enough &= left >= signed(reserve / HYSTERESIS_FRACTION);
        }
        self.slack.store(slack, Ordering::Relaxed);
        let was = *self.short.borrow();
        let now = if was { !enough } else { short };
        if now != was {
            self.short.send_replace(now);
        }
        match (was, now) {
            (false, true) => Some(SpaceChange::Short),
            (true, false) => Some(SpaceChange::Enough),
            _ => None,
        }
    }

    /// Subtracts a proposal from the estimated free space. Many proposals may arrive between two checks of the disk.
    pub fn take(&self, bytes: usize) {
        self.take_stored((bytes as u64).saturating_mul(BYTES_ON_DISK_PER_PROPOSED_BYTE));
    }

    /// Subtracts `bytes` from the estimated free space, for data that is about to be written to disk only once.
    pub fn take_stored(&self, bytes: u64) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let before = self
            .slack
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |slack| {
                Some(slack.saturating_sub(bytes))
            });
        debug_assert!(before.is_ok(), "the update always gives a value");
    }

    /// Returns whether this node must refuse writes that add data, by its latest estimate.
    pub fn is_short(&self) -> bool {
        *self.short.borrow() || self.slack.load(Ordering::Relaxed) < 0
    }

    /// Returns whether `bytes` fit on the disk without using the reserve, by the latest estimate.
    pub fn fits(&self, bytes: u64) -> bool {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        !self.is_short() && self.slack.load(Ordering::Relaxed) >= bytes
    }

    /// Returns a receiver that tells whether the node is short of space. Only measurements update it.
    pub fn watch(&self) -> watch::Receiver<bool> {
        self.short.subscribe()
    }

    /// Returns whether the space left before the disk reserve is less than the memory tables may need. They should then
    /// be flushed early, while they are small.
    pub fn is_tight(&self, table_bytes: u64) -> bool {
        let unflushed = table_bytes.saturating_mul(BYTES_ON_DISK_PER_TABLE_BYTE);
        self.slack.load(Ordering::Relaxed) < i64::try_from(unflushed).unwrap_or(i64::MAX)
    }

    /// Records whether a peer reported that it is short of disk space.
    pub fn peer_is_short(&self, peer: u64, short: bool) {
        if !short && !self.any_short_peer.load(Ordering::Relaxed) {
            return;
        }
        let mut peers = self.short_peers.lock();
        if short {
            peers.insert(peer);
        } else {
            peers.remove(&peer);
        }
        self.any_short_peer
            .store(!peers.is_empty(), Ordering::Relaxed);
    }

    /// Returns the peers that have reported a shortage of space.
    pub fn short_peers(&self) -> BTreeSet<u64> {
        if !self.any_short_peer.load(Ordering::Relaxed) {
            return BTreeSet::new();
        }
        self.short_peers.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn space(free: u64, total: u64) -> Space {
        Space {
            free: free * MIB,
            total: total * MIB,
        }
    }

    #[test]
    fn growth_is_refused_below_the_reserve_and_accepted_well_above_it() {
        let disk = DiskSpace::new(256 * MIB);
        assert_eq!(disk.record_measurement(&[space(10_000, 20_000)], 0), None);
        assert!(!disk.is_short());
        assert_eq!(
            disk.record_measurement(&[space(255, 20_000)], 0),
            Some(SpaceChange::Short)
        );
        assert!(disk.is_short());
        assert_eq!(
            disk.record_measurement(&[space(300, 20_000)], 0),
            None,
            "a little more free space is not enough"
        );
        assert!(disk.is_short());
        assert_eq!(
            disk.record_measurement(&[space(320, 20_000)], 0),
            Some(SpaceChange::Enough)
        );
        assert!(!disk.is_short());
    }

    #[test]
    fn a_small_file_system_has_a_small_reserve() {
        let disk = DiskSpace::new(256 * MIB);
        assert_eq!(disk.reserve(160 * MIB), 40 * MIB);
        assert_eq!(disk.record_measurement(&[space(60, 160)], 0), None);
        assert_eq!(
            disk.record_measurement(&[space(39, 160)], 0),
            Some(SpaceChange::Short)
        );
    }

    #[test]
    fn memory_tables_count_as_used_space_and_the_fullest_file_system_decides() {
        let disk = DiskSpace::new(100 * MIB);
        assert_eq!(disk.record_measurement(&[space(200, 1000)], 20 * MIB), None);
        assert_eq!(
            disk.record_measurement(&[space(200, 1000)], 30 * MIB),
            Some(SpaceChange::Short)
        );
        let disk = DiskSpace::new(100 * MIB);
        let spaces = [space(10_000, 20_000), space(50, 1000)];
        assert_eq!(
            disk.record_measurement(&spaces, 0),
            Some(SpaceChange::Short)
        );
    }

    #[test]
    fn a_burst_between_two_measurements_is_counted() {
        let disk = DiskSpace::new(100 * MIB);
        disk.record_measurement(&[space(110, 1000)], 0);
        disk.take(2 * MIB as usize);
        assert!(!disk.is_short());
        disk.take(MIB as usize);
        assert!(disk.is_short(), "15 MiB of 10 are taken");
        assert_eq!(disk.record_measurement(&[space(109, 1000)], 0), None);
        assert!(
            !disk.is_short(),
            "the writes took less space than estimated"
        );
    }

    #[test]
    fn peers_are_short_for_as_long_as_they_say_so() {
        let disk = DiskSpace::new(0);
        assert!(disk.short_peers().is_empty());
        disk.peer_is_short(2, true);
        disk.peer_is_short(3, true);
        disk.peer_is_short(2, false);
        assert_eq!(disk.short_peers(), [3].into());
        assert!(
            !disk.is_short(),
            "a peer's shortage does not make this node short"
        );
    }

    #[test]
    fn the_space_of_a_directory_is_measured() {
        let dir = tempfile::tempdir().unwrap();
        let space = Space::of(dir.path()).unwrap();
        assert!(0 < space.total && space.free <= space.total, "{space:?}");
        assert!(Space::of(&dir.path().join("missing")).is_err());
    }
}
