//! Turns the events of one revision into the operations of one transaction. It is pure.
//!
//! One range delete in the source gives an event for each key, and a transaction has few operations. So the deletes of a
//! large revision are joined into ranges again. A range must hold no key that exists after the revision:
//!
//! ```text
//!   keys before   a  b  c  d  e     g
//!   events        ✗  ✗     ✗  ✗  f  ✗      (✗ deletes, and f is created)
//!   ranges        ╰──╯     ╰──╯     g
//! ```

use std::collections::{BTreeMap, BTreeSet};

use holdfast_client::{
    Bytes, Delete, Event, EventType, KeyValue, Op, Put,
    proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request},
};

/// With etcd's limit of 128 operations, four levels hold a million. No request is large enough for more.
const LEVELS_MAX: u32 = 4;

/// One operation of a transaction.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Put(KeyValue),
    /// Deletes all keys from `first` through `last`.
    Delete {
        first: Bytes,
        last: Bytes,
    },
}

/// The keys that a revision deletes, and where remaining keys split them into separate range deletes.
pub(super) struct Deletions {
    keys: BTreeSet<Bytes>,
    /// The deleted keys that directly follow a remaining key, and so start a new range. It is a subset of `keys`.
    range_starts: BTreeSet<Bytes>,
}

impl Deletions {
    pub(super) fn of(events: &[Event]) -> Self {
        let keys_of = |kind| {
            let events = events.iter().filter(move |event| event.r#type() == kind);
            events.filter_map(|event| Some(event.kv.as_ref()?.key.clone()))
        };
        let mut deletions = Self {
            keys: keys_of(EventType::Delete).collect(),
            range_starts: BTreeSet::new(),
        };
        for key in keys_of(EventType::Put) {
            deletions.note_present(&key);
        }
        deletions
    }

    pub(super) fn keys(&self) -> &BTreeSet<Bytes> {
        &self.keys
    }

    /// Records that the store has `key`. Call it for each key between the first and the last deleted one.
    pub(super) fn note_present(&mut self, key: &Bytes) {
        let next_deleted = self.keys.range::<Bytes, _>(key..).next();
        if let Some(next) = next_deleted.filter(|next| *next != key) {
            self.range_starts.insert(next.clone());
        }
    }

    /// Merges consecutive deletes of adjacent keys into range deletes. The events keep their order.
    pub(super) fn join(&self, steps: Vec<Step>) -> Vec<Step> {
        let following: BTreeMap<&Bytes, &Bytes> =
            self.keys.iter().zip(self.keys.iter().skip(1)).collect();
        let mut joined = Vec::new();
        for step in steps {
            if let (Some(Step::Delete { last, .. }), Step::Delete { first: key, .. }) =
                (joined.last_mut(), &step)
                && following.get(last) == Some(&key)
                && !self.range_starts.contains(key)
            {
                last.clone_from(key);
            } else {
                joined.push(step);
            }
        }
        joined
    }
}

/// Converts each event into one transaction operation.
pub(super) fn steps(events: &[Event]) -> Vec<Step> {
    let step = |event: &Event| {
        let kv = event.kv.clone().unwrap_or_default();
        match event.r#type() {
            EventType::Put => Step::Put(kv),
            EventType::Delete => Step::Delete {
                first: kv.key.clone(),
                last: kv.key,
            },
        }
    };
    events.iter().map(step).collect()
}

pub(super) fn operation(step: &Step) -> Op {
    match step {
        Step::Put(kv) => Put::new(kv.key.clone(), kv.value.clone())
            .lease(kv.lease)
            .into(),
        Step::Delete { first, last } if first == last => Delete::new(first.clone()).into(),
        Step::Delete { first, last } => {
            Delete::new(first.clone()).range_end(successor(last)).into()
        }
    }
}

/// Fits operations into one transaction of at most `ops_max` operations, by nesting transactions. The order stays.
///
/// A store adds up the operations of a transaction and of those that enclose it. So `n` levels hold `(ops_max / n)^n`
/// operations. If these are still too few, the operations are returned as they are, and the store decides.
pub(super) fn nest(mut ops: Vec<Op>, ops_max: usize) -> Vec<Op> {
    let width = |levels: u32| ops_max / levels as usize;
    let holds_all = |levels: &u32| width(*levels).saturating_pow(*levels) >= ops.len();
    let levels = (1..=LEVELS_MAX).find(holds_all).unwrap_or(1);
    let enclose = |ops: &[Op]| {
        let txn = TxnRequest {
            success: ops.iter().cloned().map(Op::into_request).collect(),
            ..Default::default()
        };
        Op::from(RequestOp {
            request: Some(Request::RequestTxn(txn)),
        })
    };
    for _ in 1..levels {
        ops = ops.chunks(width(levels)).map(enclose).collect();
    }
    ops
}

pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

#[cfg(test)]
mod tests;
