//! File system operations on the state directory. Their errors name the path.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use super::StateError;

/// Removes a directory with its contents. A missing directory is not an error.
pub(super) fn remove_dir(dir: &Path) -> Result<(), StateError> {
    match fs::remove_dir_all(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(at(dir)),
    }
}

/// Makes the directory entries of `dir` durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StateError> {
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(at(dir))
}

/// Returns a function that adds `path` to an I/O error.
pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> StateError + '_ {
    move |source| StateError::Io {
        path: path.to_path_buf(),
        source,
    }
}
