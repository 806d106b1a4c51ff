//! Sends requests through the nodes that must serve, and measures the longest time without an answer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use holdfast_consensus::raft::NodeId;
use holdfast_jepsen::history::{Kind, Op};
use tokio::{
    sync::mpsc,
    time::{interval, sleep_until},
};

use crate::{
    clients::{Clients, KEYS},
    leases,
};

/// Each probe starts this many requests within the bound, without waiting for the earlier ones.
const REQUESTS_PER_BOUND: u32 = 16;

#[derive(Clone, Copy, Debug)]
pub enum Request {
    Write,
    Read,
    KeepAlive,
}

impl Request {
    pub const ALL: [Self; 3] = [Self::Write, Self::Read, Self::KeepAlive];

    async fn send(self, clients: &Clients, node: NodeId) -> Result<(), String> {
        let op = match self {
            Self::Write => clients.new_write(),
            Self::Read => Op::Read {
                key: rand::random_range(0..KEYS),
                serializable: false,
            },
            Self::KeepAlive => {
                let process = clients.network.process(node).ok_or("the node is down")?;
                let renewed = leases::renew_lasting(&process, clients.deadline()).await;
                return renewed.map_err(|error| error.to_string());
            }
        };
        let outcome = clients.send(node, &op, 0).await;
        if outcome.kind == Kind::Ok {
            Ok(())
        } else {
            Err(outcome.error.unwrap_or_default())
        }
    }
}

/// Sends each kind of request through each node, until one is answered after `time`. Returns the longest gap between two
/// answers, and fails as soon as a gap exceeds `bound`.
pub async fn run(
    clients: &Arc<Clients>,
    nodes: &[NodeId],
    requests: &[Request],
    time: Duration,
    bound: Duration,
) -> Result<Duration> {
    let mut probes = Vec::new();
    for node in nodes {
        let each = requests.iter();
        probes.extend(each.map(|request| probe(clients, *node, *request, time, bound)));
    }
    let gaps = try_join_all(probes).await?;
    Ok(gaps.into_iter().max().unwrap_or_default())
}

async fn probe(
    clients: &Arc<Clients>,
    node: NodeId,
    request: Request,
    time: Duration,
    bound: Duration,
) -> Result<Duration> {
    let (start, (report, mut outcomes)) = (Instant::now(), mpsc::unbounded_channel());
    let (mut answered_at, mut longest_gap) = (start, Duration::ZERO);
    let (mut ticks, mut last_error) = (interval(bound / REQUESTS_PER_BOUND), None);
    while answered_at < start + time {
        tokio::select! {
            biased;
            Some(outcome) = outcomes.recv() => match outcome {
                Ok(()) => {
                    longest_gap = longest_gap.max(answered_at.elapsed());
                    (answered_at, last_error) = (Instant::now(), None);
                }
                Err(error) => last_error = Some(error),
            },
            () = sleep_until((answered_at + bound).into()) => {
                let event = format!("node {node} has answered no {request:?} for {bound:.1?}");
                clients.network.timeline.note(&event);
                bail!("{event}; the last error: {}", last_error.as_deref().unwrap_or("none"));
            }
            _ = ticks.tick() => {
                let (sender, report) = (clients.clone(), report.clone());
                clients.spawn(async move { drop(report.send(request.send(&sender, node).await)) });
            }
        }
    }
    Ok(longest_gap)
}
