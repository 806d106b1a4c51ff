//! Writes many revisions to Holdfast in one request.
//!
//! The leader applies the revisions only if the keyspace is at the revision that the mirror expects. So a repeated
//! request, or one from another mirror, changes nothing. Another client can still write just before them, so each
//! transaction compares its keys.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    time::Duration,
};

use holdfast_client::{
    Bytes, Compare, ErrorKind, Event, ServerKind, Txn, proto::etcdserverpb::TxnRequest,
};
use prost::Message;
use tokio::time::Instant;

use super::{
    Lockstep,
    apply::guard,
    history::Revision,
    plan::{self, Step, operation},
};
use crate::exit::{Failure, warn};

/// The most revisions that one `Backups.Replay` request may have.
const REVISIONS_MAX: usize = 2_048;
/// The size limit of one request. Servers accept 1.5 MiB by default, but a larger request would wait for flow control.
const REQUEST_BYTES_MAX: usize = 1_000_000;
/// The pause before `Backups.Replay` is tried again after a refusal, which may be due to an ongoing upgrade.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The largest replay request that the destination accepts, and whether it supports replay, as learned from its errors.
pub(super) struct Accepted {
    bytes_max: usize,
    /// When the destination last refused `Backups.Replay` as a method.
    refused_at: Option<Instant>,
}

impl Default for Accepted {
    fn default() -> Self {
        Self {
            bytes_max: REQUEST_BYTES_MAX,
            refused_at: None,
        }
    }
}

impl Lockstep<'_> {
    /// Sends the first revisions of `waiting`. Returns how many of them the response confirms as applied, or `None` if
    /// the first one needs an ordinary transaction.
    pub(super) async fn replay(
        &mut self,
        waiting: &VecDeque<Revision>,
    ) -> Result<Option<usize>, Failure> {
        let refused_at = self.accepted.refused_at;
        if self.destination.server_kind() == ServerKind::Etcd
            || refused_at.is_some_and(|at| at.elapsed() < ASK_AGAIN_AFTER)
        {
            return Ok(None);
        }
        loop {
            let revisions = waiting.iter().map(|it| (it.number, &it.events[..]));
            let (ops_max, bytes_max) = (self.args.max_txn_ops as usize, self.accepted.bytes_max);
            let txns = pack(self.revision, revisions, ops_max, bytes_max);
            let count = txns.len();
            if count == 0 {
                return Ok(None);
            }
            let events = waiting.iter().take(count).flat_map(|it| &it.events);
            let leases = events.filter_map(|event| event.kv.as_ref().map(|kv| kv.lease));
            self.leases.provide(BTreeSet::from_iter(leases)).await?;
            let error = match self.destination.admin().replay(self.revision, txns).await {
                Ok(applied) => return Ok(Some(count.min(applied as usize))),
                Err(error) => error,
            };
            match error.kind() {
                ErrorKind::TooLarge | ErrorKind::TooManyOperations | ErrorKind::DuplicateKey => {
                    if count == 1 {
                        return Ok(None);
                    }
                    self.accepted.bytes_max /= 2;
                }
                ErrorKind::Unsupported(_) => {
                    if self.accepted.refused_at.replace(Instant::now()).is_none() {
                        warn(
                            "warning: the destination has an older version, which takes one revision per request",
                        );
                    }
                    return Ok(None);
                }
                ErrorKind::LeaseNotFound => {
                    self.leases.check_again().await?;
                    return Err(error.into());
                }
                _ => return Err(error.into()),
            }
        }
    }
}

/// Returns a transaction for each of the revisions after `position`, as far as they fit into one request.
fn pack<'a>(
    position: i64,
    revisions: impl Iterator<Item = (i64, &'a [Event])>,
    ops_max: usize,
    bytes_max: usize,
) -> Vec<TxnRequest> {
    let mut txns = Vec::new();
    let mut bytes = 0;
    // The value of each key after the earlier transactions. `None` is a deleted key.
    let mut written = HashMap::<Bytes, Option<Bytes>>::new();
    for ((number, events), expected) in revisions.zip(position + 1..).take(REVISIONS_MAX) {
        if number != expected || events.len() > ops_max {
            break;
        }
        let mut txn = Txn::new();
        for step in plan::steps(events) {
            let (key, value) = match &step {
                Step::Put(kv) => (kv.key.clone(), Some(kv.value.clone())),
                Step::Delete { first, .. } => (first.clone(), None),
            };
            let unchanged = match written.insert(key.clone(), value) {
                // Compare the value: another client's put can have the version and revision that ours should have got.
                Some(Some(value)) => Some(Compare::value(key).equal(value)),
                Some(None) => Some(Compare::version(key).equal(0)),
                None => guard(&step, position + 1),
            };
            txn = txn.when(unchanged).and_then([operation(&step)]);
        }
        let txn = txn.into_request();
        bytes += txn.encoded_len();
        if bytes > bytes_max && !txns.is_empty() {
            break;
        }
        txns.push(txn);
    }
    txns
}

#[cfg(test)]
mod tests {
    use holdfast_client::{EventType, KeyValue};

    use super::*;

    fn event(kind: EventType, key: &'static str, version: i64) -> Event {
        let kv = KeyValue {
            key: key.into(),
            value: format!("v{version}").into(),
            version,
            ..Default::default()
        };
        Event {
            r#type: kind.into(),
            kv: Some(kv),
            prev_kv: None,
        }
    }

    #[test]
    fn each_write_requires_what_the_source_had_before_it() {
        let events = [
            event(EventType::Put, "a", 3),
            event(EventType::Delete, "a", 0),
            event(EventType::Put, "a", 1),
            event(EventType::Delete, "b", 0),
        ];
        let txns = pack(10, (11..).zip(events.chunks(1)), 128, usize::MAX);
        let expected = [
            Compare::version("a").equal(2),
            Compare::value("a").equal("v3"),
            Compare::version("a").equal(0),
            Compare::mod_revision("b").less(11),
        ];
        let found = Vec::from_iter(txns.into_iter().flat_map(|txn| txn.compare));
        assert_eq!(found, expected.map(Compare::into_request));
    }

    #[test]
    fn a_request_ends_at_a_gap_at_a_large_revision_and_at_its_size() {
        let events = ["a", "b"].map(|key| event(EventType::Put, key, 1));
        let (small, large) = (&events[..1], &events[..]);
        let count = |second, bytes| pack(1, [(2, small), second].into_iter(), 1, bytes).len();
        assert_eq!(count((3, small), 1_000), 2);
        assert_eq!(count((4, small), 1_000), 1);
        assert_eq!(count((3, large), 1_000), 1);
        assert_eq!(count((3, small), 1), 1);
    }
}
