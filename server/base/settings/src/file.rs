//! Parses a TOML file.

use holdfast_text::NotText;
use serde::de::DeserializeOwned;

/// Why the contents of a configuration file are refused.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file is in another encoding.
    #[error(transparent)]
    Encoding(#[from] NotText),
    /// The line with this number has YAML's syntax.
    #[error("line {0}: this looks like YAML, but the file must be TOML; write name = \"value\"")]
    Yaml(usize),
    /// The line with a syntax error has a character that may look like a plain one, or be invisible.
    #[error("{}\nthat line has the character U+{:04X}, which is not ASCII; type the line again", .0.to_string().trim_end(), u32::from(*.1))]
    NotAscii(Box<toml::de::Error>, char),
    /// Invalid TOML, an unknown field or a wrong value. The message shows the line.
    #[error("{}", .0.to_string().trim_end())]
    Toml(Box<toml::de::Error>),
}

/// Parses a TOML file. The spans of parsed values refer to the text of [`holdfast_text::decode`].
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FileError> {
    let text = holdfast_text::decode(bytes);
    match text.lossy().parse::<toml::Table>() {
        Ok(values) => text.check(&values.to_string())?,
        Err(error) => return Err(explain(text.exact()?, error)),
    }
    toml::from_str(text.lossy()).map_err(|error| FileError::Toml(Box::new(error)))
}

/// Adds to a syntax error what the parser does not say about its line.
fn explain(text: &str, error: toml::de::Error) -> FileError {
    let before = error.span().and_then(|span| text.get(..span.start));
    let index = before.unwrap_or_default().matches('\n').count();
    let line = text.lines().nth(index).unwrap_or_default();
    let code = line.split('#').next().unwrap_or_default();
    let key = code.split(['=', '"', '\'']).next().unwrap_or_default();
    if code == "---" || key.contains(':') {
        return FileError::Yaml(index + 1);
    }
    match code.chars().find(|it| !it.is_ascii()) {
        Some(character) => FileError::NotAscii(Box::new(error), character),
        None => FileError::Toml(Box::new(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latin_1_in_a_comment_is_accepted() {
        let table: toml::Table = parse(b"# Z\xfcrich\r\nid = 1 # Z\xfcrich\r\n").unwrap();
        assert_eq!(table["id"].as_integer(), Some(1));
    }

    #[test]
    fn a_refusal_names_the_cause_and_the_line() {
        for (line, cause) in [
            (&b"dir = \"/#donn\xe9es\""[..], "not UTF-8"),
            (b"a\0 \0=\0", "not UTF-8"),
            (b"data-dir: /data", "YAML"),
            ("zone = “a”".as_bytes(), "U+201C"),
            ("zone =\u{a0}'a'".as_bytes(), "U+00A0"),
        ] {
            let bytes = [b"id = 1\n", line, b"\nlast = 1\n"].concat();
            let message = parse::<toml::Table>(&bytes).unwrap_err().to_string();
            assert!(
                message.contains("line 2") && message.contains(cause),
                "{message}"
            );
        }
    }
}
