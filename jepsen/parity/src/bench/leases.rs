//! The benchmark of lease keep-alives.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use holdfast_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
};
use prost::Message;
use tokio::time::timeout;

use super::{Figures, Options};
use crate::{cluster::Cluster, usage::CpuSample, wire};

/// Long enough that no lease expires during the run.
const TTL_SECONDS: i64 = 3600;
const CONCURRENT_GRANTS: usize = 256;
/// The most unanswered keep-alives on a stream. Real clients also renew all due leases without waiting for answers.
const UNANSWERED_MAX: usize = 64;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Grants leases with the ids from 1 to `options.leases`.
pub async fn grant(cluster: &Cluster, options: &Options) -> Result<()> {
    let leader = cluster.connect(0).await?;
    let grant = async |first: usize| {
        for id in (first..=options.leases.get()).step_by(CONCURRENT_GRANTS) {
            let request = LeaseGrantRequest {
                id: id as i64,
                ttl: TTL_SECONDS,
            };
            let _: LeaseGrantResponse = leader.ask(wire::GRANT, &request).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((1..=CONCURRENT_GRANTS).map(grant)).await?;
    Ok(())
}

/// Renews the leases in turn through all nodes, as fast as they answer.
pub async fn keep_alive(cluster: &Cluster, options: &Options) -> Result<Figures> {
    let (streams, leases) = (options.connections.get(), options.leases.get());
    let (cpu, began) = (CpuSample::take(cluster)?, Instant::now());
    let renew = async |stream: usize| {
        let connection = cluster.connect(stream).await?;
        let (mut requests, mut responses) = connection.stream(wire::KEEP_ALIVE).await?;
        let (mut sent, mut answered) = (0, 0);
        loop {
            if sent - answered <= UNANSWERED_MAX / 2 && began.elapsed() < options.duration {
                while sent - answered < UNANSWERED_MAX {
                    let id = ((stream + sent * streams) % leases + 1) as i64;
                    requests.send(&LeaseKeepAliveRequest { id })?;
                    sent += 1;
                }
            }
            if answered == sent {
                return Ok(answered);
            }
            let answer = LeaseKeepAliveResponse::decode(responses.next().await?)?;
            ensure!(answer.ttl == TTL_SECONDS, "a keep-alive failed: {answer:?}");
            answered += 1;
        }
    };
    let all = try_join_all((0..streams).map(renew));
    let answered = timeout(options.duration + ANSWER_TIMEOUT, all).await??;
    let rate = answered.iter().sum::<usize>() as f64 / began.elapsed().as_secs_f64();
    Ok([vec![("keep-alives/s", rate)], cpu.since(cluster)?].concat())
}
