//! Locks, built from keys, leases and watches.
//!
//! ```no_run
//! # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
//! use holdfast_client::Put;
//!
//! let lease = client.lease_grant(10).keep_alive().await?;
//! let lock = client.lock("locks/report", &lease).await?;
//! let write = client.txn().when([lock.fence()]).and_then([Put::new("report", "done")]);
//! assert!(write.await?.succeeded, "the lock was lost");
//! lock.unlock().await?;
//! # Ok(()) }
//! ```
//!
//! Each contender writes a key under `NAME/` with its lease. The oldest key holds the lock, and each other contender
//! watches the key before its own. The Lock service and etcd's clients use the same keys, so all exclude each other.
//! A contender keeps its place when a node fails, because the queue is in the store.

use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{RangeResponse, TxnResponse, response_op::Response},
    mvccpb::KeyValue,
};
use tokio::{runtime::Handle, time::sleep};

use crate::{
    client::Client,
    error::{Effect, Error, ErrorKind, Result},
    kv::{Get, Put, SortOrder, SortTarget},
    lease::LeaseKeeper,
    txn::Compare,
    watch::WatchFilterType,
};

/// The pause before a lock or election request is repeated, after all of its attempts have failed.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Client {
    /// Waits until the caller holds the lock `name`. Callers get it in the order in which they asked.
    ///
    /// The lock is not reentrant: a second call waits, also with the same lease. The wait has no timeout. It fails when
    /// the lease is lost. Dropping the future leaves the queue.
    ///
    /// After an error with [`Effect::Unknown`], the caller's key may still appear in the queue. Revoke the lease then.
    ///
    /// The lock uses all keys that start with `name` and a slash. Store nothing else there, and no other lock.
    pub async fn lock(&self, name: impl Into<Bytes>, lease: &LeaseKeeper) -> Result<Lock> {
        let lock = Lock::enqueue(self, &name.into(), Bytes::new(), lease).await?;
        lock.wait_for_turn().await?;
        Ok(lock)
    }

    /// Takes the lock `name` if it is free. See [`lock`](Self::lock).
    pub async fn try_lock(
        &self,
        name: impl Into<Bytes>,
        lease: &LeaseKeeper,
    ) -> Result<Option<Lock>> {
        let lock = Lock::enqueue(self, &name.into(), Bytes::new(), lease).await?;
        if lock.predecessor().await?.is_some() {
            lock.unlock().await?;
            return Ok(None);
        }
        lease.loss().map_or(Ok(Some(lock)), Err)
    }
}

/// A lock that is held. It keeps its lease alive. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    pub(crate) client: Client,
    lease: LeaseKeeper,
    /// The key prefix under which all contenders for this lock write their keys.
    queue: Bytes,
    key: Bytes,
    revision: i64,
    is_released: bool,
}

impl Lock {
    /// Returns the holder's key, which exists while the lock is held.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Returns the fencing revision: the create revision of the key. Each later holder of the lock has a higher one.
    /// Another system can refuse requests with a lower revision than the highest that it has seen.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns a comparison that is true only while the lock is held. Use it in the namespace of the lock.
    pub fn fence(&self) -> Compare {
        Compare::create_revision(self.key.clone()).equal(self.revision)
    }

    /// Returns the lease that the lock's key is attached to.
    pub fn lease(&self) -> &LeaseKeeper {
        &self.lease
    }

    /// Waits until the lease is lost or the key is deleted, and returns the reason.
    pub async fn lost(&self) -> Error {
        let deleted = async {
            loop {
                match self.wait_for_own_deletion().await {
                    Err(error) if matches!(error.kind(), ErrorKind::LockLost) => return error,
                    Err(_) => sleep(RETRY_PAUSE).await,
                    Ok(()) => return lock_lost(),
                }
            }
        };
        tokio::select! {
            biased;
            error = self.lease.lost() => error,
            error = deleted => error,
        }
    }

    /// Releases the lock. If this fails, the release is repeated in the background.
    pub async fn unlock(mut self) -> Result<()> {
        self.client.delete(self.key.clone()).await?;
        self.is_released = true;
        Ok(())
    }

    /// Joins the queue of the lock `name` by writing a key with the lease. Does not wait for the lock.
    pub(crate) async fn enqueue(
        client: &Client,
        name: &[u8],
        value: Bytes,
        lease: &LeaseKeeper,
    ) -> Result<Self> {
        if let Some(error) = lease.loss() {
            return Err(error);
        }
        let queue = queue_prefix(name);
        let key = Bytes::from([&queue[..], lease.claim_name().as_bytes()].concat());
        // Create the `Lock` before the write, so that its `Drop` deletes the key if the outcome is unknown.
        let mut lock = Self {
            client: client.clone(),
            lease: lease.clone(),
            queue,
            key: key.clone(),
            revision: 0,
            is_released: false,
        };
        let put = Put::new(key.clone(), value).lease(lease.id());
        let write = client.txn().and_then([put]).and_then([Get::new(key)]);
        // Write on a separate task, which finishes even if the caller is cancelled. Otherwise the delete in `Drop`
        // could overtake the write.
        let task = tokio::spawn(async move {
            let written = last_range(write.await?).kvs;
            lock.revision = written.first().ok_or_else(lock_lost)?.create_revision;
            Ok(lock)
        });
        task.await.map_err(|ended| {
            Error::new(ErrorKind::Interrupted(ended.to_string()), Effect::Unknown)
        })?
    }

    pub(crate) async fn wait_for_turn(&self) -> Result<()> {
        let turn = async {
            loop {
                match self.wait_for_predecessor().await {
                    Ok(true) => return self.lease.loss().map_or(Ok(()), Err),
                    Ok(false) => {}
                    Err(error) if is_transient(&error) => sleep(RETRY_PAUSE).await,
                    Err(error) => return Err(error),
                }
            }
        };
        tokio::select! {
            biased;
            error = self.lease.lost() => Err(error),
            result = turn => result,
        }
    }

    /// Returns true if this contender holds the lock. Otherwise waits until the previous contender has left, and
    /// returns false.
    async fn wait_for_predecessor(&self) -> Result<bool> {
        let Some((before, revision)) = self.predecessor().await? else {
            return Ok(true);
        };
        self.wait_for_deletion(before.key, revision).await?;
        Ok(false)
    }

    /// Returns the key of the previous contender in the queue, and the revision of the read. Fails if this contender's
    /// key is gone.
    async fn predecessor(&self) -> Result<Option<(KeyValue, i64)>> {
        let before = Get::new(self.queue.clone())
            .prefix()
            .max_create_revision(self.revision - 1)
            .sort(SortTarget::Create, SortOrder::Descend)
            .keys_only()
            .limit(1);
        let read = self.client.txn().when([self.fence()]).and_then([before]);
        let response = read.await?;
        let revision = fenced_revision(&response)?;
        Ok(last_range(response).kvs.pop().map(|kv| (kv, revision)))
    }

    async fn wait_for_own_deletion(&self) -> Result<()> {
        let revision = fenced_revision(&self.client.txn().when([self.fence()]).await?)?;
        self.wait_for_deletion(self.key.clone(), revision).await
    }

    async fn wait_for_deletion(&self, key: Bytes, after_revision: i64) -> Result<()> {
        let watch = self.client.watch(key).start_revision(after_revision + 1);
        let mut deletions = watch.filters([WatchFilterType::Noput]).await?;
        deletions.message().await.map(drop)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let (false, Ok(runtime)) = (self.is_released, Handle::try_current()) else {
            return;
        };
        let (client, lease, key) = (self.client.clone(), self.lease.clone(), self.key.clone());
        runtime.spawn(async move {
            // The key is never used again, so a late delete harms no later holder.
            while client.delete(key.clone()).await.is_err() && !lease.is_lost() {
                sleep(RETRY_PAUSE).await;
            }
        });
    }
}

pub(crate) fn queue_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns whether a lock or election can recover from this error by reading and watching again.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.is_retryable() || matches!(error.kind(), ErrorKind::WatchCompacted { .. })
}

/// Returns the revision of a transaction that checked a lock's fence. Fails with `LockLost` if the comparison was
/// false.
pub(crate) fn fenced_revision(response: &TxnResponse) -> Result<i64> {
    if !response.succeeded {
        return Err(lock_lost());
    }
    Ok(response.header.map_or(0, |header| header.revision))
}

fn lock_lost() -> Error {
    Error::new(ErrorKind::LockLost, Effect::None)
}

/// Returns the result of the last operation of a transaction, which must be a read.
fn last_range(mut response: TxnResponse) -> RangeResponse {
    match response.responses.pop().and_then(|op| op.response) {
        Some(Response::ResponseRange(range)) => range,
        _ => RangeResponse::default(),
    }
}
