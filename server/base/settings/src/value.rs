//! Values with more than one spelling, for `#[serde(deserialize_with = "...")]`.

use std::str::FromStr;

use serde::de::{Deserialize, Deserializer, Error, IntoDeserializer};
use toml::Value;

/// Reads a number with or without quotes.
pub fn number<'de, D: Deserializer<'de>, T: FromStr + Deserialize<'de>>(
    from: D,
) -> Result<T, D::Error> {
    let value = Value::deserialize(from)?;
    if let Some(Ok(number)) = value.as_str().map(|text| text.trim().parse()) {
        return Ok(number);
    }
    T::deserialize(value).map_err(|error| Error::custom(error.message()))
}

/// Reads `true` or `false` with or without quotes.
pub fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    number(from)
}

/// Reads the lowercase name of an enum variant, written in any case.
pub fn word<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    let word = String::deserialize(from)?.trim().to_lowercase();
    T::deserialize(word.into_deserializer())
}

/// Reads an array of strings, or one string with commas.
pub fn list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    match Value::deserialize(from)? {
        Value::String(text) => Ok(split(&text).map(str::to_owned).collect()),
        other => Vec::deserialize(other)
            .map_err(|_| Error::custom("expected a string or an array of strings")),
    }
}

/// Returns the trimmed, non-empty items of a comma-separated list.
pub fn split(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}
