//! Reads a whole keyspace at one revision, and compares two keyspaces byte for byte.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_client::{Client, Error, proto::mvccpb::KeyValue};

/// Number of keys per page. It is small because a value may have up to 1 MB.
const PAGE_KEYS: i64 = 50;
/// Maximum number of a value's bytes that a description shows.
const SHOWN_BYTES_MAX: usize = 40;

/// Returns all keys at `revision`, in key order.
pub(super) async fn read(client: &Client, revision: i64) -> Result<Vec<KeyValue>, Error> {
    let mut keys: Vec<KeyValue> = Vec::new();
    loop {
        let last = keys.last().map_or(&[][..], |kv| &kv.key);
        let get = client.get([last, &[0]].concat()).from_key();
        let page = get.revision(revision).limit(PAGE_KEYS).await?;
        let is_last = !page.more || page.kvs.is_empty();
        keys.extend(page.kvs);
        if is_last {
            return Ok(keys);
        }
    }
}

/// Describes a key with its value, revisions, version and lease.
pub(super) fn describe(kv: &KeyValue) -> String {
    let shown = &kv.value[..kv.value.len().min(SHOWN_BYTES_MAX)];
    format!(
        "{} = \"{}\" ({} bytes, create revision {}, mod revision {}, version {}, lease {:x})",
        kv.key.escape_ascii(),
        shown.escape_ascii(),
        kv.value.len(),
        kv.create_revision,
        kv.mod_revision,
        kv.version,
        kv.lease
    )
}

/// Describes each key that differs between the restored and the live keyspace.
pub(super) fn differences(restored: &[KeyValue], live: &[KeyValue]) -> Vec<String> {
    fn by_key(keys: &[KeyValue]) -> BTreeMap<&Bytes, &KeyValue> {
        keys.iter().map(|kv| (&kv.key, kv)).collect()
    }
    let (restored, live) = (by_key(restored), by_key(live));
    let keys: BTreeSet<&Bytes> = restored.keys().chain(live.keys()).copied().collect();
    let words = |kv: Option<&&KeyValue>| kv.map_or_else(|| "nothing".to_owned(), |kv| describe(kv));
    let pairs = keys.iter().map(|key| (restored.get(key), live.get(key)));
    let different = pairs.filter(|(restored, live)| restored != live);
    different
        .map(|(restored, live)| {
            let (restored, live) = (words(restored), words(live));
            format!("there is {restored} where the live keyspace has {live}")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_an_extra_and_a_changed_key_are_differences() {
        let kv = |key: &'static str, lease| KeyValue {
            key: key.into(),
            lease,
            ..Default::default()
        };
        let live = [kv("a", 0), kv("b", 0), kv("c", 0)];
        assert!(differences(&live, &live).is_empty());
        let found = differences(&[kv("b", 0), kv("c", 1), kv("d", 0)], &live);
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[0].starts_with("there is nothing where"), "{found:?}");
        assert!(found[2].ends_with("has nothing"), "{found:?}");
    }
}
