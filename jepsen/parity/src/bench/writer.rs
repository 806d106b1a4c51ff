//! Writes for the watch loads. Each value begins with the time at which it was sent.

use std::{
    cell::Cell,
    sync::LazyLock,
    time::{Duration, Instant},
};

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::try_join_all;
use holdfast_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};
use tokio::time::sleep_until;

use super::Options;
use crate::{cluster::Cluster, wire};

/// The range of all keys that are written.
pub const PREFIX: (&str, &str) = ("load/", "load0");
/// The number of keys of one writer, which uses them in turn.
const KEYS: u64 = 2500;
/// The number of puts in a transaction of `churn`. The transaction has the same number of deletes.
const CHURN_PUTS: u64 = 50;

/// Converts an instant to the timestamp that values carry, in microseconds.
pub fn micros(at: Instant) -> u64 {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    at.saturating_duration_since(*EPOCH).as_micros() as u64
}

fn value(options: &Options) -> Bytes {
    let mut value = micros(Instant::now()).to_le_bytes().to_vec();
    value.resize(options.value_bytes.into(), b'v');
    value.into()
}

fn key(writer: usize, number: u64) -> Bytes {
    format!("{}{writer}/{:04}", PREFIX.0, number % KEYS).into()
}

/// Puts single keys for `options.duration`. Returns the number of events.
pub async fn puts(cluster: &Cluster, options: &Options) -> Result<u64> {
    let (writers, began) = (options.writers.get(), Instant::now());
    let write = async |writer: usize| {
        let connection = cluster.connect(writer).await?;
        let mut count = 0;
        while began.elapsed() < options.duration {
            if let Some(rate) = options.rate {
                let turn = count * writers as u64 + writer as u64;
                let due = began + Duration::from_secs_f64(turn as f64 / rate.get() as f64);
                sleep_until(due.into()).await;
            }
            let put = PutRequest {
                key: key(writer, count),
                value: value(options),
                ..Default::default()
            };
            connection.ask::<()>(wire::PUT, &put).await?;
            count += 1;
        }
        anyhow::Ok(count)
    };
    Ok(try_join_all((0..writers).map(write)).await?.iter().sum())
}

/// Creates and deletes keys until there are at least `options.events` events. Returns their number.
///
/// Each transaction puts new keys, then deletes those of the writer's previous transaction.
pub async fn churn(cluster: &Cluster, options: &Options) -> Result<u64> {
    let events = Cell::new(0);
    let write = async |writer: usize| {
        let connection = cluster.connect(writer).await?;
        let mut first = 0;
        while events.get() < options.events.get() {
            let value = value(options);
            let puts = (first..first + CHURN_PUTS).map(|number| {
                Request::RequestPut(PutRequest {
                    key: key(writer, number),
                    value: value.clone(),
                    ..Default::default()
                })
            });
            let deletes = (first.saturating_sub(CHURN_PUTS)..first).map(|number| {
                Request::RequestDeleteRange(DeleteRangeRequest {
                    key: key(writer, number),
                    ..Default::default()
                })
            });
            let ops = puts
                .chain(deletes)
                .map(|op| RequestOp { request: Some(op) });
            let txn = TxnRequest {
                success: ops.collect(),
                ..Default::default()
            };
            events.set(events.get() + txn.success.len() as u64);
            connection.ask::<()>(wire::TXN, &txn).await?;
            first += CHURN_PUTS;
        }
        anyhow::Ok(())
    };
    try_join_all((0..options.writers.get()).map(write)).await?;
    Ok(events.get())
}
