//! The errors of the state machine.
//!
//! A bad request gives an error answer (`command::Error`) or a [`ReadError`]. A local failure gives a [`StateError`],
//! after which the group must stop on this node before it can diverge.

use std::fmt::Write as _;

use holdfast_proto::command;

use crate::version::Unknown;

/// A stored record with an invalid key or value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("corrupt record {key}: {what}")]
pub struct Corrupt {
    /// Key of the record, in hexadecimal.
    pub key: String,
    /// A short description of the defect.
    pub what: &'static str,
}

impl Corrupt {
    pub(crate) fn new(key: &[u8], what: &'static str) -> Self {
        let mut hex = String::with_capacity(key.len() * 2);
        for byte in key {
            // Writing to a string cannot fail.
            let _ = write!(hex, "{byte:02x}");
        }
        Corrupt { key: hex, what }
    }
}

/// A local failure of the store or the state. It cannot be retried: the state machine must be stopped.
#[derive(Debug, thiserror::Error)]
pub enum StateError<E> {
    /// The store could not be read.
    #[error("reading the state: {0}")]
    Read(#[source] E),
    /// The store holds an invalid record.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// The command or the state is from a version that this program does not support.
    #[error(transparent)]
    Unknown(#[from] Unknown),
}

/// Why a read has failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError<E> {
    /// The requested revision has been compacted.
    #[error("revision {requested} has been compacted; the oldest readable is {compact}")]
    Compacted {
        /// The revision that the request names.
        requested: i64,
        /// Oldest revision that can be read.
        compact: i64,
    },
    /// The requested revision does not exist yet.
    #[error("revision {requested} is in the future; the present one is {current}")]
    FutureRevision {
        /// The revision that the request names.
        requested: i64,
        /// The current revision of the keyspace.
        current: i64,
    },
    /// The caller passed a transaction with writes to [`crate::read_txn`].
    #[error("the transaction writes")]
    NotReadOnly,
    /// The store failed.
    #[error(transparent)]
    State(#[from] StateError<E>),
}

/// Why the state machine refused an operation. Every replica computes the same refusal.
#[derive(Debug)]
pub(crate) enum Refusal {
    KeyNotFound,
    LeaseNotFound { lease: i64 },
    LeaseExists { lease: i64 },
    LeaseTtlTooLarge,
    ForbiddenKey { lease: i64 },
    Compacted { requested: i64, compact: i64 },
    FutureRevision { requested: i64, current: i64 },
    Malformed(&'static str),
    RetryForgotten(String),
    ClientUnknown,
    Sealed,
}

impl From<Refusal> for command::Error {
    fn from(refusal: Refusal) -> Self {
        use command::error::Kind;
        let (kind, message) = match refusal {
            Refusal::KeyNotFound => (
                Kind::KeyNotFound,
                "ignore_value or ignore_lease needs an existing key".to_owned(),
            ),
            Refusal::LeaseNotFound { lease } => {
                (Kind::LeaseNotFound, format!("lease {lease} does not exist"))
            }
            Refusal::LeaseExists { lease } => {
                (Kind::LeaseExists, format!("lease {lease} already exists"))
            }
            Refusal::LeaseTtlTooLarge => (
                Kind::LeaseTtlTooLarge,
                "the time to live is too long".to_owned(),
            ),
            Refusal::ForbiddenKey { lease } => (
                Kind::PermissionDenied,
                format!("lease {lease} has a key that the caller may not write"),
            ),
            Refusal::Compacted { requested, compact } => (
                Kind::Compacted,
                format!(
                    "revision {requested} has been compacted; the compact revision is {compact}"
                ),
            ),
            Refusal::FutureRevision { requested, current } => (
                Kind::FutureRevision,
                format!("revision {requested} is in the future; the present one is {current}"),
            ),
            Refusal::Malformed(what) => (Kind::Malformed, what.to_owned()),
            Refusal::Sealed => (
                Kind::Sealed,
                "a restore has replaced the keyspace".to_owned(),
            ),
            Refusal::RetryForgotten(message) => (Kind::RetryForgotten, message),
            Refusal::ClientUnknown => (
                Kind::ClientUnknown,
                "the client id is not known: it never registered, or was idle and gave way to others"
                    .to_owned(),
            ),
        };
        command::Error {
            kind: kind.into(),
            message,
        }
    }
}

/// The error of an operation: a refusal that is sent to the client, or a local failure that stops the state machine.
#[derive(Debug)]
pub(crate) enum Fail<E> {
    Refused(Refusal),
    State(StateError<E>),
}

impl<E> From<Refusal> for Fail<E> {
    fn from(refusal: Refusal) -> Self {
        Fail::Refused(refusal)
    }
}

impl<E> From<StateError<E>> for Fail<E> {
    fn from(error: StateError<E>) -> Self {
        Fail::State(error)
    }
}

impl<E> From<Fail<E>> for ReadError<E> {
    fn from(fail: Fail<E>) -> Self {
        match fail {
            Fail::Refused(Refusal::Compacted { requested, compact }) => {
                ReadError::Compacted { requested, compact }
            }
            Fail::Refused(Refusal::FutureRevision { requested, current }) => {
                ReadError::FutureRevision { requested, current }
            }
            // Any other refusal of a read means that the request contains a write.
            Fail::Refused(_) => ReadError::NotReadOnly,
            Fail::State(error) => ReadError::State(error),
        }
    }
}
