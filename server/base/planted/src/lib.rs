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

/// `planted!(Bug => what is done)`: makes a mistake here if it is the active one. Nothing at all without
/// the feature.
#[macro_export]
macro_rules! planted {
    ($bug:ident => $mistake:expr) => {
        #[cfg(feature = "planted-bugs")]
        if $crate::is($crate::Bug::$bug) {
            $mistake;
        }
    };
}

/// Whether voters that are replaced are not told, and keep what they have.
pub fn forgets_replaced_voters() -> bool {
    planted!(OldVotersGoOn => return true);
    false
}

/// Whether a node takes any memory for its own. Mistakes that lose memory are found by what is lost;
/// with the checks at the start they would only show as nodes that stay out.
pub fn trusts_any_memory() -> bool {
    planted!(VoteWithLostLog => return true);
    planted!(AckBeforeFsync => return true);
    planted!(VoteNotPersisted => return true);
    false
}

/// The revision at which a watch starts that asks for this one.
pub fn start_revision(asked: i64) -> i64 {
    planted!(EventRepeatedOnResume => return asked - 1);
    asked
}

/// Whether a contender waits for the holder of a lock instead of its predecessor, and then does not check again.
pub fn waits_only_for_holder() -> bool {
    planted!(LockWithTwoHolders => return true);
    false
}
