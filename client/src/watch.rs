//! Watches, which deliver each change of a key or range once and in order, even when nodes fail.
//!
//! ```no_run
//! # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
//! let mut watch = client.watch("jobs/").prefix().await?;
//! while let Some(response) = watch.message().await? {
//!     println!("{:?}", response.events);
//! }
//! # Ok(()) }
//! ```
//!
//! ```text
//!   node ──▶ HTTP/2 window ──▶ task (`resume`): position, fragments, failover ──▶ one response ──▶ WatchStream
//! ```

mod resume;

use std::{
    future::IntoFuture,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::{
    sync::{Notify, mpsc},
    task::AbortHandle,
};
use tokio_stream::{Stream, StreamExt};

pub use holdfast_proto::etcdserverpb::watch_create_request::FilterType as WatchFilterType;

use self::resume::{Delivery, Watcher};
use crate::{
    Result,
    client::{BoxFuture, Client},
    key_range::{first_key, prefix_end},
};

impl Client {
    /// Watches a key, or with the options of [`Watch`] a range of keys.
    pub fn watch(&self, key: impl Into<Bytes>) -> Watch {
        Watch {
            client: self.clone(),
            request: WatchCreateRequest {
                key: key.into(),
                ..Default::default()
            },
        }
    }
}

/// Creates a watch. Awaiting it waits until a node has accepted the watch, at most for the client's timeout.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Watch {
    client: Client,
    request: WatchCreateRequest,
}

impl Watch {
    /// Watches all keys that start with the key; all keys if it is empty.
    pub fn prefix(mut self) -> Self {
        self.request.range_end = prefix_end(&self.request.key);
        self
    }

    /// Watches all keys from the key on.
    pub fn from_key(self) -> Self {
        self.range_end(Bytes::from_static(b"\0"))
    }

    /// Watches the keys from the key up to, not including, `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.request.range_end = end.into();
        self
    }

    /// Sets the first revision to report. With 0, the watch starts after the current revision of the node that accepts
    /// it. That node may lag. To continue from a read, pass the revision of the read plus 1.
    pub fn start_revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }

    /// Adds the previous version of the key to each event, unless that version is compacted.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Leaves out puts or deletes.
    pub fn filters(mut self, filters: impl IntoIterator<Item = WatchFilterType>) -> Self {
        let filters = filters.into_iter().map(i32::from);
        self.request.filters.extend(filters);
        self
    }

    /// Also returns the periodic progress notifications of the server: responses without events.
    pub fn progress_notify(mut self) -> Self {
        self.request.progress_notify = true;
        self
    }
}

impl IntoFuture for Watch {
    type Output = Result<WatchStream>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self {
            client,
            mut request,
        } = self;
        first_key(&mut request.key);
        let namespace = client.key_prefix();
        namespace.prefix_range(&mut request.key, &mut request.range_end);
        Box::pin(async move {
            let mut watcher = Watcher::new(client, request);
            let stream = watcher.create().await?;
            let next_revision = watcher.next_revision();
            let (sender, responses) = mpsc::channel(1);
            let progress_wanted = Arc::new(Notify::new());
            let task = tokio::spawn(watcher.run(stream, sender, progress_wanted.clone()));
            Ok(WatchStream {
                responses,
                next_revision,
                progress_wanted,
                task: task.abort_handle(),
            })
        })
    }
}

/// The responses of one watch. Dropping it cancels the watch.
///
/// - Events come in the order of their revisions. None is missed or repeated. The events of one revision are in one
///   response.
/// - If its node fails, goes silent or loses its leader, the watch continues on another node. It keeps trying while
///   the cluster is unavailable.
/// - A response without events is a progress notification: all events up to `header.revision` have been returned.
/// - A watch that is not read stops receiving. It then holds two responses and 256 KiB of
///   encoded events, and delays no other request.
/// - An error ends the watch. After [`ErrorKind::WatchCompacted`](crate::ErrorKind::WatchCompacted), read the keys
///   again and watch from the revision of that read plus 1.
#[derive(Debug)]
pub struct WatchStream {
    responses: mpsc::Receiver<Result<Delivery>>,
    next_revision: i64,
    progress_wanted: Arc<Notify>,
    task: AbortHandle,
}

impl WatchStream {
    /// Waits for the next response. Returns `None` only after an error. Cancelling the future loses nothing.
    pub async fn message(&mut self) -> Result<Option<WatchResponse>> {
        self.next().await.transpose()
    }

    /// Returns the revision at which a new watch must start to continue after the responses returned so far.
    pub fn next_revision(&self) -> i64 {
        self.next_revision
    }

    /// Asks for a progress notification. etcd ignores the request while the watch catches up or waits for its start
    /// revision, so repeat it if you wait for one. Do not use it with etcd before 3.5.13, which can answer too early.
    pub fn request_progress(&self) {
        self.progress_wanted.notify_one();
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let delivery = ready!(self.responses.poll_recv(context));
        Poll::Ready(delivery.map(|delivery| {
            let delivery = delivery?;
            self.next_revision = delivery.next_revision;
            Ok(delivery.response)
        }))
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}
