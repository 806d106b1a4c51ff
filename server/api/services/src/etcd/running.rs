//! Waits for work of a replica that has no time limit of its own.

use holdfast_consensus::group::{Group, GroupError};
use tonic::Status;

use crate::{context::ServiceContext, status};

/// Waits for `work`, unless the group or the node stops first. Otherwise only the client's deadline ends the wait.
pub(super) async fn while_running<T>(
    context: &ServiceContext,
    group: &Group,
    work: impl Future<Output = T>,
) -> Result<T, Status> {
    let mut leadership = group.leadership();
    let mut stopping = context.stopping.subscribe();
    tokio::select! {
        done = work => return Ok(done),
        _ = leadership.wait_for(|now| now.stopped.is_some()) => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
    // The request may have taken effect, so the status must not say that it was refused.
    Err(status::group(&GroupError::LeaderLost))
}
