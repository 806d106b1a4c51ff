//! What the client knows of the cluster, and how it keeps knowing it.
//!
//! The endpoints the user gave are the seeds. Whoever answers tells who else there is ([`crate::discovery`]), and so
//! the list grows and shrinks with the cluster. Requests only look at the list; everything slow happens in background
//! tasks, which end when the last handle of the client is dropped.
//!
//! ```text
//!   request fails ─▶ breaker opens ─▶ prober: asks, every 20 ms … 500 ms ─▶ answered ─▶ breaker half-opens
//!                                       │
//!   refresh: one at every interval ─────┴──▶ Sighting ─▶ learn(): kind, cluster id, zones, new endpoints,
//!                                       │                         endpoints that are gone
//!                                       └──▶ round trip ─▶ rank(): who is near, and in which zone the client is
//! ```

mod identity;

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard, RwLock};
use rand::RngExt;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::Status;

use crate::{
    breaker::{Breaker, BreakerState, Pass, Probing},
    discovery::{QUESTION_TIMEOUT, Sighting, discover},
    distance,
    endpoint::{Endpoint, ServerKind, Transport},
    error::{Effect, Error},
    verdict::judge,
};

/// Pauses between the questions that first measure how far an endpoint is. They lie apart, because what delays one
/// of them on a busy machine delays the next as well.
const MEASURING_PAUSES_MS: [u64; 4] = [0, 20, 50, 100];

pub(crate) struct Settings {
    pub(crate) transport: Transport,
    pub(crate) zone: Option<Arc<str>>,
    pub(crate) discover: bool,
    pub(crate) refresh_interval: Duration,
    pub(crate) hang_after: Duration,
    /// How long the first answer waits for the seeds that are listed before its own.
    pub(crate) earlier_seeds_timeout: Duration,
}

/// - every url occurs once in `endpoints`; every known node id at most once among those that are
///   not seeds, and not beside a seed that answers
/// - an endpoint in the list whose breaker is open has exactly one prober
pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    endpoints: RwLock<Arc<[Arc<Endpoint>]>>,
    /// Whose turn it is among equals.
    turn: AtomicUsize,
    kind: watch::Sender<ServerKind>,
    /// 0 while unknown.
    cluster_id: AtomicU64,
    /// Signals the end of each first contact with a seed.
    contacts: watch::Sender<()>,
    /// Serialises [`Cluster::learn`] and [`Cluster::rank`].
    learning: Mutex<()>,
    /// Where the client is, as far as it was told or has found out.
    zone: Mutex<Option<Arc<str>>>,
    /// Several endpoints lie in that zone, so it makes a difference which of them leads.
    leader_matters: AtomicBool,
    /// How the latest failed probe failed, for the error of a connect that nobody answered.
    last_failure: Mutex<Option<Error>>,
}

/// Where an attempt went, and under which state of the breaker.
#[derive(Clone)]
pub(crate) struct Sent {
    pub(crate) to: Arc<Endpoint>,
    pub(crate) pass: Pass,
}

impl Cluster {
    /// Starts the background work; must be called within a tokio runtime.
    pub(crate) fn start(settings: Settings, seeds: &[Arc<str>]) -> Result<Arc<Self>, Error> {
        let mut endpoints = Vec::<Arc<Endpoint>>::new();
        for url in seeds {
            if endpoints.iter().all(|e| e.url != *url) {
                let (breaker, unknown) = (Breaker::closed(), ServerKind::Unknown);
                let seed = Endpoint::new(url.clone(), true, breaker, unknown, &settings.transport)?;
                endpoints.push(Arc::new(seed));
            }
        }
        let cluster = Arc::new(Self {
            zone: Mutex::new(settings.zone.clone()),
            settings,
            endpoints: RwLock::new(endpoints.into()),
            turn: AtomicUsize::new(rand::rng().random_range(0..1024)),
            kind: watch::Sender::new(ServerKind::Unknown),
            cluster_id: AtomicU64::new(0),
            contacts: watch::Sender::new(()),
            learning: Mutex::new(()),
            leader_matters: AtomicBool::new(false),
            last_failure: Mutex::new(None),
        });
        for endpoint in cluster.endpoints().iter() {
            tokio::spawn(meet(Arc::downgrade(&cluster), endpoint.clone()));
        }
        tokio::spawn(refresh(
            Arc::downgrade(&cluster),
            cluster.settings.refresh_interval,
        ));
        Ok(cluster)
    }

    pub(crate) fn kind(&self) -> ServerKind {
        *self.kind.borrow()
    }

    /// How long an endpoint may answer nothing before it is looked at, and then before it is left.
    pub(crate) fn hang_after(&self) -> Duration {
        self.settings.hang_after
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.settings.transport
    }

    pub(crate) fn watch_kind(&self) -> watch::Receiver<ServerKind> {
        self.kind.subscribe()
    }

    pub(crate) fn last_failure(&self) -> Option<Error> {
        self.last_failure.lock().clone()
    }

    pub(crate) fn endpoints(&self) -> Arc<[Arc<Endpoint>]> {
        self.endpoints.read().clone()
    }

    pub(crate) fn zone(&self) -> Option<Arc<str>> {
        self.zone.lock().clone()
    }

    /// Whether anybody would do something else if the leader of a keyspace were known.
    pub(crate) fn leader_matters(&self) -> bool {
        self.leader_matters.load(Ordering::Relaxed)
    }

    /// The endpoint for the next attempt: a known member before any other,
    /// one that admits requests before one that does not, untried before tried,
    /// near before far, of those in the client's zone the one that leads (a node id, or 0), and in turn among equals.
    /// There always is one.
    pub(crate) fn pick(&self, tried: &[Arc<Endpoint>], leader: u64) -> Sent {
        let now = Instant::now();
        let endpoints = self.endpoints.read();
        let leader = if self.leader_matters() { leader } else { 0 };
        let score = |endpoint: &Arc<Endpoint>| {
            let tier = endpoint.tier.load(Ordering::Relaxed);
            u32::from(endpoint.is_foreign()) << 12
                | u32::from(!endpoint.is_member()) << 11
                | u32::from(!endpoint.breaker.lock().admits(now)) << 10
                | u32::from(tried.iter().any(|t| Arc::ptr_eq(t, endpoint))) << 9
                | u32::from(tier) << 1
                | u32::from(tier == 0 && leader != 0 && endpoint.id() != leader)
        };
        let (mut at, mut best, mut equals) = (0, u32::MAX, 0);
        for (n, endpoint) in endpoints.iter().enumerate() {
            let score = score(endpoint);
            if score < best {
                (at, best, equals) = (n, score, 1);
            } else if score == best {
                equals += 1;
            }
        }
        if equals > 1 {
            let skipped = self.turn.fetch_add(1, Ordering::Relaxed) % equals;
            let others = endpoints.iter().enumerate().skip(at);
            let mut others = others.filter(|(_, endpoint)| score(endpoint) == best);
            at = others.nth(skipped).map_or(at, |(n, _)| n);
        }
        let to = endpoints[at].clone();
        let pass = to.breaker.lock().enter(now);
        Sent { to, pass }
    }

    /// There is an endpoint that admits requests and is not among those tried.
    pub(crate) fn has_fresh(&self, tried: &[Arc<Endpoint>]) -> bool {
        let now = Instant::now();
        self.endpoints.read().iter().any(|e| {
            (e.is_member() || self.id().is_none())
                && !tried.iter().any(|t| Arc::ptr_eq(t, e))
                && e.breaker.lock().admits(now)
        })
    }

    /// The endpoint has failed a request.
    pub(crate) fn failed(self: &Arc<Self>, sent: &Sent) {
        let probing = sent.to.breaker.lock().failed(sent.pass);
        self.probe(&sent.to, probing);
    }

    /// The endpoint may have failed a request.
    pub(crate) fn doubted(self: &Arc<Self>, sent: &Sent) {
        let probing = sent.to.breaker.lock().doubted(sent.pass);
        self.probe(&sent.to, probing);
    }

    /// The endpoint does not answer, whatever it is asked.
    pub(crate) fn leave(self: &Arc<Self>, endpoint: &Arc<Endpoint>) {
        let probing = endpoint.breaker.lock().open();
        self.probe(endpoint, probing);
    }

    fn probe(self: &Arc<Self>, endpoint: &Arc<Endpoint>, probing: Option<Probing>) {
        if let Some(probing) = probing {
            tracing::debug!(url = %endpoint.url, "endpoint left");
            let cluster = Arc::downgrade(self);
            tokio::spawn(probe_until_answered(cluster, endpoint.clone(), probing));
        }
    }

    /// Takes in what an endpoint says of the cluster.
    fn learn(self: &Arc<Self>, from: &Arc<Endpoint>, sighting: &Sighting) {
        let learning = self.learning.lock();
        if !self.accept(from, sighting.cluster_id) {
            self.rank(&learning);
            return;
        }
        from.node_id.store(sighting.answering, Ordering::Relaxed);
        let mut endpoints = self.endpoints().to_vec();
        if self.kind() == ServerKind::Unknown {
            for endpoint in &endpoints {
                endpoint.reconnect(sighting.kind, &self.settings.transport);
            }
        }
        for endpoint in &endpoints {
            // The address tells the id until the node itself has answered, and after the node has got a new id.
            let known = sighting.node(endpoint.id());
            let has_answered = Arc::ptr_eq(endpoint, from) && sighting.answering != 0;
            if !has_answered
                && known.is_none_or(|node| node.url.as_ref() == Some(&endpoint.url))
                && let Some(node) = sighting.newest_at(&endpoint.url)
            {
                endpoint.node_id.store(node.id, Ordering::Relaxed);
            }
        }
        let mut added = Vec::new();
        if self.settings.discover {
            added = self.merge(&mut endpoints, from, sighting);
        }
        for endpoint in &endpoints {
            let node = sighting.node(endpoint.id());
            *endpoint.zone.lock() = node.and_then(|node| node.zone.clone());
        }
        *self.endpoints.write() = endpoints.into();
        self.rank(&learning);
        for (endpoint, probing) in added {
            self.probe(&endpoint, Some(probing));
        }
        self.kind.send_if_modified(|kind| {
            let first = *kind == ServerKind::Unknown;
            if first {
                *kind = sighting.kind;
            }
            first
        });
    }

    /// Drops endpoints whose nodes are gone or that double a seed; returns those that are new.
    ///
    /// A seed stands for its node only while it answers: a node that is silent there may have moved, and is then
    /// found where the others say that it is.
    ///
    /// An endpoint that is not listed stays while it serves. The list may come from a node that was removed or cut
    /// off, and that does not know the newer members.
    fn merge(
        &self,
        endpoints: &mut Vec<Arc<Endpoint>>,
        from: &Arc<Endpoint>,
        sighting: &Sighting,
    ) -> Vec<(Arc<Endpoint>, Probing)> {
        let answers = |seed: &Arc<Endpoint>| {
            Arc::ptr_eq(seed, from) || seed.breaker.lock().state() != BreakerState::Open
        };
        let seeds = endpoints.iter().filter(|e| e.seed && answers(e));
        let seed_ids: Vec<u64> = seeds.map(|e| e.id()).collect();
        endpoints.retain(|e| {
            let is_current = match sighting.node(e.id()) {
                Some(node) => node.url.as_ref() == Some(&e.url),
                None => !e.is_foreign() && e.breaker.lock().state() == BreakerState::Closed,
            };
            e.seed || (!seed_ids.contains(&e.id()) && is_current)
        });
        let mut added = Vec::new();
        for node in &sighting.nodes {
            let Some(url) = &node.url else { continue };
            let node = sighting.newest_at(url).unwrap_or(node);
            let is_known = |e: &Arc<Endpoint>| e.url == *url || (!e.seed && e.id() == node.id);
            if seed_ids.contains(&node.id) || endpoints.iter().any(is_known) {
                continue;
            }
            let (breaker, probing) = Breaker::unproven();
            let transport = &self.settings.transport;
            match Endpoint::new(url.clone(), false, breaker, sighting.kind, transport) {
                Ok(endpoint) => {
                    tracing::debug!(%url, node = node.id, "endpoint discovered");
                    endpoint.node_id.store(node.id, Ordering::Relaxed);
                    let endpoint = Arc::new(endpoint);
                    endpoints.push(endpoint.clone());
                    added.push((endpoint, probing));
                }
                Err(error) => tracing::warn!(%url, %error, "cannot use the address of a node"),
            }
        }
        added
    }

    /// Takes in how long a question took that the endpoint answered by itself.
    fn observe(&self, endpoint: &Endpoint, round_trip: Duration) {
        if endpoint.distance.lock().observe(round_trip) {
            self.rank(&self.learning.lock());
        }
    }

    /// Ranks the endpoints by nearness. A zone that the user names comes before all others, however far it is;
    /// otherwise the client is in the zone in which all lie that are nearest, if others lie elsewhere.
    fn rank(&self, _learning: &MutexGuard<'_, ()>) {
        let endpoints = self.endpoints();
        let ours: Vec<_> = endpoints.iter().filter(|e| !e.is_foreign()).collect();
        let distances: Vec<_> = ours.iter().map(|e| e.distance.lock().settled()).collect();
        let zones: Vec<_> = ours.iter().map(|e| e.zone.lock().clone()).collect();
        let mut tiers = distance::tiers(&distances);
        if let Some(named) = &self.settings.zone {
            for (tier, zone) in tiers.iter_mut().zip(&zones) {
                *tier = match zone.as_ref() == Some(named) {
                    true => 0,
                    false => tier.saturating_add(1),
                };
            }
        }
        for (endpoint, tier) in ours.iter().zip(&tiers) {
            endpoint.tier.store(*tier, Ordering::Relaxed);
        }
        let nearest: Vec<_> = zones
            .iter()
            .zip(&tiers)
            .filter(|(_, tier)| **tier == 0)
            .map(|(zone, _)| zone)
            .collect();
        let measured = nearest
            .first()
            .copied()
            .filter(|first| nearest.iter().all(|zone| zone == first))
            .filter(|first| zones.iter().any(|zone| zone.is_some() && zone != *first));
        let zone = self.settings.zone.clone().or(measured.cloned().flatten());
        let matters = zone.is_some() && nearest.len() > 1;
        self.leader_matters.store(matters, Ordering::Relaxed);
        *self.zone.lock() = zone;
    }

    fn contains(&self, endpoint: &Arc<Endpoint>) -> bool {
        self.endpoints
            .read()
            .iter()
            .any(|e| Arc::ptr_eq(e, endpoint))
    }
}

/// Returns after this time, or when the last handle of the client is dropped; false if it is.
async fn pause(cluster: &Weak<Cluster>, time: Duration) -> bool {
    let Some(mut kind) = cluster.upgrade().map(|cluster| cluster.watch_kind()) else {
        return false;
    };
    let dropped = async { while kind.changed().await.is_ok() {} };
    timeout(time, dropped).await.is_err()
}

/// Asks one endpoint about the cluster and takes in what it says. Keeps nobody from dropping the client meanwhile.
async fn ask(cluster: &Weak<Cluster>, endpoint: &Arc<Endpoint>) -> Option<Sighting> {
    let kind = cluster.upgrade()?.kind();
    let question = discover(
        endpoint.channel(),
        endpoint.is_secure(),
        kind,
        QUESTION_TIMEOUT,
    );
    let answer = timeout(QUESTION_TIMEOUT, question).await;
    let cluster = cluster.upgrade()?;
    match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("probe timed out"))) {
        Ok(sighting) => {
            endpoint.distance.lock().met(sighting.round_trip);
            cluster.wait_for_earlier_seeds(endpoint, &sighting).await;
            cluster.learn(endpoint, &sighting);
            Some(sighting)
        }
        Err(status) => {
            let error = judge(&status).into_error(Effect::None, endpoint.url.clone(), 1);
            *cluster.last_failure.lock() = Some(error);
            None
        }
    }
}

/// Times some questions on one connection, of which the first opens it.
async fn measure(cluster: &Weak<Cluster>, endpoint: &Arc<Endpoint>) {
    let channel = endpoint.channel();
    let question = async || {
        let kind = cluster.upgrade()?.kind();
        let question = discover(
            channel.clone(),
            endpoint.is_secure(),
            kind,
            QUESTION_TIMEOUT,
        );
        timeout(QUESTION_TIMEOUT, question).await.ok()?.ok()
    };
    if question().await.is_none() {
        return;
    }
    for pause_ms in MEASURING_PAUSES_MS {
        sleep(Duration::from_millis(pause_ms)).await;
        let answer = question().await;
        let (Some(answer), Some(cluster)) = (answer, cluster.upgrade()) else {
            return;
        };
        cluster.observe(endpoint, answer.round_trip);
    }
}

/// The first contact with a seed.
async fn meet(cluster: Weak<Cluster>, endpoint: Arc<Endpoint>) {
    let answer = ask(&cluster, &endpoint).await;
    if let Some(cluster) = cluster.upgrade() {
        cluster.contacted(&endpoint);
    }
    if answer.is_some() {
        measure(&cluster, &endpoint).await;
    } else if let Some(cluster) = cluster.upgrade() {
        cluster.leave(&endpoint);
    }
}

/// Asks one endpoint at every interval, each in its turn.
async fn refresh(cluster: Weak<Cluster>, interval: Duration) {
    for turn in 0.. {
        let jitter = rand::rng().random_range(0.75..1.25);
        if !pause(&cluster, interval.mul_f64(jitter)).await {
            return;
        }
        let Some(endpoints) = cluster.upgrade().map(|cluster| cluster.endpoints()) else {
            return;
        };
        // Those that are open are probed by others.
        let asked = |e: &&Arc<Endpoint>| e.breaker.lock().state() != BreakerState::Open;
        let asked: Vec<_> = endpoints.iter().filter(asked).collect();
        let Some(endpoint) = asked.get(turn % asked.len().max(1)) else {
            continue;
        };
        // A seed that was restarted under another address or id shows up here too.
        let answer = ask(&cluster, endpoint).await;
        let Some(cluster) = cluster.upgrade() else {
            return;
        };
        match answer {
            Some(sighting) => cluster.observe(endpoint, sighting.round_trip),
            None => cluster.leave(endpoint),
        }
    }
}

async fn probe_until_answered(
    cluster: Weak<Cluster>,
    endpoint: Arc<Endpoint>,
    mut probing: Probing,
) {
    loop {
        let jitter = rand::rng().random_range(0.5..=1.0);
        if !pause(&cluster, probing.pause.mul_f64(jitter)).await {
            return;
        }
        let is_known = cluster.upgrade().is_some_and(|c| c.contains(&endpoint));
        if !is_known || !endpoint.breaker.lock().wants(probing) {
            return;
        }
        if ask(&cluster, &endpoint).await.is_some() {
            tracing::debug!(url = %endpoint.url, "endpoint answers");
            endpoint.breaker.lock().probed(probing);
            if endpoint.distance.lock().round_trip().is_none() {
                measure(&cluster, &endpoint).await;
            }
            return;
        }
        probing = probing.longer();
    }
}
