//! The values that a group stores in the log: entries, positions and its state.

use std::fmt;
use std::io;

use bytes::Bytes;

/// A callback that the writer's thread calls once, when the change is durable or has failed. It must be quick.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A position in a group's Raft log: the term and index of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPos {
    /// The Raft term of the entry.
    pub term: u64,
    /// The Raft log index of the entry.
    pub index: u64,
}

impl fmt::Display for LogPos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {} of term {}", self.index, self.term)
    }
}

/// One log entry. The log does not interpret `kind` and `payload`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The entry's index in the log of its group.
    pub index: u64,
    /// The caller's tag for the type of the payload.
    pub kind: u8,
    /// The entry's content, which must be smaller than 256 MiB.
    pub payload: Bytes,
}

impl Entry {
    /// Returns the entry's term and index.
    pub fn pos(&self) -> LogPos {
        LogPos {
            term: self.term,
            index: self.index,
        }
    }
}

/// The state of a group, apart from its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The purge mark: the position of the last entry that was removed from the front of the log.
    pub purged: Option<LogPos>,
    /// The position of the last entry. If the log is empty, it equals `purged`.
    pub last: Option<LogPos>,
    /// The last vote given to `save_vote`.
    pub vote: Option<Bytes>,
    /// The last commit position given to `save_committed`. After a crash, it may be an earlier one.
    pub committed: Option<Bytes>,
}
