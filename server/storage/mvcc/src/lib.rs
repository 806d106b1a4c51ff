//! The pure state machine of a keyspace.
//!
//! Every replica of a keyspace applies the same commands in the same order to this machine. So every result must follow
//! from the state and the command alone. This crate has no clock, randomness or I/O, and does not depend on consensus
//! or storage. It reads ordered bytes through [`Reader`], and returns the records to write.
//!
//! ```text
//!   Command ──▶ StateMachine::apply ──▶ Applied { answer, writes (events) }
//!                      │ reads                               │ made readable by the caller
//!                      ▼                                     ▼     before the next apply
//!                   Reader ◀───────────────────────────── store
//!                      ▲ reads during apply, at the published Revisions
//!   range · read_txn · hash · snapshot_versions · Sieve
//! ```
//!
//! The semantics are those of etcd v3. Each transaction that changes data gets one revision, and its changes are
//! numbered from sub-revision 0. Deterministic errors are answers. Where etcd's documentation is silent, this crate
//! follows etcd's source, and a comment says so.
//!
//! # Byte layout
//!
//! The first byte of a record's key names its family. Numbers are big-endian, varints are LEB128.
//!
//! | key | value |
//! | --- | --- |
//! | `10 00` | `01` (format), current revision (8), compact revision (8) |
//! | `10 01` | number of clients evicted from the retry table (8) |
//! | `10 02` | encoded `Settings`; none in a state of version 1 |
//! | `10 10` | revision at which an unfinished restore will continue (8) |
//! | `10 11` | empty; the keyspace is sealed |
//! | `20` escape(user key) !main (8) !sub (8) | flags (1: bit 0 tombstone); unless a tombstone: create revision, version, lease (varints), value |
//! | `30` main (8) sub (8) | flags (1: bit 0 delete, bit 1 dated); if dated: time in ms since 1970 (6); user key |
//! | `40` escape(client id) `FF` | index at which the client registered (varint) |
//! | `40` escape(client id) slot (1) | seq, applied index, uncertain through (varints), kind (1: 0 answer, 1 not kept), encoded answer or revision (varint) |
//! | `50` lease id (8) | time to live, log index of the grant, remaining time at the last checkpoint (varints) |
//! | `60` lease id (8) user key | main (8), sub (8) of the last put of the key with this lease; or main (8) at which the key left it |
//!
//! `escape` maps `00` to `00 FF` and appends `00 01`, which keeps the order of keys and makes no
//! key the prefix of another. Revisions are stored inverted in family `20`: the newest version of
//! a key is the first record at or after its prefix. Family `00` belongs to the caller.
//!
//! A store may keep large values apart, and give a scan only the *head* of such a version: flags `02`, the three
//! counters, and the length of the whole record (varint). Bytes after that belong to the store.

mod attachment;
mod census;
mod compare;
mod deferred;
pub mod digest;
mod error;
mod execution;
mod folder;
mod gc;
mod hash;
mod key;
mod lease;
mod lease_guard;
mod live;
mod load;
mod machine;
pub mod memory;
mod meta;
mod past_event;
mod past_revisions;
mod pending;
#[doc(hidden)]
mod planted;
mod range;
mod reader;
mod record;
mod restore;
mod retained;
mod retry;
mod sieve;
pub mod validate;
mod version;
mod write;
mod written_keys;

pub use attachment::{is_detachment, is_small_lease, lease_is_within, lease_keys};
pub use census::{Sample, estimate_sizes, prefix_span, sizes};
pub use deferred::Deferred;
pub use error::{Corrupt, ReadError, StateError};
pub use execution::{
    TXN_LEVELS_MAX,
    answers::{answer_at, is_read_only, read_txn},
};
pub use folder::list_folder;
pub use gc::{GcCursor, GcStep, collect_garbage};
pub use hash::hash;
pub use key::{
    REVISION_BYTES, Revision, split_version_key, version_prefix, versions_at, versions_span,
};
pub use lease::{
    LEASE_TTL_SECONDS_MAX, LEASE_TTL_SECONDS_MIN, Lease, lease, lease_written, leases, leases_span,
};
pub use lease_guard::leases_used;
pub use machine::{Applied, Asker, SHORT_ANSWER_BYTES_MAX, StateMachine};
pub use meta::{RESTORED_REVISION_MAX, REVISIONS, Revisions};
pub use past_revisions::{Change, PastRevisions};
pub use range::{Listing, range};
pub use reader::{Reader, gaps::Gaps, key_counts::KeyCounts};
pub use record::{
    Counters, Newest, head, is_deletion_event, is_head, version_written, whole_bytes,
};
pub use retained::{retained_bytes, snapshot_versions, snapshot_versions_after, unversioned};
pub use retry::{ANSWER_BYTES_MAX, CLIENT_ID_BYTES_MAX, Limits, SLOTS_PER_CLIENT};
pub use sieve::{Floor, Sieve, Verdict};
pub use version::{
    BATCHES, LEASE_GUARDS, LEASES, REGISTRATION, RESTORE, TIMES, Unknown, VERSION, changes_data,
    dated, decode, decode_entry, encode_entry, needed, needed_by, should_share,
};
pub use write::Write;
pub use written_keys::likely_written;
