//! The task behind a watch. It keeps one gRPC stream open, and opens another when that one fails.
//!
//! The position of the watch is the first revision that it has not delivered. A new stream starts there.
//!
//! | response | new position |
//! | --- | --- |
//! | `created`, for a watch from now | its revision + 1 |
//! | `created`, for any other watch | unchanged: past events may follow |
//! | a fragment | unchanged: a failure discards the fragments |
//! | events | the revision of the last event + 1. The header may be ahead of it |
//! | progress | its revision + 1, unless the node lags behind the position |
//!
//! HTTP/2 pings detect a silent node. The metadata `hasleader` makes a node without a leader end the stream.

use std::{pin::pin, sync::Arc, time::Duration};

use holdfast_proto::{
    etcdserverpb::{
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        watch_client::WatchClient, watch_request::RequestUnion,
    },
    metadata::{HAS_LEADER, KEYSPACE},
    mvccpb::Event,
};
use rand::RngExt;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, MissedTickBehavior, interval_at, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming, metadata::MetadataValue};

use crate::{
    channel::{Channel, INVALID_TOKEN},
    client::Client,
    cluster::Sent,
    endpoint::{Endpoint, ServerKind},
    error::{Effect, Error, ErrorKind, Result},
    verdict::{Fault, judge},
};

/// How often a watch requests progress from Holdfast. Otherwise an idle watch could not resume after a compaction.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for the first attempt to create a watch. Each failure adds the same time, up to `OPEN_TIMEOUT_MAX`.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const OPEN_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// After all endpoints have failed, the n-th pause is random below `min(BACKOFF_MS << n, BACKOFF_MS_MAX)` milliseconds.
const BACKOFF_MS: u64 = 8;
const BACKOFF_MS_MAX: u64 = 1_000;
/// A stream that lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The watch id of the answer to a progress request.
const PROGRESS_ID: i64 = -1;

/// A watch response, and the revision at which the watch would resume after it.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) response: WatchResponse,
    pub(super) next_revision: i64,
}

/// An open gRPC stream on which a node has accepted the watch.
pub(super) struct Open {
    sent: Sent,
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// Held so that the reference count of the connection includes this watch.
    _connection: Arc<Channel>,
}

pub(super) struct Watcher {
    client: Client,
    /// The request that creates the watch. Its `start_revision` advances to the first revision that is not delivered
    /// yet.
    request: WatchCreateRequest,
    /// Whether the user wants periodic progress notifications.
    passes_progress: bool,
    /// Whether the user has requested progress and not received it yet.
    owes_progress: bool,
    tried: Vec<Arc<Endpoint>>,
    failures: u32,
    last_failure: Option<Error>,
}

impl Watcher {
    pub(super) fn new(client: Client, request: WatchCreateRequest) -> Self {
        Self {
            client,
            passes_progress: request.progress_notify,
            owes_progress: false,
            request: WatchCreateRequest {
                progress_notify: true,
                fragment: true,
                ..request
            },
            tried: Vec::new(),
            failures: 0,
            last_failure: None,
        }
    }

    pub(super) fn next_revision(&self) -> i64 {
        self.request.start_revision
    }

    /// Opens the first stream, within the client's timeout.
    pub(super) async fn create(&mut self) -> Result<Open> {
        let limit = self.client.timeout();
        let opened = timeout(limit, self.open()).await;
        opened.map_err(|_| {
            Error::deadline(limit, self.last_failure.take(), Effect::None, self.failures)
        })?
    }

    /// Delivers responses to `out`, and reopens the stream after failures. Ends with the first error that cannot be
    /// retried.
    pub(super) async fn run(
        mut self,
        mut open: Open,
        out: mpsc::Sender<Result<Delivery>>,
        progress_wanted: Arc<Notify>,
    ) {
        let error = loop {
            let opened = Instant::now();
            let status = match self.receive(&mut open, &out, &progress_wanted).await {
                Ok(status) => status,
                Err(error) => break error,
            };
            let sent = open.sent.clone();
            drop(open);
            if opened.elapsed() >= STABLE_AFTER {
                self.failures = 0;
                self.tried.clear();
            }
            if let Err(error) = self.fail_over(&sent, &status).await {
                break error;
            }
            open = match self.open().await {
                Ok(open) => open,
                Err(error) => break error,
            };
        };
        // Sending fails only if the user has dropped the watch.
        let _ = out.send(Err(error)).await;
    }

    async fn open(&mut self) -> Result<Open> {
        let cluster = self.client.cluster().clone();
        cluster.wait_for_choice().await;
        loop {
            let sent = cluster.pick(&self.tried, 0, None);
            let limit = OPEN_TIMEOUT.saturating_mul(self.failures.saturating_add(1));
            let attempt = tokio::select! {
                biased;
                attempt = self.attempt(&sent) => attempt,
                () = cluster.hangs(&sent.to) => Err(silent()),
                () = sleep(limit.min(OPEN_TIMEOUT_MAX)) => Err(silent()),
            };
            match attempt {
                Ok((open, created)) => {
                    sent.to.heard();
                    sent.to.breaker.lock().served(sent.pass);
                    self.check_canceled(&created)?;
                    if self.request.start_revision == 0 {
                        self.request.start_revision = revision(&created) + 1;
                    }
                    return Ok(open);
                }
                Err(status) => self.fail_over(&sent, &status).await?,
            }
        }
    }

    /// Creates the watch on one node, and returns the first response too.
    async fn attempt(&self, sent: &Sent) -> Result<(Open, WatchResponse), Status> {
        let (requests, receiver) = mpsc::channel(1);
        send(&requests, RequestUnion::CreateRequest(self.request.clone()));
        let mut request = Request::new(ReceiverStream::new(receiver));
        let metadata = request.metadata_mut();
        metadata.insert(HAS_LEADER, MetadataValue::from_static("true"));
        if let Some(keyspace) = self.client.keyspace_metadata() {
            metadata.insert(KEYSPACE, keyspace.clone());
        }
        let cluster = self.client.cluster();
        let connection = sent.to.watch_channel(cluster.kind(), cluster.transport());
        let connection = connection.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut service =
            WatchClient::new(Channel::clone(&connection)).max_decoding_message_size(usize::MAX);
        let mut responses = service.watch(request).await?.into_inner();
        let created = responses.message().await?.ok_or_else(closed)?;
        self.check_token(&created)?;
        let open = Open {
            sent: sent.clone(),
            requests,
            responses,
            _connection: connection,
        };
        Ok((open, created))
    }

    /// Reads a stream until it breaks, and returns `Ok` with the cause, so that the caller reconnects. An `Err` ends
    /// the watch.
    async fn receive(
        &mut self,
        open: &mut Open,
        out: &mpsc::Sender<Result<Delivery>>,
        progress_wanted: &Notify,
    ) -> Result<Status> {
        let request_progress = || {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            send(&open.requests, request);
        };
        if self.owes_progress {
            request_progress();
        }
        let is_holdfast = self.client.server_kind() == ServerKind::Holdfast;
        let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut hung = pin!(open.sent.to.hung.notified());
        let mut fragments: Vec<Event> = Vec::new();
        loop {
            let mut response = tokio::select! {
                message = open.responses.message() => match message {
                    Ok(Some(response)) => response,
                    Ok(None) => return Ok(closed()),
                    Err(status) => return Ok(status),
                },
                () = &mut hung => return Ok(silent()),
                () = progress_wanted.notified() => {
                    self.owes_progress = true;
                    request_progress();
                    continue;
                }
                _ = ticks.tick(), if is_holdfast => {
                    request_progress();
                    continue;
                }
            };
            if let Err(status) = self.check_token(&response) {
                return Ok(status);
            }
            self.check_canceled(&response)?;
            if !fragments.is_empty() && response.watch_id == PROGRESS_ID {
                // Ignore this progress response, because it would move the position past a revision whose fragments are
                // incomplete.
                continue;
            }
            fragments.append(&mut response.events);
            if response.fragment {
                continue;
            }
            response.events = std::mem::take(&mut fragments);
            if let Some(delivery) = self.advance(response) {
                // Sending waits while the user does not read. It fails only if the user has dropped the watch.
                let _ = out.send(Ok(delivery)).await;
            }
        }
    }

    /// Advances the resume position past a complete response. Returns `None` for a progress notification that the user
    /// did not ask for.
    fn advance(&mut self, mut response: WatchResponse) -> Option<Delivery> {
        let position = &mut self.request.start_revision;
        if let Some(last) = response.events.last() {
            *position = last.kv.as_ref().map_or(*position, |kv| kv.mod_revision + 1);
            for event in &mut response.events {
                let kvs = event.kv.iter_mut().chain(&mut event.prev_kv);
                self.client.key_prefix().strip(kvs);
            }
        } else {
            *position = (*position).max(revision(&response) + 1);
            let is_periodic = response.watch_id != PROGRESS_ID;
            if !(std::mem::take(&mut self.owes_progress) || is_periodic && self.passes_progress) {
                return None;
            }
        }
        Some(Delivery {
            response,
            next_revision: self.next_revision(),
        })
    }

    /// Fails if the server canceled the watch because of its auth token. The next stream signs in again.
    fn check_token(&self, response: &WatchResponse) -> Result<(), Status> {
        let login = self.client.cluster().transport().login.as_ref();
        if login.is_some_and(|login| login.forget_after(&response.cancel_reason)) {
            return Err(Status::unauthenticated(INVALID_TOKEN));
        }
        Ok(())
    }

    fn check_canceled(&self, response: &WatchResponse) -> Result<()> {
        let kind = if response.compact_revision != 0 {
            ErrorKind::WatchCompacted {
                next_revision: self.next_revision(),
                compact_revision: response.compact_revision,
            }
        } else if response.canceled {
            ErrorKind::WatchCanceled(response.cancel_reason.clone())
        } else {
            return Ok(());
        };
        Err(Error::new(kind, Effect::None))
    }

    /// Records a failure and waits until the next attempt is due. Fails if no other attempt can succeed.
    async fn fail_over(&mut self, sent: &Sent, status: &Status) -> Result<()> {
        let cluster = self.client.cluster();
        let verdict = judge(status);
        match verdict.fault {
            Fault::None => {}
            Fault::Unclear => cluster.maybe_failed(sent),
            Fault::Gone => cluster.failed(sent),
        }
        self.failures = self.failures.saturating_add(1);
        self.tried.push(sent.to.clone());
        let has_fresh = cluster.has_fresh(&self.tried);
        // `Unsupported` can be specific to one node, because during an upgrade only some nodes serve watches.
        let is_local =
            verdict.fault != Fault::None || matches!(verdict.kind, ErrorKind::Unsupported(_));
        let again = verdict.again || is_local && has_fresh;
        let error = cluster.error_of(verdict, Effect::None, sent.to.url.clone(), self.failures);
        if !again {
            return Err(error);
        }
        tracing::debug!(%error, revision = self.next_revision(), "watch interrupted");
        self.last_failure = Some(error);
        if !has_fresh {
            self.tried.clear();
            let bound_ms = (BACKOFF_MS << self.failures.min(16)).min(BACKOFF_MS_MAX);
            let pause_ms = rand::rng().random_range(0..=bound_ms);
            sleep(Duration::from_millis(pause_ms)).await;
        }
        Ok(())
    }
}

/// Queues a request on the watch stream, and ignores failures. A full queue already holds a progress request, and a
/// closed one makes reading fail too.
fn send(requests: &mpsc::Sender<WatchRequest>, request: RequestUnion) {
    let _ = requests.try_send(WatchRequest {
        request_union: Some(request),
    });
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.map_or(0, |header| header.revision)
}

fn silent() -> Status {
    Status::unavailable("the node does not answer")
}

fn closed() -> Status {
    Status::unavailable("the node closed the stream")
}
