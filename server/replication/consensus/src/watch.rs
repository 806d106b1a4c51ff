//! Watches, from the client's request to the stored state. This module delivers the changes of the local replica.
//!
//! ```text
//!   client ── create, cancel, progress ──▶ stream (one task each) ──── no healthy replica ──▶ relay to another node
//!      ▲                                      │    │ watches   ▲ updates
//!      └────────── body ◀── responses ────────┘    ▼           │
//!                                                Feed (one per stream)
//!                                                  ▲                ▲
//!                             watches that keep up │                │ watches that are behind
//!                                        ring of recent events      │
//!                                                  ▲                │
//!   state machine ── publishes a revision ──▶ Hub (one per group)   │
//!         │                                        ▲ reads once   past revisions that were read recently
//!         │                                        │                ▲ reads once
//!         └───────── writes ─────────────────▶ store: revision index and versions
//! ```
//!
//! In the table, `api/` is `server/api/etcd/src/`, and `mvcc/` is `server/storage/mvcc/src/`.
//!
//! | file | part |
//! | --- | --- |
//! | `api/watch.rs`, `api/watch/task.rs` | The Watch service. A task answers requests and checks permissions |
//! | `api/watch/source.rs`, `api/watch/relay.rs` | Chooses between the local replica and a relay to another node |
//! | `api/watch/outbox.rs`, `api/watch/body.rs` | Copies the encoded events to the connection |
//! | `api/watch/budget.rs` | Bounds the watches of a node, and ends stalled streams whose memory is needed |
//! | `watch/feed.rs`, `watch/watches.rs` | Selects the events of one stream, from the ring or from the store |
//! | `watch/hub.rs` | Reads each new revision into the ring, and wakes the feeds that watch it |
//! | `watch/past.rs`, `watch/segment.rs` | Reads past events once for all watches that are behind |
//! | `watch/memory.rs` | Counts the memory of the events of a node, and caches past revisions |
//! | `watch/batch.rs` | Events that are encoded once and shared by watches |
//! | `watch/range_index.rs` | Finds the watches of a key |
//! | `mvcc/past_revisions.rs` | Reads the changes of a range of revisions, through the revision index |
//!
//! # Guarantees
//!
//! - A watch gets each event of its range once and in order, also when its stream changes between replica and relay.
//! - All events of a revision are in one update. The stream splits a response only if the client asked for fragments.
//! - Events come from the applied state, so they are committed. The local replica may lag behind the leader.
//! - A progress notification promises that all events up to its revision were sent.
//! - A watch is a position, not a queue. If its stream is slow, it later reads the missed events from the store.
//! - A watch never skips events. It ends with [`Update::Compacted`] if its next events are compacted, or if one
//!   revision exceeds [`Memory::revision_bytes_max`].
//! - Garbage collection waits for the hub, so a compaction does not end a watch that keeps up.
//! - Applying does no work for watchers, so a slow client cannot delay it. A group without watch streams has no hub.

mod batch;
mod feed;
mod hub;
mod latest;
mod memory;
mod past;
mod range_index;
mod segment;
mod watches;

pub(crate) use self::hub::{Hub, HubSlot};
pub use self::{
    batch::Selection,
    feed::{Feed, PastReads, Update},
    memory::{Charge, Memory},
    range_index::KeyRange,
    watches::Watch,
};
