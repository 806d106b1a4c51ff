//! A checksum inside each JSON file of the data directory. Without it, a flipped digit would be valid JSON.
//!
//! It is one line, `"checksum": "1a2b3c4d",`, before the first named field. Its value is the crc32c of the file
//! without that line. Older programs ignore the field. A file without the line is accepted unchecked.

const FIELD: &str = "\"checksum\": ";

/// Adds the checksum to pretty-printed JSON.
pub(super) fn add(text: &str) -> String {
    // Insert the checksum before a named field, because an object whose keys are node ids cannot take another field.
    let is_named = |line: &str| matches!(line.trim_start().as_bytes(), [b'"', b'a'..=b'z', ..]);
    let first_lines = text
        .split_inclusive('\n')
        .take_while(|line| !is_named(line));
    let (before, rest) = text.split_at(first_lines.map(str::len).sum());
    if rest.is_empty() {
        return text.to_owned();
    }
    let indent = rest.len() - rest.trim_start().len();
    format!("{before}{:indent$}{}\n{rest}", "", field(text))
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
