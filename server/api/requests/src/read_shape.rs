//! Classifies a read from its request alone: whether it may be stale, and whether it is small.

use std::time::Duration;

use holdfast_proto::etcdserverpb::{RangeRequest, TxnRequest, request_op::Request as Operation};

use crate::limits;

/// The size and consistency of a read, derived from the request alone. Only small reads run on the async threads.
/// The shape says nothing about memory, which is charged when a value is loaded.
#[derive(Clone, Copy)]
pub struct ReadShape {
    serializable: bool,
    /// The maximum number of keys that the read returns or compares. `None` if it is unknown.
    keys: Option<usize>,
}

impl ReadShape {
    /// Returns whether the read may run on the request's own task.
    pub fn is_small(self) -> bool {
        self.keys
            .is_some_and(|keys| keys <= limits::SMALL_READ_KEYS_MAX)
    }

    /// Returns whether the read may be answered from possibly stale local state.
    pub fn is_serializable(self) -> bool {
        self.serializable
    }

    /// Classifies a range read.
    pub fn of_range(request: &RangeRequest) -> Self {
        Self {
            serializable: request.serializable,
            // A range is scanned to its end to compute `count`, whatever its limit.
            keys: request.range_end.is_empty().then_some(1),
        }
    }

    /// Classifies a transaction that only reads.
    pub fn of_txn(request: &TxnRequest) -> Self {
        let mut shape = Self {
            // A transaction with only comparisons is linearizable. This is stricter than etcd, which answers it from
            // local state.
            serializable: !(request.success.is_empty() && request.failure.is_empty()),
            keys: request
                .compare
                .iter()
                .all(|c| c.range_end.is_empty())
                .then_some(request.compare.len()),
        };
        for operation in request.success.iter().chain(&request.failure) {
            let inner = match &operation.request {
                Some(Operation::RequestRange(range)) => Self::of_range(range),
                // As in etcd, a nested transaction makes the read linearizable.
                Some(Operation::RequestTxn(txn)) => Self {
                    serializable: false,
                    ..Self::of_txn(txn)
                },
                _ => Self {
                    serializable: false,
                    keys: None,
                },
            };
            shape.serializable &= inner.serializable;
            shape.keys = shape.keys.zip(inner.keys).map(|(keys, more)| keys + more);
        }
        shape
    }
}

/// Converts a staleness to milliseconds for clients, rounded up.
pub fn staleness_ms(staleness: Duration) -> u64 {
    let ms = staleness.as_nanos().div_ceil(1_000_000);
    u64::try_from(ms).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::RequestOp;

    use super::*;

    fn of(operation: Operation) -> TxnRequest {
        TxnRequest {
            success: vec![RequestOp {
                request: Some(operation),
            }],
            ..Default::default()
        }
    }

    #[test]
    fn a_txn_is_read_locally_only_if_all_that_it_reads_itself_may_be_stale() {
        let range = |serializable| RangeRequest {
            serializable,
            ..Default::default()
        };
        let local = |txn: &TxnRequest| ReadShape::of_txn(txn).serializable;
        let stale = of(Operation::RequestRange(range(true)));
        assert!(local(&stale));
        assert!(!local(&TxnRequest::default()), "it only compares");
        assert!(!local(&of(Operation::RequestRange(range(false)))));
        assert!(!local(&of(Operation::RequestTxn(stale))), "nested");
    }

    #[test]
    fn a_txn_of_many_keys_is_no_small_read() {
        let gets = |gets: usize| TxnRequest {
            success: vec![of(Operation::RequestRange(RangeRequest::default())).success; gets]
                .concat(),
            ..Default::default()
        };
        let is_small = |txn: &TxnRequest| ReadShape::of_txn(txn).is_small();
        let few = gets(limits::SMALL_READ_KEYS_MAX);
        assert!(is_small(&few) && is_small(&of(Operation::RequestTxn(few.clone()))));
        assert!(!is_small(&gets(limits::SMALL_READ_KEYS_MAX + 1)));
        let nested = TxnRequest {
            failure: gets(1).success,
            ..of(Operation::RequestTxn(few))
        };
        assert!(!is_small(&nested));
        let comparing = TxnRequest {
            compare: vec![Default::default(); limits::SMALL_READ_KEYS_MAX],
            ..gets(1)
        };
        assert!(!is_small(&comparing));
    }
}
