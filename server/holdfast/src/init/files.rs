//! Reads and writes the files of `init`. Each new file gets its mode when it is created, so no other user can open it.

use std::{
    fs,
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
};

use super::{Result, at};

/// Creates a directory that must not exist, and removes it again if `fill` fails.
pub fn fill_new_directory(dir: &Path, fill: impl FnOnce() -> Result<()>) -> Result<()> {
    let created = fs::DirBuilder::new().mode(0o700).create(dir);
    created.map_err(at(dir))?;
    // Ignore an error of the cleanup, because the original error is more useful.
    fill().inspect_err(|_| _ = fs::remove_dir_all(dir))
}

/// Writes a file that may exist. It gets this mode, whatever the old one had.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(at(path)(error)),
        _ => create(path, bytes, mode),
    }
}

/// Reads a TOML file in order to edit it. Only a comment can lose a character, since all values must be readable.
pub fn read_text(path: &Path) -> io::Result<String> {
    let text = holdfast_text::decode(&fs::read(path)?);
    let values = text.lossy().parse::<toml::Table>();
    let checked = values.map_or_else(|_| text.exact().map(drop), |it| text.check(&it.to_string()));
    checked.map_err(io::Error::other)?;
    Ok(text.lossy().to_owned())
}

/// Writes a file that must not exist.
pub fn create(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let mut options = fs::File::options();
    let file = options.write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
    written.map_err(at(path))
}
