//! The output of the state machine: records that the caller must write to its store, in order.

use bytes::Bytes;

/// One record to write. Within a list of writes the order counts: readers beside the writer must
/// never see a later one without the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Key with its family byte.
    pub key: Bytes,
    /// The new value; `None` deletes the record.
    pub value: Option<Bytes>,
}

impl Write {
    /// Bytes of the key and the value.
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
