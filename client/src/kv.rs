//! Requests of the KV API as builders.
//!
//! A builder made by a [`Client`] method is a request that can be awaited. The same builder made
//! with `new` has no client and serves as an operation of a [`Txn`](crate::Txn).
//!
//! ```no_run
//! # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
//! use holdfast_client::{Get, Op, Put, SortOrder, SortTarget};
//!
//! client.put("stock/7", "12").prev_kv().await?;
//! let newest = client
//!     .get("stock/")
//!     .prefix()
//!     .sort(SortTarget::Mod, SortOrder::Descend)
//!     .limit(3)
//!     .await?;
//! let ops: [Op; 2] = [Put::new("a", "1").into(), Get::new("b").into()];
//! # Ok(()) }
//! ```

use std::{future::IntoFuture, time::Duration};

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse,
    },
    mvccpb::KeyValue,
};

use crate::{
    Result,
    client::{BoxFuture, Client},
    key_range::{first_key, prefix_end},
};

pub use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

impl Client {
    /// Reads a key, or with the options of [`Get`] a range of keys.
    pub fn get(&self, key: impl Into<Bytes>) -> Get<Client> {
        Get::bound(self.clone(), key.into())
    }

    /// Reads the keys from `start` up to, not including, `end`.
    pub fn range(&self, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Get<Client> {
        self.get(start).range_end(end)
    }

    /// Writes a key.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put<Client> {
        Put::bound(self.clone(), key.into(), value.into())
    }

    /// Deletes a key, or with the options of [`Delete`] a range of keys.
    pub fn delete(&self, key: impl Into<Bytes>) -> Delete<Client> {
        Delete::bound(self.clone(), key.into())
    }

    /// Compacts past revisions: discards all versions that were superseded at or before `revision`.
    pub fn compact(&self, revision: i64) -> Compact {
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        Compact {
            client: self.clone(),
            request,
        }
    }
}

/// Marks whether a request builder has a [`Client`] and can be awaited, or is [`Unbound`].
pub trait Binding {}
impl Binding for Client {}
impl Binding for Unbound {}

/// Marks a request builder that is an operation of a transaction and has no client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unbound;

/// Reads a key or a range of keys.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Get<C: Binding = Unbound> {
    pub(crate) client: C,
    pub(crate) request: RangeRequest,
}

impl Get {
    /// Reads one key, unless widened by [`prefix`](Self::prefix), [`from_key`](Self::from_key) or
    /// [`range_end`](Self::range_end).
    pub fn new(key: impl Into<Bytes>) -> Self {
        Get::bound(Unbound, key.into())
    }
}

impl<C: Binding> Get<C> {
    fn bound(client: C, key: Bytes) -> Self {
        Self {
            client,
            request: RangeRequest {
                key,
                ..Default::default()
            },
        }
    }

    /// Reads all keys that start with the key; all keys if it is empty.
    pub fn prefix(mut self) -> Self {
        self.request.range_end = prefix_end(&self.request.key);
        first_key(&mut self.request.key);
        self
    }

    /// Reads all keys from the key on.
    pub fn from_key(mut self) -> Self {
        self.request.range_end = Bytes::from_static(b"\0");
        first_key(&mut self.request.key);
        self
    }

    /// Reads the keys from the key up to, not including, `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.request.range_end = end.into();
        self
    }

    /// Returns at most this many keys. 0 means no limit.
    pub fn limit(mut self, keys: i64) -> Self {
        self.request.limit = keys;
        self
    }

    /// Reads the keys as of this revision. 0 means the current one.
    pub fn revision(mut self, revision: i64) -> Self {
        self.request.revision = revision;
        self
    }

    /// Sets the order of the returned keys. Default: ascending by key.
    pub fn sort(mut self, target: SortTarget, order: SortOrder) -> Self {
        self.request.set_sort_target(target);
        self.request.set_sort_order(order);
        self
    }

    /// Returns only the keys, without their values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Only counts the keys.
    pub fn count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Reads from the local state of the node that gets the request, which may be stale. By default, reads are
    /// linearizable.
    pub fn serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    /// Returns only keys that were last written at this revision or later.
    pub fn min_mod_revision(mut self, revision: i64) -> Self {
        self.request.min_mod_revision = revision;
        self
    }

    /// Returns only keys that were last written at this revision or earlier.
    pub fn max_mod_revision(mut self, revision: i64) -> Self {
        self.request.max_mod_revision = revision;
        self
    }

    /// Returns only keys that were created at this revision or later.
    pub fn min_create_revision(mut self, revision: i64) -> Self {
        self.request.min_create_revision = revision;
        self
    }

    /// Returns only keys that were created at this revision or earlier.
    pub fn max_create_revision(mut self, revision: i64) -> Self {
        self.request.max_create_revision = revision;
        self
    }

    /// Returns the protobuf message of the request.
    pub fn into_request(self) -> RangeRequest {
        self.request
    }
}

impl Get<Client> {
    /// Sends the read and returns the first key-value pair, if there is one.
    pub async fn first(self) -> Result<Option<KeyValue>> {
        let limited = if self.request.limit == 0 {
            self.limit(1)
        } else {
            self
        };
        Ok(limited.await?.kvs.into_iter().next())
    }

    /// Also sends the read to a second node if there is no response within this time, and uses the first successful
    /// response. This does not change the consistency of the read. See
    /// [`ClientBuilder::hedge_after`](crate::ClientBuilder::hedge_after) for the cost.
    pub fn hedge_after(mut self, time: Duration) -> Self {
        self.client = self.client.with_hedge_after(time);
        self
    }
}

/// Writes one key.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Put<C: Binding = Unbound> {
    pub(crate) client: C,
    pub(crate) request: PutRequest,
}

impl Put {
    /// Writes `value` to `key`.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Put::bound(Unbound, key.into(), value.into())
    }
}

impl<C: Binding> Put<C> {
    fn bound(client: C, key: Bytes, value: Bytes) -> Self {
        Self {
            client,
            request: PutRequest {
                key,
                value,
                ..Default::default()
            },
        }
    }

    /// Attaches the key to a lease, so that it is deleted when the lease ends.
    pub fn lease(mut self, id: i64) -> Self {
        self.request.lease = id;
        self
    }

    /// Also returns the previous key-value pair.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Keeps the current value. The key must exist, and the given value must be empty.
    pub fn ignore_value(mut self) -> Self {
        self.request.ignore_value = true;
        self
    }

    /// Keeps the current lease. The key must exist.
    pub fn ignore_lease(mut self) -> Self {
        self.request.ignore_lease = true;
        self
    }

    /// Returns the protobuf message of the request.
    pub fn into_request(self) -> PutRequest {
        self.request
    }
}

/// Deletes a key or a range of keys.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Delete<C: Binding = Unbound> {
    pub(crate) client: C,
    pub(crate) request: DeleteRangeRequest,
}

impl Delete {
    /// Deletes one key. [`prefix`](Self::prefix), [`from_key`](Self::from_key) and [`range_end`](Self::range_end)
    /// select a range instead.
    pub fn new(key: impl Into<Bytes>) -> Self {
        Delete::bound(Unbound, key.into())
    }
}

impl<C: Binding> Delete<C> {
    fn bound(client: C, key: Bytes) -> Self {
        Self {
            client,
            request: DeleteRangeRequest {
                key,
                ..Default::default()
            },
        }
    }

    /// Deletes all keys that start with the key; all keys if it is empty.
    pub fn prefix(mut self) -> Self {
        self.request.range_end = prefix_end(&self.request.key);
        first_key(&mut self.request.key);
        self
    }

    /// Deletes all keys from the key on.
    pub fn from_key(mut self) -> Self {
        self.request.range_end = Bytes::from_static(b"\0");
        first_key(&mut self.request.key);
        self
    }

    /// Deletes the keys from the key up to, not including, `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.request.range_end = end.into();
        self
    }

    /// Also returns the deleted key-value pairs.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Returns the protobuf message of the request.
    pub fn into_request(self) -> DeleteRangeRequest {
        self.request
    }
}

/// A compaction request, which discards all versions that were superseded at or before a revision.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Compact {
    pub(crate) client: Client,
    pub(crate) request: CompactionRequest,
}

impl Compact {
    /// Waits until the node that answers no longer needs the compacted versions.
    pub fn physical(mut self) -> Self {
        self.request.physical = true;
        self
    }
}

/// Implements `IntoFuture` and a `timeout` method for a request builder that has a client.
macro_rules! awaitable {
    ($builder:ty => $response:ty) => {
        impl $builder {
            /// Sets the timeout of this request, including its retries.
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.client = self.client.with_timeout(timeout);
                self
            }
        }

        impl IntoFuture for $builder {
            type Output = Result<$response>;
            type IntoFuture = BoxFuture<Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                let Self {
                    client, request, ..
                } = self;
                Box::pin(async move { client.run_in_namespace(request).await })
            }
        }
    };
}
pub(crate) use awaitable;

/// Implements the method `on`, which binds a request builder to a client.
macro_rules! bindable {
    ($builder:ident) => {
        impl $builder {
            /// Binds the request to a client, so that it can be awaited.
            pub fn on(self, client: &Client) -> $builder<Client> {
                $builder {
                    client: client.clone(),
                    request: self.request,
                }
            }
        }
    };
}
pub(crate) use bindable;

bindable!(Get);
bindable!(Put);
bindable!(Delete);

awaitable!(Get<Client> => RangeResponse);
awaitable!(Put<Client> => PutResponse);
awaitable!(Delete<Client> => DeleteRangeResponse);
awaitable!(Compact => CompactionResponse);

#[cfg(test)]
mod tests;
