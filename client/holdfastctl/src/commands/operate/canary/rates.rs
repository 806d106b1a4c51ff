//! Checks that the calls which a node had before its restart still reach the cluster.
//!
//! A client may stay with another node after the restart. So a canary without calls is at fault only if the other nodes
//! have not taken them over.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use holdfast_client::{Client, proto::v1::Node};
use holdfast_tls::Dialer;
use tokio::time::sleep;

use super::{
    calls::{Calls, HANDSHAKE},
    verdict::{Finding, Verdict},
};
use crate::commands::operate::metrics::Metrics;

/// The length of each of the two measurements before the restart.
const WINDOW: Duration = Duration::from_secs(2);
/// The fewest calls per second that count as a steady load.
const STEADY_MIN: f64 = 5.0;

/// The calls that one node and all others have handled since their starts.
pub struct Totals {
    at: Instant,
    own: u64,
    others: u64,
}

/// The calls per second on one node and on all others.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    own: f64,
    others: f64,
}

impl Totals {
    /// Returns `None` unless all nodes answer soon, because late counts give wrong rates.
    pub async fn ask(dialer: &Dialer, own: &Node, all: &[Node]) -> Option<Self> {
        let total = async |node: &Node| {
            let metrics = Metrics::fetch(dialer, &node.client_url, WINDOW).await;
            metrics.map(|it| Calls::of(&it).total(|method, _| method != HANDSHAKE))
        };
        let others = all.iter().filter(|it| it.id != own.id).map(&total);
        let (own, others) = tokio::join!(total(own), try_join_all(others));
        Some(Self {
            at: Instant::now(),
            own: own.ok()?,
            others: others.ok()?.into_iter().sum(),
        })
    }

    pub fn since(&self, earlier: &Self) -> Rates {
        let seconds = (self.at - earlier.at).as_secs_f64();
        Rates {
            own: self.own.saturating_sub(earlier.own) as f64 / seconds,
            others: self.others.saturating_sub(earlier.others) as f64 / seconds,
        }
    }
}

/// Measures the rates twice. Returns `None` if the node has no steady load.
pub async fn steady(client: &Client, dialer: &Dialer, node: &Node) -> Option<[Rates; 2]> {
    let all = client.with_timeout(WINDOW).admin().nodes().await.ok()?;
    let mut earlier = Totals::ask(dialer, node, &all).await?;
    let mut measured = Vec::new();
    for _ in 0..2 {
        sleep(WINDOW).await;
        let later = Totals::ask(dialer, node, &all).await?;
        let rates = later.since(&earlier);
        if rates.own < STEADY_MIN {
            return None;
        }
        measured.push(rates);
        earlier = later;
    }
    measured.try_into().ok()
}

/// Returns a bad finding about the clients if the node's calls have ended, and those of the other nodes are as before.
pub fn judge(before: [Rates; 2], after: [Rates; 2]) -> Option<Finding> {
    let had = before[0].own.min(before[1].own);
    let has = after[0].own.max(after[1].own);
    let others = [before, after].concat().into_iter().map(|it| it.others);
    let spread = others.clone().fold(0.0, f64::max) - others.fold(f64::INFINITY, f64::min);
    // If the load of the others varies by more, it can hide the calls that have moved there.
    let have_not_moved = spread <= had / 4.0;
    (has <= had / 20.0 && have_not_moved).then(|| Finding {
        check: "clients".to_owned(),
        verdict: Verdict::Bad,
        evidence: format!(
            "its calls fell from {had:.0} to {has:.0} per second, and no other node has taken them over"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_that_reach_no_node_count_against_the_canary() {
        let is_bad = |own: [f64; 4], others: [f64; 4]| {
            let rates = |at: usize| Rates {
                own: own[at],
                others: others[at],
            };
            judge([0, 1].map(rates), [2, 3].map(rates)).is_some()
        };
        let ended = [20.0, 21.0, 0.0, 0.0];
        assert!(is_bad(ended, [40.0, 41.0, 39.0, 40.0]));
        assert!(is_bad(ended, [0.0; 4]), "it had the only clients");
        assert!(!is_bad(ended, [40.0, 40.0, 60.0, 60.0]), "they have moved");
        assert!(!is_bad(ended, [400.0, 300.0, 380.0, 320.0]), "too noisy");
        assert!(!is_bad([20.0, 20.0, 0.0, 15.0], [40.0; 4]), "they return");
    }
}
