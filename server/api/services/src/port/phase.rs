//! Whether the client port takes new work.
//!
//! ```text
//!   Starting ─▶ Serving ◀─▶ Suspended
//!       └──────────┴────────────┴─▶ Out ─▶ Closed
//! ```
//!
//! etcd's Go client spreads calls over all connections that are ready, and never repeats a write that has reached a
//! server. So it must have a ready connection only while the phase is [`Phase::Serving`].

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::sync::watch;

/// What the client port does with its connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The node cannot answer yet. Connections and writes wait for it.
    #[default]
    Starting,
    /// The node answers clients.
    Serving,
    /// Clients must use other nodes, because this one is being removed or is in conflict with another cluster. Both
    /// can end.
    Suspended,
    /// The node has withdrawn from its cluster, and neither votes nor serves until it restarts.
    Out,
    /// The port accepts no connection, and finishes the running requests.
    Closed,
}

/// The phase of a port.
///
/// - From [`Phase::Out`] on, the phase never goes back.
#[derive(Default)]
pub struct PortState {
    phase: watch::Sender<Phase>,
    /// A copy of `phase == Serving`, which each request reads without a lock.
    is_serving: AtomicBool,
}

impl PortState {
    /// Changes the phase. Returns whether it has changed.
    pub fn set(&self, next: Phase) -> bool {
        self.phase.send_if_modified(|phase| {
            let changes = next != *phase && (*phase < Phase::Out || next > *phase);
            if changes {
                *phase = next;
                let is_serving = next == Phase::Serving;
                self.is_serving.store(is_serving, Ordering::Release);
            }
            changes
        })
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Acquire)
    }

    /// Waits for a phase that `is_wanted`, and returns it.
    pub(crate) async fn until(&self, is_wanted: impl Fn(Phase) -> bool) -> Phase {
        let mut phases = self.phase.subscribe();
        let wanted = phases.wait_for(|phase| is_wanted(*phase)).await;
        *wanted.expect("`self` owns the sender")
    }

    /// Waits until the start has ended, for at most `time_max`. Returns whether the node serves.
    pub(crate) async fn serves_within(&self, time_max: Duration) -> bool {
        let started = self.until(|phase| phase != Phase::Starting);
        tokio::time::timeout(time_max, started).await == Ok(Phase::Serving)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspension_can_end_but_a_node_that_is_out_never_serves_again() {
        let port = PortState::default();
        assert!(port.set(Phase::Suspended) && port.set(Phase::Serving) && port.is_serving());
        assert!(port.set(Phase::Out) && !port.set(Phase::Serving) && !port.is_serving());
        assert!(port.set(Phase::Closed) && !port.set(Phase::Out));
    }
}
