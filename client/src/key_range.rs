//! The bounds of key ranges, as the etcd API encodes them.
//!
//! A range includes its key and excludes its end. One zero byte means the first key as a key, and
//! no upper bound as an end.

use bytes::Bytes;

/// End of the range of all keys that start with `prefix`: the smallest key above them all. One
/// zero byte, which means "to the last key", if there is none.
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

/// The empty key cannot be asked for: the first possible key stands in for it.
pub(crate) fn first_key(key: &mut Bytes) {
    if key.is_empty() {
        *key = Bytes::from_static(b"\0");
    }
}
