//! Why a recovery cannot run.

use std::path::PathBuf;

/// Why a recovery cannot run, or did not finish.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A directory is in use, damaged, or not writable.
    #[error("{0}: {1}")]
    Directory(PathBuf, String),
    /// The directories do not belong together.
    #[error("{0} and {1} belong to different clusters")]
    OtherCluster(PathBuf, PathBuf),
    /// Two directories are copies of one node.
    #[error("{0} and {1} belong to the same member; give only the newer one")]
    SameMember(PathBuf, PathBuf),
    /// A directory's id is not in use any more.
    #[error("{0} belongs to a member that was removed or replaced; leave it out")]
    NoMember(PathBuf),
    /// No survivor knows the keyspaces.
    #[error(
        "no survivor has a usable replica of `system`; restore a backup into a new cluster instead"
    )]
    NoRegistry,
    /// The records of the system keyspace cannot be read or changed.
    #[error("the system keyspace: {0}")]
    Registry(String),
}
