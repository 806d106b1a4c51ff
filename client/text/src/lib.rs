//! Turns a file into text. All programs read the files that people write through [`decode`].
//!
//! A file is in UTF-8, unless a byte order mark says UTF-16. Nothing is guessed, because a wrong guess could change a
//! path or a password. Bytes of another encoding are harmless in a comment, and refused wherever they would be used.

use std::char::REPLACEMENT_CHARACTER;

/// A line of a file is in another encoding. The message never quotes the file, which may hold a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {}", Self::CAUSE)]
pub struct NotText {
    /// The line, counted from 1.
    pub line: usize,
}

impl NotText {
    /// The message without the line.
    pub const CAUSE: &str = "the text is not UTF-8; save it as UTF-8";
}

/// The text of a file, without its byte order mark.
pub struct Text {
    text: String,
    has_replacements: bool,
}

/// Decodes the bytes of a file.
pub fn decode(bytes: &[u8]) -> Text {
    let (text, _, has_replacements) = encoding_rs::UTF_8.decode(bytes);
    Text {
        text: text.into_owned(),
        has_replacements,
    }
}

impl Text {
    /// Returns the text with U+FFFD for what could not be read. Pass the parts that you use to [`Self::check`].
    pub fn lossy(&self) -> &str {
        &self.text
    }

    /// Returns the text if all of it could be read.
    pub fn exact(&self) -> Result<&str, NotText> {
        self.check(&self.text).map(|()| self.lossy())
    }

    /// Refuses a value from this text that could not be read.
    pub fn check(&self, value: &str) -> Result<(), NotText> {
        // No text has a zero byte. UTF-16 without a byte order mark is full of them.
        let is_unread = |it| it == '\0' || (self.has_replacements && it == REPLACEMENT_CHARACTER);
        if !value.contains(is_unread) {
            return Ok(());
        }
        let index = self.text.lines().position(|line| line.contains(is_unread));
        Err(NotText {
            line: index.unwrap_or_default() + 1,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_no_part_of_the_text() {
        let text = "Zürich \u{fffd}\r\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes).exact(), Ok(text));
        }
    }

    #[test]
    fn another_encoding_is_refused_only_where_it_is_used() {
        let text = decode(b"a\nZ\xfcrich\n");
        assert_eq!(text.check("a"), Ok(()));
        assert_eq!(text.exact(), Err(NotText { line: 2 }));
        assert_eq!(decode(b"a\0b\0").exact(), Err(NotText { line: 1 }));
    }
}
