//! The output of the state machine: records that the caller must write to its store, in order.

use bytes::Bytes;

/// One record to put or delete. The order of a list of writes matters: concurrent readers must never see a later write
/// without the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The record key, starting with the byte that names its record family.
    pub key: Bytes,
    /// The new value; `None` deletes the record.
    pub value: Option<Bytes>,
}

impl Write {
    /// Returns the total length of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    pub(crate) fn put(key: Bytes, value: Bytes) -> Self {
        Write {
            key,
            value: Some(value),
        }
    }

    pub(crate) fn delete(key: Bytes) -> Self {
        Write { key, value: None }
    }
}
