//! Detects that an open file was deleted or replaced. Writes to such a file succeed, but are lost at a restart.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Returns whether `path` no longer refers to the open `file`. A temporary system error does not count as a loss.
pub fn is_lost(file: &File, path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(named) => file
            .metadata()
            .is_ok_and(|open| (open.dev(), open.ino()) != (named.dev(), named.ino())),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}
