//! The engine that carries every request: attempts, failover, hedging, backoff, budget, deadline.
//!
//! ```text
//!  run ─▶ retry id (writes) ─▶ round ─────────────────────────────▶ answer
//!                               ▲  attempt at one endpoint;          or an error that repeating
//!                               │  slow, or the endpoint hangs?      cannot change
//!                               │  another one elsewhere
//!                               │
//!                               └── failed, may be repeated, and the budget allows it: at once if an
//!                                   untried endpoint is left, else after a random pause that grows
//! ```
//!
//! A retry id comes from the cluster; the first write has a task register for it. A cluster that has
//! forgotten the id refuses the write, which is then sent under a new one, if no sending of it is in
//! doubt.
//!
//! What it promises:
//!
//! - nothing is awaited past the deadline, and every attempt tells the server what is left of it;
//! - a request that may have taken effect is sent again only if it is a read, is idempotent, or is a write whose
//!   retry id the server understands, or the user has opted in;
//! - an attempt says so (`holdfast-retry: 1`) if an earlier one may have taken effect. One that was
//!   refused before anything was done leaves no trace, and the next is as good as the first;
//! - what a living cluster is asked once more is paid from the budget ([`crate::budget`]);
//! - what every endpoint has refused is sent again after the time that the last one stated, if it did.

mod round;

use std::{
    collections::HashMap,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_proto::{
    metadata::{CLIENT_ID, KEYSPACE, REQUEST_SEQ, RETRY},
    v1::RegisterRequest,
};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataValue},
};

use self::round::Round;
use crate::{
    budget::Budget,
    cluster::{Cluster, Sent},
    endpoint::{Endpoint, ServerKind},
    error::{Effect, Error, ErrorKind, Result},
    leader::Leader,
    rpc::{Class, Rpc},
    sessions::{Claim, Opening, Sessions, Ticket},
    verdict::{Fault, Verdict, judge, pushback},
};

/// Bounds of the pause before another attempt: the n-th is random between 0 and
/// `min(BACKOFF_MAX_MS, BACKOFF_MS * 2^n)`.
const BACKOFF_MS: u64 = 8;
const BACKOFF_MAX_MS: u64 = 200;
/// Longest pause between two looks of a request that waits for its turn in the budget; half of it on average.
const TURN_MS_MAX: u64 = 100;

/// How requests are repeated.
#[derive(Clone, Debug)]
pub(crate) struct Policy {
    /// An attempt that takes longer is tried on a second endpoint beside it.
    pub(crate) slow_after: Duration,
    /// 1 means that nothing is repeated.
    pub(crate) attempts_max: u32,
    /// Repeat writes of unknown effect although the server does not know retry ids.
    pub(crate) repeat_unprotected: bool,
    /// Writes carry retry ids.
    pub(crate) retry_ids: bool,
}

/// What a handle says of its requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Time that a request has, retries included.
    pub(crate) timeout: Duration,
    /// A read that takes longer is sent to a second endpoint as well.
    pub(crate) hedge_after: Option<Duration>,
}

/// Everything the calls of one client share.
pub(crate) struct Core {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) policy: Policy,
    pub(crate) budget: Mutex<Budget>,
    /// By name, so that all handles on a keyspace share them.
    pub(crate) scopes: Mutex<HashMap<String, Arc<Scope>>>,
    /// How often a request was sent after its first time.
    pub(crate) repeats: AtomicU64,
}

/// A keyspace, the retry ids for it, and who leads it.
pub(crate) struct Scope {
    /// None for the default one.
    pub(crate) keyspace: Option<MetadataValue<Ascii>>,
    pub(crate) sessions: Arc<Sessions>,
    /// For what is refused because the keyspace gets too many requests, so that it takes nothing from the others.
    budget: Mutex<Budget>,
    leader: Arc<Leader>,
}

impl Scope {
    pub(crate) fn new(keyspace: Option<MetadataValue<Ascii>>) -> Self {
        Self {
            keyspace,
            sessions: Sessions::new(),
            budget: Mutex::new(Budget::new(Instant::now())),
            leader: Arc::default(),
        }
    }
}

/// Where one call stands.
struct Call<'a, R> {
    core: &'a Core,
    request: R,
    scope: &'a Scope,
    ticket: Option<Ticket<'a>>,
    deadline: Instant,
    /// When a second endpoint is asked as well; only of a read.
    hedge_after: Option<Duration>,
    attempts: u32,
    tried: Vec<Arc<Endpoint>>,
    /// An earlier attempt of a write may have taken effect.
    in_doubt: bool,
    /// So may one that is still under way.
    hedged: bool,
    /// Who has paid for repeats after a failure, once for each.
    paid: Vec<&'a Mutex<Budget>>,
    last: Option<Error>,
}

impl Core {
    pub(crate) async fn run<R: Rpc>(
        self: &Arc<Self>,
        request: R,
        scope: &Arc<Scope>,
        Limits {
            timeout,
            hedge_after,
        }: Limits,
    ) -> Result<R::Response> {
        let now = Instant::now();
        self.budget.lock().deposit(now);
        scope.budget.lock().deposit(now);
        let limit = (now + timeout, timeout);
        if self.cluster.id().is_none() {
            // Boxed, so that the futures of all later requests stay small.
            let chosen = Box::pin(timeout_at(limit.0, self.cluster.wait_for_choice())).await;
            chosen.map_err(|_| Error::deadline(timeout, None, Effect::None, 0))?;
        }
        let class = request.class();
        let mut attempts = 0;
        loop {
            let ticket = match class {
                Class::Write => self.ticket(scope, limit).await?,
                Class::Read | Class::Once | Class::Idempotent => None,
            };
            let session = ticket.as_ref().map(|ticket| ticket.session().clone());
            let request = request.clone();
            let mut call = Call::new(self, request, scope, ticket, limit.0, attempts);
            call.hedge_after = hedge_after.filter(|_| class == Class::Read);
            let error = match call.run(class, timeout).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if let ErrorKind::ClientForgotten(_) = error.kind()
                && let Some(session) = session
            {
                scope.sessions.forget(&session);
                attempts = error.attempts();
                let may_repeat = attempts < self.policy.attempts_max;
                if error.effect() == Effect::None && may_repeat && Instant::now() < limit.0 {
                    if !spend_by(&self.budget, limit.0).await {
                        return Err(error.with_budget_spent());
                    }
                    continue;
                }
            }
            return Err(error);
        }
    }

    /// Takes a repeat from the budget, if there is one.
    fn may_spend(&self) -> bool {
        self.budget.lock().withdraw(Instant::now())
    }

    /// A retry id for a write. None where the server does not know what that is.
    async fn ticket<'a>(
        self: &Arc<Self>,
        scope: &'a Arc<Scope>,
        limit @ (deadline, timeout): (Instant, Duration),
    ) -> Result<Option<Ticket<'a>>> {
        if !self.policy.retry_ids {
            return Ok(None);
        }
        while self.cluster.kind() != ServerKind::Etcd {
            let opening = match timeout_at(deadline, scope.sessions.claim()).await {
                Ok(Claim::Ticket(ticket)) => return Ok(Some(ticket)),
                Ok(Claim::Open(opening)) => opening,
                Err(_) => return Err(Error::deadline(timeout, None, Effect::None, 0)),
            };
            let registered = tokio::spawn(self.clone().register(scope.clone(), opening, limit));
            match registered.await {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => break,
                Ok(Err(error)) => return Err(error),
                Err(ended) => {
                    let kind = ErrorKind::Interrupted(format!("registration: {ended}"));
                    return Err(Error::new(kind, Effect::None));
                }
            }
        }
        Ok(None)
    }

    /// Registers for a lane; false where the server does not know what that is.
    async fn register(
        self: Arc<Self>,
        scope: Arc<Scope>,
        opening: Opening,
        (deadline, timeout): (Instant, Duration),
    ) -> Result<bool> {
        let call = Call::new(&self, RegisterRequest {}, &scope, None, deadline, 0);
        let registered = match call.run(Class::Read, timeout).await {
            Ok(registered) => registered,
            // A plain etcd, or a cluster in which not every node knows it yet.
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        let Ok(id) = registered.client_id.parse() else {
            return Ok(false);
        };
        opening.open(id, registered.requests_in_flight_max);
        Ok(true)
    }
}

impl<'a, R: Rpc> Call<'a, R> {
    fn new(
        core: &'a Core,
        request: R,
        scope: &'a Scope,
        ticket: Option<Ticket<'a>>,
        deadline: Instant,
        attempts: u32,
    ) -> Self {
        Call {
            core,
            request,
            scope,
            ticket,
            deadline,
            hedge_after: None,
            attempts,
            tried: Vec::new(),
            in_doubt: false,
            hedged: false,
            paid: Vec::new(),
            last: None,
        }
    }

    async fn run(mut self, class: Class, timeout: Duration) -> Result<R::Response> {
        let mut failures = 0;
        // Every endpoint has failed this request.
        let mut lapped = false;
        loop {
            self.hedged = false;
            let (adds_no_load, pushback) = match self.round(class).await {
                Round::Answer(answer) => {
                    for budget in self.paid {
                        budget.lock().refund(Instant::now());
                    }
                    return Ok(answer);
                }
                Round::OutOfTime => {
                    self.in_doubt |= class != Class::Read;
                    return Err(self.out_of_time(timeout));
                }
                Round::Failed(status, sent) => {
                    self.tried.push(sent.to.clone());
                    let (verdict, pushback) = (judge(&status), pushback(&status));
                    self.blame(&sent, verdict.fault);
                    let again = self.may_repeat(class, &verdict);
                    self.settle_doubt(class, &verdict);
                    let adds_no_load = adds_no_load(&verdict, &sent);
                    let url = sent.to.url.clone();
                    let error = verdict.into_error(self.effect(), url, self.attempts);
                    if !again {
                        return Err(error);
                    }
                    if !adds_no_load {
                        let budget = match pushback {
                            Some(_) => &self.scope.budget,
                            None => &self.core.budget,
                        };
                        if !spend_by(budget, self.deadline).await {
                            return Err(error.with_budget_spent());
                        }
                        self.paid.push(budget);
                    }
                    self.last = Some(error);
                    (adds_no_load, pushback.unwrap_or_default())
                }
            };
            failures += 1;
            if Instant::now() >= self.deadline {
                return Err(self.out_of_time(timeout));
            }
            let has_fresh = self.core.cluster.has_fresh(&self.tried);
            if !has_fresh {
                self.tried.clear();
                lapped = true;
            }
            if !has_fresh || (lapped && !adds_no_load) {
                let wake = Instant::now() + pushback + backoff(failures);
                sleep_until(wake.min(self.deadline)).await;
                if wake >= self.deadline {
                    return Err(self.out_of_time(timeout));
                }
            }
        }
    }

    /// May be sent again although an earlier attempt may have taken effect.
    fn repeatable(&self, class: Class) -> bool {
        match class {
            Class::Read | Class::Idempotent => true,
            Class::Write => self.core.policy.repeat_unprotected || self.protected(),
            Class::Once => false,
        }
    }

    /// The server makes sure that a write takes effect once, however often it is sent: it gave the
    /// write its id.
    fn protected(&self) -> bool {
        self.ticket.is_some()
    }

    fn may_repeat(&self, class: Class, verdict: &Verdict) -> bool {
        let safe = verdict.effect == Effect::None || self.repeatable(class);
        let elsewhere =
            || may_fare_better(class, verdict) && self.core.cluster.has_fresh(&self.tried);
        safe && self.attempts < self.core.policy.attempts_max && (verdict.again || elsewhere())
    }

    fn settle_doubt(&mut self, class: Class, verdict: &Verdict) {
        if class == Class::Read {
            return;
        }
        // With a retry id the state machine's own answer is the fate of every attempt: had an
        // earlier one taken effect, this one would have got its answer. Any other refusal, of a
        // proxy or of a node that looked at the request alone, knows nothing of earlier attempts.
        let vouched = verdict.settled && self.protected();
        self.in_doubt = !vouched && (self.in_doubt || verdict.effect == Effect::Unknown);
    }

    fn effect(&self) -> Effect {
        if self.in_doubt {
            Effect::Unknown
        } else {
            Effect::None
        }
    }

    fn out_of_time(&mut self, timeout: Duration) -> Error {
        Error::deadline(timeout, self.last.take(), self.effect(), self.attempts)
    }

    fn blame(&self, sent: &Sent, fault: Fault) {
        // What fails as the deadline passes has mostly failed because of it.
        if Instant::now() + Duration::from_millis(2) >= self.deadline {
            return;
        }
        match fault {
            Fault::None => sent.to.breaker.lock().served(sent.pass),
            Fault::Unclear => self.core.cluster.doubted(sent),
            Fault::Gone => self.core.cluster.failed(sent),
        }
    }

    /// Sends the request once. The future owns all it needs.
    fn attempt(
        &mut self,
        endpoint: &Endpoint,
    ) -> impl Future<Output = Result<Response<R::Response>, Status>> + Send + use<R> {
        if self.attempts > 0 {
            self.core.repeats.fetch_add(1, Ordering::Relaxed);
        }
        self.attempts += 1;
        let mut request = Request::new(self.request.clone());
        request.set_timeout(self.deadline.saturating_duration_since(Instant::now()));
        let metadata = request.metadata_mut();
        if let Some(keyspace) = &self.scope.keyspace {
            metadata.insert(KEYSPACE, keyspace.clone());
        }
        if let Some(ticket) = &self.ticket {
            metadata.insert(CLIENT_ID, ticket.client_id());
            metadata.insert(REQUEST_SEQ, ticket.seq().into());
            if self.in_doubt || self.hedged {
                metadata.insert(RETRY, MetadataValue::from_static("1"));
            }
        }
        R::send(endpoint.channel(), request)
    }
}

/// Takes a repeat from the budget as soon as there is one; false if the deadline comes first.
async fn spend_by(budget: &Mutex<Budget>, deadline: Instant) -> bool {
    while !budget.lock().withdraw(Instant::now()) {
        let pause = rand::rng().random_range(1..=TURN_MS_MAX);
        let wake = Instant::now() + Duration::from_millis(pause);
        sleep_until(wake.min(deadline)).await;
        if wake >= deadline {
            return false;
        }
    }
    true
}

/// Whether another attempt may succeed; if not the same endpoint's, then that of another: one whose disk is damaged
/// cannot read what others can.
fn may_fare_better(class: Class, verdict: &Verdict) -> bool {
    verdict.again || (class == Class::Read && verdict.fault == Fault::Unclear)
}

/// Whether the cluster has no more to do if the request is sent again: nothing was sent, or the endpoint broke down with
/// the request, and had been trusted until then.
fn adds_no_load(verdict: &Verdict, sent: &Sent) -> bool {
    matches!(verdict.kind, ErrorKind::Unreachable(_))
        || (verdict.fault == Fault::Gone && sent.pass.was_closed())
}

/// "Full jitter": anything up to the bound, so that clients that failed together do not return
/// together.
fn backoff(failures: u32) -> Duration {
    let bound = (BACKOFF_MS << failures.min(16)).min(BACKOFF_MAX_MS);
    Duration::from_micros(rand::rng().random_range(0..=bound * 1000))
}
