//! How the calls of watches, leases and locks count in the revision replay.
//!
//! They have their own keys and checkers. The replay only needs to know which of them may make a revision. Each counts
//! as one write of unknown outcome. A lease gets its keys at most once, so its end makes at most one revision. The grant
//! stands for that revision, whether an unlock, a revocation or the expiry makes it.

use super::{Effect, Fate, Normal, Space, StoreKey, Write};
use crate::history::{Operation, Outcome, call::Call};

pub(super) fn normal<'a>(operation: Operation<'a>, call: &Call) -> Normal<'a> {
    let may_write = match call {
        // A client uses a lease only if its grant succeeded.
        Call::Grant { .. } => matches!(operation.outcome, Outcome::Ok(_)),
        Call::Change { .. }
        | Call::Attach { .. }
        | Call::Probe
        | Call::Lock { .. }
        | Call::Guarded { .. } => !matches!(operation.outcome, Outcome::Fail(_)),
        Call::Watch { .. }
        | Call::Next { .. }
        | Call::Finish { .. }
        | Call::KeepAlive { .. }
        | Call::Revoke { .. }
        | Call::Token { .. }
        | Call::Unlock { .. } => false,
    };
    let write = Write {
        key: StoreKey {
            space: Space::Coordination,
            key: operation.invoked,
        },
        effect: Effect::Delete,
    };
    Normal {
        operation,
        fate: if may_write { Fate::Maybe } else { Fate::Never },
        writes: may_write.then_some(write).into_iter().collect(),
        readings: Vec::new(),
        range: None,
        chain: None,
        header: None,
        linearizable: false,
    }
}
