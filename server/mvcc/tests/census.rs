//! Sizes by prefix are exact, in however many parts they are counted.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_mvcc::{Limits, StateMachine, memory::MemoryState, sizes};
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::{DeleteRangeRequest, PutRequest},
    v1::SizesRequest,
};
use proptest::{collection::vec, prelude::*, sample::select};

fn key(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
    vec(select(vec![0, b'/', b':', b'a', 0xff]), lengths).prop_map(Bytes::from)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn parts_add_up_to_the_live_keys_of_each_prefix(
        writes in vec((key(1..5), any::<bool>()), 0..60),
        prefix in key(0..2),
        cost_max in 1..5_000_usize,
    ) {
        let mut state = MemoryState::new();
        let mut machine = StateMachine::load(&state, Limits::default()).unwrap();
        for ((key, is_put), index) in writes.iter().cloned().zip(1..) {
            let op = if is_put {
                Op::Put(PutRequest { key, value: "value".into(), ..Default::default() })
            } else {
                Op::DeleteRange(DeleteRangeRequest { key, ..Default::default() })
            };
            let command = Command { op: Some(op), ..Default::default() };
            let applied = machine.apply(&state, index, &command).unwrap();
            state.write(applied.writes);
        }
        let count = |cost_max| {
            let mut request = SizesRequest { prefix: prefix.clone(), from: Bytes::new() };
            let mut sums = BTreeMap::<Bytes, [u64; 3]>::new();
            loop {
                let part = sizes(&state, &request, cost_max).unwrap();
                for size in part.prefixes {
                    let [keys, bytes, history] = sums.entry(size.prefix).or_default();
                    *keys += size.keys;
                    *bytes += size.bytes;
                    *history += size.history_bytes;
                }
                if part.next.is_empty() {
                    return sums;
                }
                request.from = part.next;
            }
        };
        let whole = count(usize::MAX);
        prop_assert_eq!(&count(cost_max), &whole);
        prop_assert!(whole.contains_key(&prefix));
        let last: BTreeMap<_, _> = writes.iter().cloned().collect();
        for (counted, [keys, bytes, history]) in &whole {
            let live = last.iter().filter(|(key, is_put)| **is_put && key.starts_with(counted));
            prop_assert!(counted.starts_with(&prefix));
            prop_assert_eq!(*keys, live.count() as u64);
            prop_assert_eq!(*keys == 0, bytes == history);
        }
    }
}
