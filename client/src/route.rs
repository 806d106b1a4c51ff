//! Remembers which nodes do not serve one keyspace, so that a relay sends its calls to the others.
//!
//! A node can serve one keyspace and not another, for example while the link between two regions is cut. So a relay's
//! circuit breakers judge only whether a node answers at all. Each keyspace has a route, which judges the rest.
//!
//! ```text
//!   a call fails or waits at a node ─┬─▶ ask all nodes for the keyspace's health ─▶ "not serving": avoided,
//!                                    │                                              and asked again each second
//!                                    └─▶ another node serves that call ───────────▶ avoided for a time that doubles
//! ```
//!
//! A route starts no task unless a call uses it, and has at most one record for each endpoint.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use crate::{
    breaker::BreakerState,
    channel::Channel,
    discovery::{DISCOVERY_TIMEOUT, denies_keyspace},
    endpoint::Endpoint,
};

/// The shortest time between two rounds of health checks for one keyspace.
const ASKED_EVERY: Duration = Duration::from_secs(1);
/// How long a node is avoided after another one has served its call. Most such calls have only met an election.
const AVOIDED_MIN: Duration = Duration::from_millis(250);
/// That time doubles up to this one. It starts again after as long without such a call.
const AVOIDED_MAX: Duration = Duration::from_secs(10);

/// How likely a node is to serve a keyspace. The first is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prospect {
    /// It serves the calls that others fail, against its own health check. So that check is about another keyspace: the
    /// relay does not know which one a user has as the default.
    Proven,
    Usual,
    /// Its health check says that it does not serve the keyspace.
    Denied,
    /// Another node has just served a call that it has failed or delayed.
    Outdone,
}

#[derive(Clone, Debug, Default)]
struct Record {
    denies: bool,
    /// The end and the length of the last time for which it was avoided.
    avoided: Option<(Instant, Duration)>,
}

/// What is known about the nodes for one keyspace, by their URLs. It reads no clock and does no I/O.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prospects {
    records: BTreeMap<Arc<str>, Record>,
    /// The node that has last served another one's call, unless it has failed a call since.
    rescuer: Option<Arc<str>>,
    /// When all nodes were last asked, and when any were.
    asked: (Option<Instant>, Option<Instant>),
}

impl Prospects {
    pub(crate) fn of(&self, url: &str, now: Instant) -> Prospect {
        let Some(record) = self.records.get(url) else {
            return Prospect::Usual;
        };
        if record.avoided.is_some_and(|(until, _)| now < until) {
            Prospect::Outdone
        } else if !record.denies {
            Prospect::Usual
        } else if self.rescuer.as_deref() == Some(url) {
            Prospect::Proven
        } else {
            Prospect::Denied
        }
    }

    /// Returns whether any node is preferred or avoided.
    pub(crate) fn is_troubled(&self, now: Instant) -> bool {
        let mut urls = self.records.keys();
        urls.any(|url| self.of(url, now) != Prospect::Usual)
    }

    fn doubt(&mut self, url: &str) {
        self.rescuer.take_if(|rescuer| **rescuer == *url);
    }

    /// Records that `winner` has served a call that `loser` has not. Returns whether that is news.
    fn outdone(&mut self, loser: &Arc<str>, winner: &Arc<str>, now: Instant) -> bool {
        self.rescuer = Some(winner.clone());
        let record = self.records.entry(loser.clone()).or_default();
        let time = match record.avoided {
            // The calls that waited together count once.
            Some((until, _)) if now < until => return false,
            Some((until, time)) if now < until + AVOIDED_MAX => (2 * time).min(AVOIDED_MAX),
            _ => AVOIDED_MIN,
        };
        record.avoided = Some((now + time, time));
        true
    }

    /// Records the answer to a health check. Returns whether it differs from the last.
    fn answered(&mut self, url: &Arc<str>, denies: bool) -> bool {
        let record = self.records.entry(url.clone()).or_default();
        std::mem::replace(&mut record.denies, denies) != denies
    }

    /// Returns whether a round of health checks is due, of all nodes or of the unusual ones. If so, it counts as begun.
    fn begins_round(&mut self, of_all: bool, now: Instant) -> bool {
        let (all_asked, any_asked) = self.asked;
        let last = if of_all { all_asked } else { any_asked };
        if last.is_some_and(|at| now < at + ASKED_EVERY) || !(of_all || self.is_troubled(now)) {
            return false;
        }
        self.asked = (if of_all { Some(now) } else { all_asked }, Some(now));
        true
    }
}

/// A relay's knowledge of the nodes for one keyspace.
#[derive(Debug)]
pub(crate) struct Route {
    /// `None` for the calls that name no keyspace.
    keyspace: Option<Box<str>>,
    /// Locked after the cluster's list of endpoints, and before a breaker.
    prospects: Mutex<Prospects>,
    /// For each node with lasting calls: tells them that the keyspace has left it.
    departures: Mutex<BTreeMap<Arc<str>, Arc<Notify>>>,
}

impl Route {
    pub(crate) fn new(keyspace: Option<&str>, prospects: Prospects) -> Arc<Self> {
        Arc::new(Self {
            keyspace: keyspace.map(Box::from),
            prospects: Mutex::new(prospects),
            departures: Mutex::default(),
        })
    }

    /// Returns the name of the keyspace, as far as a relay can know it.
    fn keyspace<'a>(&'a self, channel: &'a Channel) -> &'a str {
        let known = self.keyspace.as_deref().or(channel.selected_keyspace());
        known.unwrap_or("default")
    }

    pub(crate) fn prospects(&self) -> MutexGuard<'_, Prospects> {
        self.prospects.lock()
    }

    /// Records that a call has failed at a node, or waits there for long. Asks all nodes whether they would do better.
    pub(crate) fn doubt(self: &Arc<Self>, at: &Endpoint, endpoints: &[Arc<Endpoint>]) {
        self.prospects().doubt(&at.url);
        self.ask(endpoints, true);
    }

    /// Records that `winner` has served a call that `loser` has failed or delayed.
    pub(crate) fn outdone(&self, loser: &Endpoint, winner: &Endpoint) {
        let now = Instant::now();
        if loser.url != winner.url && self.prospects().outdone(&loser.url, &winner.url, now) {
            let channel = loser.channel();
            tracing::info!(keyspace = self.keyspace(&channel), url = %loser.url, by = %winner.url, "another node has served a call of this node");
        }
    }

    /// Ends the lasting calls at a node. It may be cut off from its peers, which a call that waits would never notice.
    pub(crate) fn depart(&self, from: &Endpoint) {
        if let Some(departure) = self.departures.lock().get(&from.url) {
            departure.notify_waiters();
        }
    }

    /// Returns what [`Self::depart`] notifies.
    pub(crate) fn departure(&self, from: &Endpoint) -> Arc<Notify> {
        let mut departures = self.departures.lock();
        departures.retain(|_, departure| Arc::strong_count(departure) > 1);
        departures.entry(from.url.clone()).or_default().clone()
    }

    /// Checks the keyspace's health in the background, if that is due: at all nodes, or at those that are not usual.
    pub(crate) fn ask(self: &Arc<Self>, endpoints: &[Arc<Endpoint>], of_all: bool) {
        let (now, mut prospects) = (Instant::now(), self.prospects());
        if !prospects.begins_round(of_all, now) {
            return;
        }
        let is_listed = |url: &Arc<str>| endpoints.iter().any(|it| it.url == *url);
        prospects.records.retain(|url, _| is_listed(url));
        for endpoint in endpoints {
            let is_wanted = of_all || prospects.of(&endpoint.url, now) != Prospect::Usual;
            if is_wanted && endpoint.breaker.lock().state() != BreakerState::Open {
                tokio::spawn(self.clone().ask_one(endpoint.clone()));
            }
        }
    }

    async fn ask_one(self: Arc<Self>, endpoint: Arc<Endpoint>) {
        let channel = endpoint.channel();
        let (keyspace, url) = (self.keyspace(&channel), &*endpoint.url);
        let answer = denies_keyspace(channel.clone(), keyspace);
        let Ok(Some(denies)) = timeout(DISCOVERY_TIMEOUT, answer).await else {
            return;
        };
        if !self.prospects().answered(&endpoint.url, denies) {
            return;
        }
        if denies {
            tracing::warn!(keyspace, url, "a node does not serve a keyspace");
        } else {
            tracing::info!(keyspace, url, "a node serves a keyspace again");
        }
    }
}
