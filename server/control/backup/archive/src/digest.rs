//! A digest of all live keys of a keyspace at one revision.
//!
//! The digest is the sum of one hash per key. So it can be computed from a snapshot, and an event updates it without
//! reading other keys. The hash includes a secret of the cluster, so the digest reveals nothing about encrypted data.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_proto::mvccpb::{Event, KeyValue, event::EventType};
use ring::digest::{Context, SHA256};

/// A running digest of a keyspace's live keys.
pub struct Digest {
    secret: Context,
    sum: AtomicU64,
}

impl Digest {
    /// Creates a digest that starts at `value`. An empty keyspace has the digest 0.
    pub fn new(secret: &[u8], value: u64) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(secret);
        Self {
            secret: context,
            sum: value.into(),
        }
    }

    /// Returns the digest of the keys added so far.
    pub fn value(&self) -> u64 {
        self.sum.load(Ordering::Relaxed)
    }

    /// Adds a live key.
    pub fn add(&self, kv: &KeyValue) {
        self.sum.fetch_add(self.hash(kv), Ordering::Relaxed);
    }

    /// Updates the digest for an event. The event must have `prev_kv`, unless it creates the key.
    pub fn apply(&self, event: &Event) {
        if let Some(previous) = &event.prev_kv {
            self.sum.fetch_sub(self.hash(previous), Ordering::Relaxed);
        }
        if let (EventType::Put, Some(kv)) = (event.r#type(), &event.kv) {
            self.add(kv);
        }
    }

    /// Hashes one key with its value and revisions. This hash is part of the archive format and must not change.
    fn hash(&self, kv: &KeyValue) -> u64 {
        let mut context = self.secret.clone();
        for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
            context.update(&number.to_be_bytes());
        }
        context.update(&(kv.key.len() as u64).to_be_bytes());
        context.update(&kv.key);
        context.update(&kv.value);
        let hash = context.finish();
        u64::from_be_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &'static str, value: &'static str) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        }
    }

    fn of(secret: &[u8], keys: &[KeyValue]) -> u64 {
        let digest = Digest::new(secret, 0);
        keys.iter().for_each(|kv| digest.add(kv));
        digest.value()
    }

    #[test]
    fn events_lead_to_the_digest_of_the_keys_that_they_leave() {
        let digest = Digest::new(b"secret", of(b"secret", &[kv("a", "1"), kv("b", "1")]));
        for (kind, now, prev_kv) in [
            (EventType::Put, kv("a", "2"), Some(kv("a", "1"))),
            (EventType::Delete, kv("b", ""), Some(kv("b", "1"))),
            (EventType::Put, kv("c", "1"), None),
        ] {
            digest.apply(&Event {
                r#type: kind.into(),
                kv: Some(now),
                prev_kv,
            });
        }
        let left = [kv("a", "2"), kv("c", "1")];
        assert_eq!(digest.value(), of(b"secret", &left));
        assert_ne!(digest.value(), of(b"another", &left));
        assert_ne!(of(b"", &[kv("ab", "c")]), of(b"", &[kv("a", "bc")]));
    }
}
