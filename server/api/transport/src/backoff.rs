//! Remembers the last failed attempt to reach a peer.
//!
//! Each group connects separately. A group that tries shortly after a failure gets that failure without a new attempt.
//! So an unreachable peer costs little, even on a node with hundreds of groups.

use std::time::Instant;

use holdfast_consensus::raft::{NodeId, TransportError};
use parking_lot::Mutex;

use crate::limits;

/// The time of the last attempt to reach a peer, if that attempt failed.
#[derive(Default)]
pub(super) struct Unreached(Mutex<Option<Instant>>);

impl Unreached {
    /// Fails at once if another attempt to reach the peer has just failed.
    pub(super) fn check(&self, to: NodeId) -> Result<(), TransportError> {
        let tried = *self.0.lock();
        if tried.is_some_and(|at| at.elapsed() < limits::PEER_ATTEMPT_SHARED_FOR) {
            Err(TransportError::Unreachable {
                to,
                why: "another group could not reach it a moment ago".into(),
            })
        } else {
            Ok(())
        }
    }

    /// Records the result of an attempt to reach the peer.
    pub(super) fn note<T>(&self, attempt: &Result<T, TransportError>) {
        *self.0.lock() = match attempt {
            Err(TransportError::Unreachable { .. }) => Some(Instant::now()),
            _ => None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_attempt_briefly_blocks_all_groups() {
        let unreached = Unreached::default();
        assert!(unreached.check(2).is_ok());
        let vain: Result<(), _> = Err(TransportError::Unreachable {
            to: 2,
            why: String::new(),
        });
        unreached.note(&vain);
        let refused = unreached.check(2);
        assert!(
            matches!(refused, Err(TransportError::Unreachable { to: 2, .. })),
            "{refused:?}"
        );
        unreached.note(&Ok(()));
        assert!(unreached.check(2).is_ok(), "it was reached");
        unreached.note(&vain);
        std::thread::sleep(limits::PEER_ATTEMPT_SHARED_FOR);
        assert!(unreached.check(2).is_ok(), "it is time to try again");
    }
}
