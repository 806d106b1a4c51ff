//! Recognizes the keys of all workloads in a whole keyspace, such as a restored one.

use std::{fmt::Display, str::FromStr};

use holdfast_client::proto::mvccpb::KeyValue;

use super::{
    Store, Unreadable,
    answer::{parse_list, text, version},
    long_ranges::COPY,
    service::{LEASE_BITS, LEASED_KEYS},
};
use crate::history::{
    Value,
    backup::{Entry, Name},
};

impl Store {
    /// Parses a key-value pair of any workload. Returns `None` if the key is not under the run's prefix, or is only a
    /// copy of a register.
    ///
    /// # Errors
    ///
    /// Fails if no workload writes a key or a value of this form.
    pub fn entry(&self, kv: &KeyValue) -> Result<Option<Entry>, Unreadable> {
        let key = text(&kv.key);
        let Some(path) = key.strip_prefix(&format!("{}/", self.prefix)) else {
            return Ok(None);
        };
        if self.shape.long_ranges && path.contains(COPY) {
            return Ok(None);
        }
        let name = name(path).ok_or_else(|| Unreadable::Key(key.clone()))?;
        let wrong_value = || Unreadable::Value(text(&kv.value));
        let value = match name {
            Name::Key(_) if path.starts_with("l/") => Value::List(parse_list(kv)?),
            Name::Key(_) | Name::Element(..) => self.numbered(kv)?.value,
            Name::Guarded(_) | Name::Watched(_) => {
                Value::Number(padded(&text(&kv.value), 0).ok_or_else(wrong_value)?)
            }
            _ if kv.value.is_empty() => Value::List(Vec::new()),
            _ => return Err(wrong_value()),
        };
        Ok(Some(Entry {
            name,
            version: version(kv, value),
            lease: lease_number(kv.lease.cast_unsigned()),
        }))
    }
}

fn name(path: &str) -> Option<Name> {
    Some(match path.split('/').collect::<Vec<_>>()[..] {
        ["r" | "l" | "b" | "c", key] => Name::Key(padded(key, 8)?),
        ["s", set, element] => Name::Element(padded(set, 8)?, padded(element, 12)?),
        ["watched", key] => Name::Watched(padded(key, 8)?),
        ["leased", lease, part] => {
            let part = LEASED_KEYS.iter().position(|known| *known == part)?;
            Name::Leased(padded(lease, 12)?, part)
        }
        ["probe"] => Name::Probe,
        ["guarded", lock] => Name::Guarded(padded(lock, 8)?),
        ["lock", lock, id] => {
            let id = u64::from_str_radix(id, 16).ok()?;
            Name::Contender(padded(lock, 8)?, lease_number(id))
        }
        _ => return None,
    })
}

/// Parses a number that is zero-padded to exactly `width` digits.
fn padded<T: FromStr + Display>(digits: &str, width: usize) -> Option<T> {
    let number = digits.parse().ok();
    number.filter(|number| format!("{number:0width$}") == digits)
}

fn lease_number(id: u64) -> u64 {
    id % (1 << LEASE_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watched_keys_are_not_padded_to_the_size_of_other_values() {
        let client = holdfast_client::Client::builder().endpoints(["127.0.0.1:1"]);
        let store = Store {
            client: client.discover(false).connect_lazy().unwrap(),
            prefix: "run".to_owned(),
            shape: super::super::Shape {
                value_bytes: 4,
                ..Default::default()
            },
            repeater: None,
        };
        let is_readable = |key: &'static str, value: bytes::Bytes| {
            let key = key.into();
            store
                .entry(&KeyValue {
                    key,
                    value,
                    ..KeyValue::default()
                })
                .is_ok()
        };
        assert!(is_readable("run/watched/00000001", "7".into()));
        assert!(is_readable("run/r/00000001", store.number(7)));
        assert!(!is_readable("run/r/00000001", "7".into()));
    }
}
