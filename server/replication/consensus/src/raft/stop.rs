//! Stops a group on this node, so that it can start again in the same process.
//!
//! openraft ends only its core. The state machine finishes the work that it was given, and streams to peers end when
//! they notice. So the caller waits for everything that could still touch the state or the log, and removes what
//! remains.

use std::sync::atomic::Ordering;

use super::RaftGroup;
use futures_util::future::BoxFuture;

impl RaftGroup {
    /// Stops Raft for this group on this node. The state machine still applies the entries that it was given. See
    /// [`Self::machine_ended`].
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(e) = self.raft.shutdown().await {
                tracing::error!(group = self.id, error = %e, "the group did not stop cleanly");
            }
        })
    }

    /// Waits until the state machine has been dropped. After a shutdown, that happens when it has applied its remaining
    /// entries, or sooner if the store is closed.
    pub async fn machine_ended(&self) {
        let mut machine = self.machine.clone();
        while machine.changed().await.is_ok() {}
    }

    /// Makes all further log reads of this Raft instance fail, because a restarted instance may soon use the log. Call
    /// it after the shutdown.
    pub fn leave_log(&self) {
        self.log_left.store(true, Ordering::Release);
    }

    /// Waits until the group has stopped on this node, and returns the reason.
    pub(super) async fn has_stopped(&self) -> String {
        let mut leadership = self.leadership();
        let stopped = leadership.wait_for(|now| now.stopped.is_some()).await;
        let why = stopped.ok().and_then(|now| now.stopped.clone());
        why.unwrap_or_else(|| "shut down".to_owned())
    }
}
