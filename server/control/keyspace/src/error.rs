//! Errors of reading and changing the registry.

use holdfast_consensus::group::GroupError;
use holdfast_mvcc as mvcc;
use holdfast_store::state::StateError;

/// Why the registry was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// A keyspace with this name already exists.
    #[error("keyspace {0:?} exists already")]
    Exists(String),
    /// No keyspace has this name.
    #[error("keyspace {0:?} does not exist")]
    Unknown(String),
    /// A keyspace with this name was dropped, but some nodes may still serve it.
    #[error(
        "a keyspace {0:?} was dropped, and nodes that have not heard of it may still serve it; the name is free once \
         they have, or once `holdfastctl node remove` has removed those that are lost"
    )]
    Deletion(String),
    /// The request cannot be satisfied. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The registry cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The system keyspace did not answer.
    #[error("the system keyspace: {0}")]
    System(#[from] GroupError),
    /// This node does not run the system keyspace yet.
    #[error("this node does not run the system keyspace yet")]
    NotRunning,
    /// The system keyspace returned an unexpected answer.
    #[error("the system keyspace refused a change of the registry: {0}")]
    Answer(String),
}

/// Why the registry cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Reading the state store failed.
    #[error("the system keyspace cannot be read: {0}")]
    State(#[from] mvcc::ReadError<StateError>),
    /// A record cannot be decoded.
    #[error("the record {key:?} of the system keyspace is damaged or of another program: {why}")]
    Damaged {
        /// The key of the record.
        key: String,
        /// The decoding error.
        why: String,
    },
}
