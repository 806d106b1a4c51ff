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
    /// Invalid TOML, an unknown field or a wrong value. The message shows the line.
    #[error("{}", .0.to_string().trim_end())]
    Toml(Box<toml::de::Error>),
}

/// Parses a TOML file. The spans of parsed values refer to the text of [`holdfast_text::decode`].
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FileError> {
    let text = holdfast_text::decode(bytes);
    match text.lossy().parse::<toml::Table>() {
        Ok(values) => text.check(&values.to_string())?,
        Err(error) => {
            let line = yaml_line(text.exact()?, &error);
            return Err(line.map_or_else(|| FileError::Toml(Box::new(error)), FileError::Yaml));
        }
    }
    toml::from_str(text.lossy()).map_err(|error| FileError::Toml(Box::new(error)))
}

/// Returns the number of the line with a syntax error, if that line is YAML, as etcd's file is.
fn yaml_line(text: &str, error: &toml::de::Error) -> Option<usize> {
    let index = text.get(..error.span()?.start)?.matches('\n').count();
    let code = text.lines().nth(index)?.split('#').next()?;
    let is_yaml = code == "---" || code.split(['=', '"', '\'']).next()?.contains(':');
    is_yaml.then_some(index + 1)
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
            ("zone = “a”".as_bytes(), "must be quoted"),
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
