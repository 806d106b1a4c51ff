//! Recognizes a data directory of etcd.

use std::path::Path;

/// Returns the steps for a move if a data directory holds the files of etcd. Such a directory must not count as empty.
pub(crate) fn directory_problem(data_dir: &Path) -> Option<&'static str> {
    data_dir.join("member").symlink_metadata().is_ok().then_some(
        "has the directory member/ of etcd, which Holdfast does not run on; nothing was changed. To move the data, run \
         `etcdctl snapshot save FILE` against etcd, stop all members, move member/ out of each data directory, and \
         start all members with HOLDFAST_RESTORE_FROM=FILE; see docs/migrate-from-etcd.md",
    )
}
