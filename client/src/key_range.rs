//! The bounds of key ranges, as the etcd API encodes them.
//!
//! A range includes its start key and excludes its end. A single zero byte means the first key if it is the start, and
//! no upper bound if it is the end.

use bytes::Bytes;

/// Returns the range end for all keys that start with `prefix`: the smallest key above all of them. If there is no such
/// key, returns a single zero byte, which means no upper bound.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let kept = prefix
        .iter()
        .rposition(|&byte| byte != 0xff)
        .map_or(0, |last| last + 1);
    match prefix[..kept].split_last() {
        None => Bytes::from_static(b"\0"),
        Some((last, head)) => [head, &[last + 1]].concat().into(),
    }
}

/// Replaces an empty key with `\0`, the first possible key, because the API refuses the empty key.
pub(crate) fn first_key(key: &mut Bytes) {
    if key.is_empty() {
        *key = Bytes::from_static(b"\0");
    }
}
