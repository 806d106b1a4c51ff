//! Checks a canary: a node that was restarted with a change, before the change reaches a majority of the nodes.
//!
//! ```text
//!   it serves, for half the time ─▶ its replicas are compared ─▶ it leads, for the other half ─▶ verdict
//! ```
//!
//! It writes no key. A node whose data differs never gets to lead.

mod addresses;
mod calls;
mod comparison;
mod health;
mod leading;
mod rates;
mod verdict;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use holdfast_client::{
    Client,
    proto::v1::{self, MemberRole, Node},
};
use holdfast_tls::Dialer;
use tokio::time::{sleep, sleep_until};

pub use self::verdict::{Finding, Verdict, has_served_clients, worst};
use self::{
    calls::Calls,
    rates::{Rates, Totals},
    verdict::{Clients, Evidence, Leading, Process},
};
use super::{
    metrics::Metrics,
    readiness::{ClusterState, holds, uptime},
    waiting::whole_time,
};
use crate::{commands::findings, exit::warn};

/// How long a node gets to answer a question about itself.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A node that has been restarted with the change under test, and has caught up.
pub struct Canary<'a> {
    pub client: &'a Client,
    pub dialer: &'a Dialer,
    pub cluster: &'a ClusterState,
    pub node: &'a Node,
    /// The ids of the nodes that have the change. The canary may have got a new id since its restart.
    pub changed: &'a BTreeSet<u64>,
    /// When the canary's new process was first seen.
    pub returned_at: Instant,
    /// How long the canary is observed. It serves clients all this time, and also leads a keyspace in the second half.
    pub time: Duration,
    /// The time limit for the hash of one replica.
    pub hash_timeout: Duration,
}

/// The state of the canary and the cluster before the restart. The canary is later compared with this baseline, and
/// with the nodes without the change.
#[derive(Default)]
pub struct Before {
    calls: Calls,
    /// The addresses at which the node had clients.
    addresses: Vec<String>,
    /// The load just before the restart, if it was steady.
    rates: Option<[Rates; 2]>,
    findings: Vec<v1::Finding>,
    /// The checks that the canary failed in an earlier rolling restart.
    failed_checks: Vec<String>,
}

impl Before {
    pub async fn ask(
        client: &Client,
        dialer: &Dialer,
        node: &Node,
        failed_checks: &[String],
    ) -> Self {
        // A node that failed in an earlier rolling restart already had the change, so its calls are no valid baseline.
        if !failed_checks.is_empty() {
            return Self {
                failed_checks: failed_checks.to_vec(),
                addresses: addresses::lost_earlier(failed_checks),
                ..Self::default()
            };
        }
        let (metrics, findings) = tokio::join!(metrics_of(dialer, node), findings::fetch(client));
        Self {
            calls: metrics.as_ref().map(Calls::of).unwrap_or_default(),
            addresses: metrics.as_ref().map(addresses::used).unwrap_or_default(),
            findings,
            ..Self::default()
        }
    }

    /// Adds the node's present load, which takes some seconds.
    pub async fn measure_load(&mut self, client: &Client, dialer: &Dialer, node: &Node) {
        if self.failed_checks.is_empty() {
            self.rates = rates::steady(client, dialer, node).await;
        }
    }

    /// Returns a bad finding for each address that the clients of the restarted node have lost.
    pub async fn lost_addresses(&self, dialer: &Dialer, node: &Node) -> Vec<Finding> {
        if self.addresses.is_empty() {
            return Vec::new();
        }
        match metrics_of(dialer, node).await {
            Ok(metrics) => addresses::judge(&self.addresses, &metrics),
            Err(evidence) => vec![Finding {
                check: "addresses".to_owned(),
                verdict: Verdict::Unknown,
                evidence,
            }],
        }
    }
}

/// Returns the calls that a node has handled since its start.
async fn calls_of(dialer: &Dialer, node: &Node) -> Result<Calls, String> {
    Ok(Calls::of(&metrics_of(dialer, node).await?))
}

async fn metrics_of(dialer: &Dialer, node: &Node) -> Result<Metrics, String> {
    let metrics = Metrics::fetch(dialer, &node.client_url, ANSWER_WAIT_MAX).await;
    metrics.map_err(|error| format!("its metrics cannot be read: {error:#}"))
}

impl Canary<'_> {
    /// Observes the canary node, and returns the result of each check.
    pub async fn judge(&self, before: Before) -> Vec<Finding> {
        let (half, own_calls) = (self.time / 2, || calls_of(self.dialer, self.node));
        self.say(&format!("watching its clients for {}", whole_time(half)));
        let has_rates = before.rates.is_some();
        let totals = async || {
            let totals = Totals::ask(self.dialer, self.node, &self.cluster.nodes);
            if has_rates { totals.await } else { None }
        };
        let (first, elsewhere, at_first) =
            tokio::join!(own_calls(), self.calls_elsewhere_in(half), totals());
        let (middle, at_middle) = tokio::join!(own_calls(), totals());
        let end = Instant::now() + half;

        let replicas = self.compare().await;
        let mut while_leading = Vec::new();
        let leading = if replicas.values().any(|is_equal| *is_equal == Ok(false)) {
            Leading::NotTried("a node whose data differs must not lead".to_owned())
        } else {
            let look = async {
                sleep(half * 3 / 4).await;
                findings::fetch(self.client).await
            };
            let leading;
            (leading, while_leading) = tokio::join!(self.lead(half, &elsewhere), look);
            leading
        };
        sleep_until(end.into()).await;

        let (last, at_last) = tokio::join!(metrics_of(self.dialer, self.node), totals());
        let last = last.as_ref().map_err(String::clone);
        let quarantines = last.clone().and_then(|metrics| {
            let count = metrics
                .samples("holdfast_integrity_quarantines_total")
                .next();
            Ok(count.ok_or("its release does not count them")?.value as u64)
        });
        let clients = middle.and_then(|middle| {
            Ok(Clients {
                before: before.calls,
                elsewhere,
                halves: [middle.since(&first?), Calls::of(last?).since(&middle)],
            })
        });
        let mut checks = verdict::judge(&Evidence {
            process: self.process().await,
            serves_clients: self.node.role() != MemberRole::Arbiter,
            clients,
            quarantines,
            replicas,
            leading,
        });
        if let (Some(earlier), Some(first), Some(middle), Some(last)) =
            (before.rates, at_first, at_middle, at_last)
            && let Some(ended) = rates::judge(earlier, [middle.since(&first), last.since(&middle)])
        {
            checks.retain(|it| it.check != ended.check || it.verdict == Verdict::Bad);
            checks.push(ended);
        }
        let led = self
            .cluster
            .keyspace_to_lead(self.node)
            .map(|it| it.name.as_str());
        checks.push(health::judge(
            self.node.id,
            led,
            &before.findings,
            &while_leading,
        ));
        verdict::uphold(&mut checks, &before.failed_checks);
        checks
    }

    /// Only compares the node's data with other replicas, so that it neither delays a repair nor moves a leader.
    pub async fn judge_data(&self) -> Vec<Finding> {
        vec![verdict::judge_data(&self.compare().await)]
    }

    fn say(&self, what: &str) {
        warn(format_args!(
            "canary {}: {what}",
            self.cluster.label(self.node.id)
        ));
    }

    fn unchanged(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.cluster.nodes.iter();
        nodes.filter(|node| node.id != self.node.id && !self.changed.contains(&node.id))
    }

    /// Waits for `time`, and returns the client calls that the nodes without the change handled meanwhile. Skips nodes
    /// that do not answer.
    async fn calls_elsewhere_in(&self, time: Duration) -> Calls {
        let so_far = || join_all(self.unchanged().map(|node| calls_of(self.dialer, node)));
        let first = so_far().await;
        sleep(time).await;
        let pairs = first.into_iter().zip(so_far().await);
        let known = pairs.filter_map(|(first, last)| Some(last.ok()?.since(&first.ok()?)));
        Calls::sum(&Vec::from_iter(known))
    }

    async fn compare(&self) -> BTreeMap<String, Result<bool, String>> {
        let keyspaces = self.cluster.keyspaces_on(self.node.id);
        let mut replicas = BTreeMap::new();
        let mut next_line_at = Instant::now();
        for (keyspace, number) in keyspaces.iter().zip(1..) {
            let (name, count) = (&keyspace.name, keyspaces.len());
            if Instant::now() >= next_line_at {
                self.say(&format!("comparing {name} ({number} of {count})"));
                next_line_at = Instant::now() + Duration::from_secs(1);
            }
            let mut others =
                Vec::from_iter(self.unchanged().filter(|node| holds(keyspace, node.id)));
            // All other replicas of this keyspace already have the change, so there is nothing to compare with.
            if others.is_empty() {
                continue;
            }
            others.retain(|node| !self.cluster.is_down(node.id));
            let is_equal = match self.client.with_timeout(self.hash_timeout).keyspace(name) {
                Ok(_) if others.is_empty() => Err("its unchanged replicas are down".to_owned()),
                Ok(client) => comparison::is_equal(&client, self.node, &others).await,
                Err(error) => Err(error.to_string()),
            };
            replicas.insert(name.clone(), is_equal);
        }
        replicas
    }

    /// Lets the canary lead a keyspace. `elsewhere` has the client calls to the nodes without the change, under the
    /// previous leader.
    async fn lead(&self, time: Duration, elsewhere: &Calls) -> Leading {
        let Some(keyspace) = self.cluster.keyspace_to_lead(self.node) else {
            return Leading::NotItsTask;
        };
        self.say(&format!(
            "leading {} for {}",
            keyspace.name,
            whole_time(time)
        ));
        let watch_followers = async || Clients {
            before: Calls::default(),
            elsewhere: elsewhere.clone(),
            halves: [
                self.calls_elsewhere_in(time / 2).await,
                self.calls_elsewhere_in(time / 2).await,
            ],
        };
        leading::try_out(self.client, self.node, keyspace, time, watch_followers).await
    }

    async fn process(&self) -> Process {
        let give_up_at = Instant::now() + ANSWER_WAIT_MAX;
        loop {
            let watched = self.returned_at.elapsed();
            match uptime(self.client, self.node).await {
                Ok(uptime) => return Process::Answers { watched, uptime },
                Err(why) if Instant::now() >= give_up_at => return Process::Lost(why),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}
