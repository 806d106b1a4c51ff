//! Why the monitor has no answer.

use holdfast_controller::membership::MembershipError;
use holdfast_keyspace::ChangeError;

/// Why the monitor has no answer.
#[derive(Debug, thiserror::Error)]
pub enum MonitorError {
    /// The system keyspace cannot be read or written now.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The history of events cannot be read now.
    #[error(transparent)]
    Events(#[from] MembershipError),
    /// No incident has this id.
    #[error("there is no incident {0}; `holdfastctl incident list` shows the ids")]
    UnknownIncident(String),
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
}
