//! Renews a lease in the background, and reports its loss before the server can end it.
//!
//! ```text
//!   sent      received by the leader                 valid until       earliest end on the server
//!    ├───────────┼──────────┬─────────────────────────────┤─────────────────┤
//!    0                   1/3 TTL: next renewal        9/10 TTL        received + TTL
//! ```
//!
//! The time counts from when a renewal was sent, so a slow response cannot extend it. It runs on while the machine
//! is suspended. Each renewal is a separate call, with the same failover and hedging as a read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_proto::{
    etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, lease_client::LeaseClient},
    metadata::HAS_LEADER,
    repeat::Content,
};
use tokio::{
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tonic::{Request, Response, Status, metadata::MetadataValue};

use crate::{
    channel::Channel,
    client::Client,
    error::{Effect, Error, ErrorKind, Result},
    rpc::{Class, Rpc},
};

/// The pause after a renewal whose attempts have all failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a renewal waits for its gRPC stream to end. Dropping the stream earlier would need an HTTP/2 reset.
const STREAM_END_TIMEOUT: Duration = Duration::from_millis(50);
/// How often a waiter looks at the clock. Timers stand still while the machine is suspended, but the lease runs out.
const LOSS_CHECK_EVERY: Duration = Duration::from_secs(1);

/// Keeps a lease alive. Clones share one task, which stops when the last clone is dropped. The lease then expires.
///
/// - The lease is lost when the server does not know it, or when no renewal was confirmed for 9/10 of its time to live.
///   So the holder learns of an expiry before another client can take over its locks.
/// - A loss is final. The keeper stops renewing, even if the lease still exists.
/// - A revocation by another client is noticed at the next renewal. A process can also be paused after it has checked
///   the lease. Protect writes with [`Lock::fence`](crate::Lock::fence).
#[derive(Clone, Debug)]
pub struct LeaseKeeper(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Client,
    id: i64,
    state: watch::Sender<State>,
    /// A counter that gives each lock with this lease a unique key.
    next_claim: AtomicU64,
    task: AbortHandle,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug)]
struct State {
    /// The last renewal that was confirmed in time.
    renewal: Renewal,
    /// Whether the server has reported that the lease is gone, or the user has revoked it.
    is_gone: bool,
    /// The error of the last failed renewal, if one has failed since the last confirmed renewal.
    last_failure: Option<Error>,
}

impl State {
    fn loss(&self) -> Option<Error> {
        let reason = if self.is_gone {
            "it has expired or was revoked".to_owned()
        } else if Instant::now() < self.renewal.valid_until() {
            return None;
        } else if let Some(failure) = &self.last_failure {
            format!("it was not renewed in time: {failure}")
        } else {
            "it was not renewed in time".to_owned()
        };
        Some(Error::new(ErrorKind::LeaseLost(reason), Effect::None))
    }
}

impl LeaseKeeper {
    pub(super) async fn start(client: &Client, id: i64, first_claim: u64) -> Result<Self> {
        let state = watch::Sender::new(State {
            renewal: renew(client, id).await?,
            is_gone: false,
            last_failure: None,
        });
        let task = tokio::spawn(keep_renewing(client.clone(), id, state.clone()));
        Ok(Self(Arc::new(Shared {
            client: client.clone(),
            id,
            state,
            next_claim: AtomicU64::new(first_claim),
            task: task.abort_handle(),
        })))
    }

    /// Returns the id of the lease.
    pub fn id(&self) -> i64 {
        self.0.id
    }

    /// Returns the time to live that the server granted, in seconds.
    pub fn ttl(&self) -> i64 {
        self.0.state.borrow().renewal.response.ttl
    }

    /// Returns the time before which the lease cannot expire. Each renewal extends it.
    pub fn valid_until(&self) -> std::time::Instant {
        self.0.state.borrow().renewal.valid_until().into_std()
    }

    /// Returns whether the lease is lost. This reads the clock, so it is correct even if the renewal task is delayed.
    pub fn is_lost(&self) -> bool {
        self.loss().is_some()
    }

    pub(crate) fn loss(&self) -> Option<Error> {
        self.0.state.borrow().loss()
    }

    /// Waits until the lease is lost, and returns an [`ErrorKind::LeaseLost`] with the reason.
    pub async fn lost(&self) -> Error {
        loop {
            if let Err(error) = self.renewed().await {
                return error;
            }
        }
    }

    /// Waits for the next renewal. Fails when the lease is lost.
    pub async fn renewed(&self) -> Result<LeaseKeepAliveResponse> {
        let mut state = self.0.state.subscribe();
        let known = state.borrow_and_update().renewal;
        loop {
            if let Some(error) = self.loss() {
                return Err(error);
            }
            let latest = state.borrow().renewal;
            if latest.sent != known.sent {
                return Ok(latest.response);
            }
            // Ignore the result: the next iteration checks both for a renewal and for expiry.
            let next_check = known.valid_until().min(Instant::now() + LOSS_CHECK_EVERY);
            let _ = timeout_at(next_check, state.changed()).await;
        }
    }

    /// Stops renewing, for all clones. The lease is lost at [`valid_until`](Self::valid_until).
    pub fn stop(&self) {
        self.0.task.abort();
    }

    /// Ends the lease and deletes its keys. Clones and locks see the loss before the request is sent.
    pub async fn revoke(self) -> Result<()> {
        self.stop();
        self.0.state.send_modify(|state| state.is_gone = true);
        match self.0.client.lease_revoke(self.id()).await {
            Err(error) if !matches!(error.kind(), ErrorKind::LeaseNotFound) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns a key suffix that no other lock with this lease has. The first is the lease id in hexadecimal, as in
    /// etcd's clients.
    pub(crate) fn claim_name(&self) -> String {
        match self.0.next_claim.fetch_add(1, Ordering::Relaxed) {
            0 => format!("{:x}", self.id()),
            number => format!("{:x}-{number:x}", self.id()),
        }
    }
}

async fn keep_renewing(client: Client, id: i64, state: watch::Sender<State>) {
    loop {
        let last = state.borrow().renewal;
        sleep_until(last.sent + last.ttl() / 3).await;
        let left = last.valid_until().saturating_duration_since(Instant::now());
        if left.is_zero() || state.borrow().is_gone {
            return;
        }
        let client = client
            .with_timeout(left.min(client.timeout()))
            .with_hedge_after(last.ttl() / 6);
        match renew(&client, id).await {
            Ok(renewal) => state.send_modify(|state| {
                // The holder may have seen the loss of the lease, so a late response must not undo it.
                if state.loss().is_none() {
                    state.renewal = renewal;
                    state.last_failure = None;
                }
            }),
            Err(error) if matches!(error.kind(), ErrorKind::LeaseNotFound) => {
                return state.send_modify(|state| state.is_gone = true);
            }
            Err(error) => {
                tracing::debug!(%error, lease = id, "cannot renew a lease");
                state.send_modify(|state| state.last_failure = Some(error));
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Renews a lease once.
pub(super) async fn renew(client: &Client, id: i64) -> Result<Renewal> {
    let renewal = client.run(LeaseKeepAliveRequest { id }).await?;
    if renewal.response.ttl <= 0 {
        return Err(Error::new(ErrorKind::LeaseNotFound, Effect::None));
    }
    Ok(renewal)
}

/// A confirmed renewal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    /// When the successful attempt was sent.
    sent: Instant,
    /// For how long the machine had been suspended by then.
    suspended: Duration,
    pub(super) response: LeaseKeepAliveResponse,
}

impl Renewal {
    fn ttl(&self) -> Duration {
        // Clamp the TTL, so that adding it to an `Instant` cannot overflow.
        Duration::from_secs(self.response.ttl.clamp(0, u32::MAX.into()) as u64)
    }

    /// Returns the time at which 90% of the TTL has passed. The other 10% allow for clock drift, and for the holder to
    /// stop.
    fn valid_until(&self) -> Instant {
        let slept = holdfast_clock::suspended() - self.suspended;
        self.sent + (self.ttl() / 10 * 9).saturating_sub(slept)
    }
}

impl Rpc for LeaseKeepAliveRequest {
    type Response = Renewal;

    fn class(&self) -> Class {
        holdfast_proto::Rpc::LeaseKeepAlive.class(Content::Unread)
    }

    fn needs_leader(&self) -> bool {
        true
    }

    async fn send(channel: Channel, request: Request<Self>) -> Result<Response<Renewal>, Status> {
        let suspended = holdfast_clock::suspended();
        let sent = Instant::now();
        let mut request = request.map(tokio_stream::once);
        let metadata = request.metadata_mut();
        metadata.insert(HAS_LEADER, MetadataValue::from_static("true"));
        let answer = LeaseClient::new(channel).lease_keep_alive(request).await?;
        let mut responses = answer.into_inner();
        let response = responses.message().await?;
        let response = response.ok_or_else(|| Status::unavailable("the node closed the stream"))?;
        let _ = timeout(STREAM_END_TIMEOUT, responses.message()).await;
        Ok(Response::new(Renewal {
            sent,
            suspended,
            response,
        }))
    }
}
