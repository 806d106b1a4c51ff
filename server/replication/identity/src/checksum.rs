//! A checksum inside each JSON file of the data directory. Without it, a flipped digit would be valid JSON.
//!
//! It is one line, `"checksum": "1a2b3c4d",`, before the first named field. Its value is the crc32c of the file
//! without that line. Older programs ignore the field. A file without the line is accepted unchecked.

const FIELD: &str = "\"checksum\": ";

/// Adds the checksum to pretty-printed JSON.
pub(super) fn add(text: &str) -> String {
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    // Insert the checksum before a named field, because an object whose keys are node ids cannot take another field.
    let is_named = |line: &&str| matches!(line.trim_start().as_bytes(), [b'"', b'a'..=b'z', ..]);
    let Some(at) = lines.iter().position(is_named) else {
        return text.to_owned();
    };
    let indent = lines[at].len() - lines[at].trim_start().len();
    let line = format!("{:indent$}{}\n", "", field(text));
    lines.insert(at, &line);
    lines.concat()
}

/// Returns whether the text matches its checksum, or has no checksum.
pub(super) fn is_valid(text: &str) -> bool {
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    let at = lines
        .iter()
        .position(|line| line.trim_start().starts_with(FIELD));
    at.is_none_or(|at| lines.remove(at).trim() == field(&lines.concat()))
}

fn field(text: &str) -> String {
    format!("{FIELD}\"{:08x}\",", crc32c::crc32c(text.as_bytes()))
}
