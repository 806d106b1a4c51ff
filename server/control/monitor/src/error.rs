//! The error type of the monitor.

use holdfast_controller::membership::MembershipError;
use holdfast_keyspace::ChangeError;

/// Why a request for budgets, incidents or drills failed.
#[derive(Debug, thiserror::Error)]
pub enum MonitorError {
    /// The system keyspace cannot be read or written now.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The events cannot be read now.
    #[error(transparent)]
    Events(#[from] MembershipError),
    /// No incident has this id.
    #[error("there is no incident {0}; `holdfastctl incident list` shows the ids")]
    UnknownIncident(String),
    /// The request has an invalid argument.
    #[error("{0}")]
    Invalid(String),
}
