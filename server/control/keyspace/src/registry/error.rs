//! Errors of reading and changing the registry.

use holdfast_consensus::group::GroupError;
use holdfast_mvcc as mvcc;
use holdfast_store::state::StateError;

/// Why the registry was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// There is such a keyspace.
    #[error("keyspace {0:?} exists already")]
    Exists(String),
    /// There is none.
    #[error("keyspace {0:?} does not exist")]
    Unknown(String),
    /// There was one, which some nodes may still serve.
    #[error(
        "a keyspace {0:?} was dropped, and nodes that have not heard of it may still serve it; the name is free once \
         they have, or once `holdfastctl node remove` has removed those that are lost"
    )]
    Deletion(String),
    /// It cannot be as it was asked for.
    #[error("{0}")]
    Refused(String),
    /// The registry cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The system keyspace did not answer.
    #[error("the system keyspace: {0}")]
    System(#[from] GroupError),
    /// This node does not take part yet.
    #[error("this node does not run the system keyspace yet")]
    NotRunning,
    /// What the system keyspace answered makes no sense.
    #[error("the system keyspace refused a change of the registry: {0}")]
    Answer(String),
}

/// A registry that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The state does not give it.
    #[error("the system keyspace cannot be read: {0}")]
    State(#[from] mvcc::ReadError<StateError>),
    /// A record is not what this program writes.
    #[error("the record {key:?} of the system keyspace is damaged or of another program: {why}")]
    Damaged {
        /// Its key.
        key: String,
        /// What is wrong with it.
        why: String,
    },
}
