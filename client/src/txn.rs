//! Transactions: the server evaluates comparisons and runs one of two lists of operations, all atomically.
//!
//! ```no_run
//! # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
//! use holdfast_client::{Compare, Get, Put};
//!
//! let outcome = client
//!     .txn()
//!     .when([Compare::version("lock").equal(0)])
//!     .and_then([Put::new("lock", "me")])
//!     .or_else([Get::new("lock")])
//!     .await?;
//! println!("{}", if outcome.succeeded { "mine" } else { "taken" });
//! # Ok(()) }
//! ```

use std::{future::IntoFuture, time::Duration};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{
    self as pb, RequestOp, TxnRequest, TxnResponse,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};

use crate::{
    Result,
    client::{BoxFuture, Client},
    key_range::prefix_end,
    kv::{Binding, Delete, Get, Put, Unbound, awaitable, bindable},
};

impl Client {
    /// Starts an empty transaction, which is sent when it is awaited.
    pub fn txn(&self) -> Txn<Client> {
        Txn::bound(self.clone(), TxnRequest::default())
    }
}

/// An operation of a transaction. Made from [`Get`], [`Put`], [`Delete`] or another [`Txn`].
#[derive(Clone, Debug, PartialEq)]
pub struct Op(RequestOp);

impl Op {
    /// Returns the protobuf message of the operation.
    pub fn into_request(self) -> RequestOp {
        self.0
    }
}

macro_rules! op_from {
    ($builder:ident => $variant:ident) => {
        impl From<$builder> for Op {
            fn from(builder: $builder) -> Self {
                Op(RequestOp {
                    request: Some(Request::$variant(builder.request)),
                })
            }
        }
    };
}
op_from!(Get => RequestRange);
op_from!(Put => RequestPut);
op_from!(Delete => RequestDeleteRange);
op_from!(Txn => RequestTxn);

impl From<RequestOp> for Op {
    fn from(op: RequestOp) -> Self {
        Op(op)
    }
}

/// A condition of a transaction. It compares a key's version, revision, value or lease with a constant.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(pb::Compare);

/// The left side of a comparison. A method such as [`equal`](Self::equal) completes it.
#[derive(Clone, Debug)]
#[must_use = "a comparison needs a relation"]
pub struct CompareTo<T> {
    compare: pb::Compare,
    union: fn(T) -> TargetUnion,
}

impl Compare {
    fn of<T>(
        target: CompareTarget,
        key: impl Into<Bytes>,
        union: fn(T) -> TargetUnion,
    ) -> CompareTo<T> {
        let compare = pb::Compare {
            target: target.into(),
            key: key.into(),
            ..Default::default()
        };
        CompareTo { compare, union }
    }

    /// Compares the number of writes since the key was created. It is 0 if the key does not exist.
    pub fn version(key: impl Into<Bytes>) -> CompareTo<i64> {
        Self::of(CompareTarget::Version, key, TargetUnion::Version)
    }

    /// Compares the revision at which the key was created. It is 0 if the key does not exist.
    pub fn create_revision(key: impl Into<Bytes>) -> CompareTo<i64> {
        Self::of(CompareTarget::Create, key, TargetUnion::CreateRevision)
    }

    /// Compares the revision of the last write to the key. It is 0 if the key does not exist.
    pub fn mod_revision(key: impl Into<Bytes>) -> CompareTo<i64> {
        Self::of(CompareTarget::Mod, key, TargetUnion::ModRevision)
    }

    /// Compares the value of the key. The comparison is always false if the key does not exist.
    pub fn value(key: impl Into<Bytes>) -> CompareTo<Bytes> {
        Self::of(CompareTarget::Value, key, TargetUnion::Value)
    }

    /// Compares the id of the key's lease. It is 0 if the key has no lease.
    pub fn lease(key: impl Into<Bytes>) -> CompareTo<i64> {
        Self::of(CompareTarget::Lease, key, TargetUnion::Lease)
    }

    /// Requires the comparison to be true for all keys that start with the key.
    pub fn prefix(mut self) -> Self {
        self.0.range_end = prefix_end(&self.0.key);
        if self.0.key.is_empty() {
            self.0.key = Bytes::from_static(b"\0");
        }
        self
    }

    /// Requires the comparison to be true for all keys from the key up to, not including, `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.0.range_end = end.into();
        self
    }

    /// Returns the protobuf message of the comparison.
    pub fn into_request(self) -> pb::Compare {
        self.0
    }
}

impl From<pb::Compare> for Compare {
    fn from(compare: pb::Compare) -> Self {
        Compare(compare)
    }
}

impl<T> CompareTo<T> {
    /// Completes the comparison with any relation.
    pub fn is(mut self, relation: CompareResult, right: impl Into<T>) -> Compare {
        self.compare.set_result(relation);
        self.compare.target_union = Some((self.union)(right.into()));
        Compare(self.compare)
    }

    /// Requires the key's field to equal `right`.
    pub fn equal(self, right: impl Into<T>) -> Compare {
        self.is(CompareResult::Equal, right)
    }

    /// Requires the key's field to differ from `right`.
    pub fn not_equal(self, right: impl Into<T>) -> Compare {
        self.is(CompareResult::NotEqual, right)
    }

    /// Requires the key's field to be greater than `right`.
    pub fn greater(self, right: impl Into<T>) -> Compare {
        self.is(CompareResult::Greater, right)
    }

    /// Requires the key's field to be less than `right`.
    pub fn less(self, right: impl Into<T>) -> Compare {
        self.is(CompareResult::Less, right)
    }
}

/// A transaction: comparisons, the operations to run if all are true, and the operations to run otherwise.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Txn<C: Binding = Unbound> {
    pub(crate) client: C,
    pub(crate) request: TxnRequest,
}

impl Txn {
    /// Creates an empty transaction without a client, for example to nest it in another one.
    pub fn new() -> Self {
        Txn::bound(Unbound, TxnRequest::default())
    }
}

impl Default for Txn {
    fn default() -> Self {
        Self::new()
    }
}

impl From<TxnRequest> for Txn {
    fn from(request: TxnRequest) -> Self {
        Txn::bound(Unbound, request)
    }
}

impl<C: Binding> Txn<C> {
    fn bound(client: C, request: TxnRequest) -> Self {
        Self { client, request }
    }

    /// Adds comparisons. The transaction succeeds if all of them are true.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> Self {
        self.request
            .compare
            .extend(compares.into_iter().map(Compare::into_request));
        self
    }

    /// Adds operations that run if all comparisons are true.
    pub fn and_then<O: Into<Op>>(mut self, ops: impl IntoIterator<Item = O>) -> Self {
        self.request
            .success
            .extend(ops.into_iter().map(|op| op.into().0));
        self
    }

    /// Adds operations that run if any comparison is false.
    pub fn or_else<O: Into<Op>>(mut self, ops: impl IntoIterator<Item = O>) -> Self {
        self.request
            .failure
            .extend(ops.into_iter().map(|op| op.into().0));
        self
    }

    /// Returns the protobuf message of the request.
    pub fn into_request(self) -> TxnRequest {
        self.request
    }
}

bindable!(Txn);
awaitable!(Txn<Client> => TxnResponse);
