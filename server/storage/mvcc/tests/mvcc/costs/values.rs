//! Tests when a read loads a value that is stored apart from its key.

use std::cell::Cell;

use bytes::Bytes;
use holdfast_mvcc::{Reader, head, memory::MemoryState, range};
use holdfast_proto::etcdserverpb::RangeRequest;

use super::metered::{Keyspace, under};

#[derive(Debug, thiserror::Error)]
#[error("no memory is free")]
struct NoMemory;

/// A store that keeps every value apart from its key, and counts the values that are loaded.
struct Separated<'a> {
    state: &'a MemoryState,
    has_memory: bool,
    loads: Cell<usize>,
}

impl Reader for Separated<'_> {
    type Error = NoMemory;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, NoMemory> {
        self.loads.update(|loads| loads + 1);
        Ok(self.state.get(key).unwrap())
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), NoMemory>> + '_ {
        self.state.scan(start, end).map(|it| Ok(it.unwrap()))
    }

    fn scan_heads(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), NoMemory>> + '_ {
        self.scan(start, end).map(|found| {
            let (key, record) = found?;
            let head = head(&key, &record).map_or(record, Bytes::from);
            Ok((key, head))
        })
    }

    fn keep(&self, _: usize) -> Result<(), NoMemory> {
        self.has_memory.then_some(()).ok_or(NoMemory)
    }
}

#[test]
fn a_value_is_loaded_only_if_the_answer_needs_it_and_has_memory_for_it() {
    let mut keyspace = Keyspace::default();
    keyspace.put(&["folder/key".into()]);
    let read = |request: &RangeRequest, has_memory| {
        let store = Separated {
            state: &keyspace.state,
            has_memory,
            loads: Cell::new(0),
        };
        let answer = range(&store, keyspace.revisions(), request).ok();
        (answer.map(|it| it.kvs[0].value.clone()), store.loads.get())
    };
    let get = RangeRequest {
        key: "folder/key".into(),
        ..Default::default()
    };
    for mut request in [under("folder"), get] {
        assert_eq!(read(&request, true), (Some("value".into()), 1));
        assert_eq!(read(&request, false), (None, 0), "{request:?}");
        request.keys_only = true;
        assert_eq!(read(&request, true), (Some("".into()), 0), "{request:?}");
    }
}
