//! The detector's log messages, and the priority of its thread.

use crate::{NodeId, limits, machine::PeerChange};

/// Raises the scheduling priority of this thread. The detector does little work, but that work is time-critical.
pub(super) fn raise_priority() {
    #[cfg(target_os = "linux")]
    {
        // SAFETY: the call takes no pointers; 0 is the calling thread.
        let refused =
            unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, limits::DETECTOR_NICE) } != 0;
        if refused {
            tracing::debug!("the failure detector runs without a higher priority");
        }
    }
}

/// Logs that a peer has become suspected, or is no longer suspected.
pub(super) fn report(peer: NodeId, change: PeerChange) {
    match change {
        PeerChange::Gone => tracing::warn!(
            peer,
            "the process of a peer is gone: its connections were closed, and its port refuses"
        ),
        PeerChange::Left => tracing::info!(peer, "a peer has stopped"),
        PeerChange::Silent { silence, timeout } => tracing::warn!(
            peer,
            ?silence,
            patience = ?timeout,
            "a peer is silent for longer than its link and the load of both machines explain"
        ),
        PeerChange::Back { after } => {
            tracing::info!(peer, ?after, "a peer gives signs of life again")
        }
    }
}
