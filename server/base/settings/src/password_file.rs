//! Reads a file that holds one password.

use std::{fs::File, io::Read, path::Path};

/// Largest password file, in bytes. The limit stops the read if a wrong path names an endless file.
const FILE_BYTES_MAX: usize = 4096;

/// Returns the password in a file. An error never shows the file's content.
pub fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    Ok(parse(&bytes)?)
}

/// Removes the line ends that editors add. Spaces belong to the password.
fn parse(bytes: &[u8]) -> Result<String, &'static str> {
    if bytes.len() > FILE_BYTES_MAX {
        return Err("it is too large for a password");
    }
    let text = holdfast_text::decode(bytes);
    let text = text.exact().or(Err(holdfast_text::NotText::CAUSE))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err("it is empty");
    }
    if password.contains(['\r', '\n']) {
        return Err("it has more than one line");
    }
    Ok(password.to_owned())
}
