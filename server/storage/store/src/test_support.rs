//! Helpers for the tests of the engines and of the state store.

use std::fmt::Display;

use bytes::Bytes;

use crate::engine::Change;

pub(crate) fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Change {
    (Bytes::from(key.into()), Some(Bytes::from(value.into())))
}

pub(crate) fn delete(key: impl Into<Vec<u8>>) -> Change {
    (Bytes::from(key.into()), None)
}

#[track_caller]
pub(crate) fn assert_mentions(error: &impl Display, text: &str) {
    assert!(error.to_string().contains(text), "{error}");
}
