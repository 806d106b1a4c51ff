//! The exit codes of a node's process and their meanings. Scripts and supervisors depend on them.

pub use crate::Cause;

/// The exit code of a failure that has no specific code, such as a node that could not start or continue.
pub const EXIT_FAILED: u8 = 1;
/// The exit code for an invalid command line or configuration. Nothing was done.
pub const EXIT_REFUSED: u8 = 2;
/// The exit code of a node whose disk is full. It can be restarted once space is free, and has lost no acknowledged
/// write.
pub const EXIT_NO_SPACE: u8 = 3;
/// The exit code of a node whose disk has failed or is corrupt: an I/O error, a failed sync or a damaged record.
pub const EXIT_DISK: u8 = 4;
/// The exit code of a node whose shutdown was forced by a second signal or a timeout. A message names what it was
/// waiting for.
pub const EXIT_FORCED: u8 = 5;

/// Returns the exit code of a node that cannot continue because of `cause`.
pub fn exit_code(cause: Cause) -> u8 {
    match cause {
        Cause::NoSpace => EXIT_NO_SPACE,
        Cause::Disk => EXIT_DISK,
        Cause::Other => EXIT_FAILED,
    }
}
