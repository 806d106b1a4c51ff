//! Deliberate bugs, which prove that the fault-testing harness finds them.
//!
//! A bug is a hook of a line or two, [`planted!`], at the place where a developer could make that mistake. Longer
//! bodies are in the module `planted` of the hook's crate.
//!
//! - Without the feature `planted-bugs`, a hook compiles to nothing. A crate with hooks has a feature of the same name.
//! - With it, `HOLDFAST_PLANTED_BUG` names the one active bug. `holdfast --version` and the node's log report it.
//! - The feature needs debug assertions, so no release has it. The profile `planted` is optimized and has them.

#[cfg(feature = "planted-bugs")]
mod catalogue;

#[cfg(feature = "planted-bugs")]
pub use self::catalogue::{Bug, UnknownBug, describe, is, plant};

#[cfg(all(feature = "planted-bugs", not(debug_assertions)))]
compile_error!(
    "the feature `planted-bugs` is for tests of the harness and refused in builds without debug \
     assertions; build it with `--profile planted`"
);

/// `planted!(Bug => expression)` evaluates the expression if that bug is active. Without the feature `planted-bugs`, it
/// compiles to nothing.
#[macro_export]
macro_rules! planted {
    ($bug:ident => $mistake:expr) => {
        #[cfg(feature = "planted-bugs")]
        if $crate::is($crate::Bug::$bug) {
            $mistake;
        }
    };
}

/// Returns whether a planted bug leaves replaced voters uninformed, so that they keep their replicas.
pub fn forgets_replaced_voters() -> bool {
    planted!(OldVotersGoOn => return true);
    false
}

/// Returns whether a planted bug disables the checks for lost data at the start of a node.
///
/// The harness must detect these bugs by the data that they lose. With the checks, the node would only refuse to vote.
pub fn skips_data_loss_checks() -> bool {
    planted!(VoteWithLostLog => return true);
    planted!(AckBeforeFsync => return true);
    planted!(VoteNotPersisted => return true);
    false
}

/// Returns the start revision of a watch: `asked`, or one less if the planted bug `event-repeated-on-resume` is active.
pub fn start_revision(asked: i64) -> i64 {
    planted!(EventRepeatedOnResume => return asked - 1);
    asked
}

/// Returns whether a planted bug makes a lock contender wait only for the holder instead of its predecessor, and take
/// the lock without checking again.
pub fn waits_only_for_holder() -> bool {
    planted!(LockWithTwoHolders => return true);
    false
}
