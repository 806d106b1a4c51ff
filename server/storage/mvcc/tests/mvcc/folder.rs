//! Tests that the pages of a folder list each live key or its folder once, in order.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_mvcc::{Limits, list_folder};
use holdfast_proto::{
    command::command::Op,
    etcdserverpb::{DeleteRangeRequest, PutRequest},
    v1::ListKeysRequest,
};
use proptest::{collection::vec, prelude::*, sample::select};

use crate::{keyspace_after, untracked};

fn key(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
    vec(select(vec![0, b'/', b'0', 0xff]), lengths).prop_map(Bytes::from)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn pages_hold_each_key_or_its_folder_once(
        writes in vec((key(1..5), any::<bool>()), 0..60),
        prefix in key(0..3),
        from in key(0..2),
        limit in 1..5_u32,
    ) {
        let mut live = BTreeSet::new();
        let commands = writes.iter().cloned().map(|(key, is_put)| untracked(if is_put {
            live.insert(key.clone());
            Op::Put(PutRequest { key, ..Default::default() })
        } else {
            live.remove(&key);
            Op::DeleteRange(DeleteRangeRequest { key, ..Default::default() })
        }));
        let (state, machine) = keyspace_after(Limits::default(), commands);
        let below = live.iter().filter(|key| key.starts_with(&prefix) && **key >= from);
        let expected = below.map(|key| match (prefix.len()..key.len()).find(|at| key[*at] == b'/') {
            Some(slash) => (key.slice(..=slash), true),
            None => (key.clone(), false),
        });
        let expected = Vec::from_iter(expected.collect::<BTreeSet<_>>());

        let mut request = ListKeysRequest { prefix, from, limit, revision: 0 };
        let mut listed = Vec::new();
        loop {
            let page = list_folder(&state, machine.revisions(), &request).unwrap();
            prop_assert!(page.entries.len() == limit as usize || page.next.is_empty());
            listed.extend(page.entries.into_iter().map(|it| (it.key, it.is_folder)));
            if page.next.is_empty() {
                break;
            }
            request.from = page.next;
        }
        prop_assert_eq!(listed, expected);
    }
}
