//! Watches: delivers the changes of a keyspace from this node's own replica.
//!
//! ```text
//!   published revision ─▶ Hub (one per group) ── reads each watched change once ──▶ ring of batches
//!                                                                                     │ in step
//!   state store ───────────────── history, for watches that are behind ──────────▶ Feed (one per stream)
//!                                                                                     ▼
//!                                                                                  Updates
//! ```
//!
//! - A watch gets each event of its range once, in order, and all events of a revision in one update.
//! - A watch is a position, not a queue. If its stream is slow, it later reads history from the store.
//! - Applying does nothing for watchers, so none can slow it down. A group without watchers has no hub.

mod batch;
mod feed;
mod hub;
mod range_index;
mod watches;

pub(crate) use self::hub::{Hub, HubSlot};
pub use self::{
    batch::Selection,
    feed::{Feed, HistoryReads, Update},
    range_index::KeyRange,
    watches::Watch,
};
