//! The state shared by the handles of a log, its writer and the thread that prepares segments.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, atomic::AtomicU64},
};

use holdfast_host::Durations;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::{
    dropped_groups::DroppedGroups,
    error::Failure,
    group_view::Group,
    options::LogOptions,
    queue::Queue,
    segment::{Segment, SegmentPool},
};

/// State shared by the handles, the writer and the thread that prepares segments.
pub(super) struct Shared {
    pub options: LogOptions,
    pub queue: Queue,
    pub segment_pool: SegmentPool,
    /// The segments in use, by number. Locked after a group's lock.
    pub segments: RwLock<BTreeMap<u64, Arc<Segment>>>,
    /// The existing and the dropped groups. Locked before a group's lock.
    pub groups: RwLock<Groups>,
    pub cached_bytes: AtomicU64,
    pub tickets: AtomicU64,
    pub failure: watch::Sender<Option<Failure>>,
    pub counters: Counters,
}

/// All groups that the log knows: the existing ones and the dropped ones.
#[derive(Default)]
pub(super) struct Groups {
    pub known: HashMap<u64, Arc<Group>>,
    pub dropped: DroppedGroups,
}

/// The writer's counters since the log was opened.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub batches: AtomicU64,
    pub syncs: AtomicU64,
    pub sync_durations: Durations,
    pub written_bytes: AtomicU64,
}
