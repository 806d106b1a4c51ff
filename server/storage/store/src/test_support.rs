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

/// Returns an incompressible value.
pub(crate) fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = seed;
    let next = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(bytes).collect()
}

/// Returns a temporary directory in RAM if possible, because thousands of tiny tables need thousands of syncs.
pub(crate) fn memory_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}
