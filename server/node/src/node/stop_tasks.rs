//! Tracks the tasks that stop groups, and the step that each task has reached.
//!
//! A task goes on when its caller stops waiting. A later change of the same group waits for it again.

use std::{collections::BTreeMap, time::Instant};

use holdfast_consensus::raft::GroupId;
use holdfast_keyspace::LifecycleError;
use tokio::{sync::watch, task::JoinHandle};

/// What a stop waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// It has started, if it was about to.
    Start,
    /// Another voter leads.
    HandOver,
    /// Its consensus has ended.
    Consensus,
    /// The state machine has done what it was given.
    Machine,
    /// The state is at rest.
    State,
    /// A snapshot that was being received is not any more.
    Receiving,
    /// What the log accepted is on disk.
    Log,
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Start => "its start, which may wait for the disk or for the state from a peer",
            Self::HandOver => "another voter to lead",
            Self::Consensus => "its consensus, which may wait for the log on the disk",
            Self::Machine => "its state machine, which may wait for the state on the disk",
            Self::State => "its memory table to go down to the disk",
            Self::Receiving => "a snapshot that is being received",
            Self::Log => "the log on the disk",
        })
    }
}

/// Groups that are being stopped.
#[derive(Default)]
pub(super) struct Stops(pub(super) BTreeMap<GroupId, Stop>);

pub(super) struct Stop {
    pub(super) step: watch::Receiver<Step>,
    /// `None` if it ended in a panic: the group cannot be started any more.
    pub(super) task: Option<JoinHandle<Result<(), String>>>,
}

impl Stops {
    /// Waits until a group is not being stopped any more.
    pub(super) async fn until_done(
        &mut self,
        id: GroupId,
        deadline: Instant,
    ) -> Result<(), LifecycleError> {
        let Some(stop) = self.0.get_mut(&id) else {
            return Ok(());
        };
        let Some(task) = &mut stop.task else {
            let why = format!("stopping group {id} panicked; it starts with the node again");
            return Err(LifecycleError::Failed(why));
        };
        match tokio::time::timeout_at(deadline.into(), &mut *task).await {
            Err(_) => Err(LifecycleError::Stopping {
                id,
                waits_for: stop.step.borrow().to_string(),
            }),
            Ok(Err(e)) => {
                stop.task = None;
                Err(LifecycleError::Failed(format!("stopping group {id}: {e}")))
            }
            Ok(Ok(stopped)) => {
                self.0.remove(&id);
                stopped.map_err(|e| LifecycleError::Failed(format!("stopping group {id}: {e}")))
            }
        }
    }
}
