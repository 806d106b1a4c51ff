//! The loads of `neighbours`. Each worker makes one call at a time, and repeats none.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use futures_util::future::join_all;
use holdfast_proto::{
    etcdserverpb::{
        DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse,
        RequestOp, TxnRequest, request_op::Request,
    },
    metadata::KEYSPACE,
};
use holdfast_tls::Dialer;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    runtime::Builder,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::wire::{self, Connection};

/// The keys of one list or one range delete.
const FOLDER_KEYS: usize = 2_000;
const TXN_PUTS: usize = 100;
const QUIET_PAUSE: Duration = Duration::from_millis(10);
/// Longer than the server's own timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A keyspace, and the nodes of its cluster.
#[derive(Clone)]
pub struct Target {
    pub addresses: Vec<String>,
    pub keyspace: &'static str,
}

impl Target {
    async fn connect(&self) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for address in &self.addresses {
            let connection = Connection::open(address, &Dialer::Plain).await?;
            connections.push(connection.with_header(KEYSPACE, self.keyspace)?);
        }
        Ok(connections)
    }
}

/// The measured part of a round.
#[derive(Clone, Copy)]
pub struct Period {
    begin: Instant,
    end: Instant,
}

impl Period {
    pub fn after_warm_up(duration: Duration) -> Self {
        let begin = Instant::now() + duration / 4;
        let end = begin + duration;
        Self { begin, end }
    }
}

/// The results of the calls of one load.
#[derive(Default)]
pub struct Calls {
    /// The latencies of the calls that began in the measured period, and succeeded.
    pub latencies_ms: Vec<f64>,
    /// The errors, also those of the warm-up.
    pub failures: Vec<String>,
}

impl Calls {
    pub fn add(&mut self, other: Self) {
        self.latencies_ms.extend(other.latencies_ms);
        self.failures.extend(other.failures);
    }
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Neighbour {
    /// 256 writers of 256 B
    Small,
    /// 64 writers of 100 KB
    Medium,
    /// 32 writers of 1 MB
    Large,
    /// 16 clients that list 2,000 keys
    Lists,
    /// 8 clients that write 2,000 keys, and delete them as one range
    Deletes,
}

impl Neighbour {
    pub fn title(self) -> &'static str {
        match self {
            Self::Small => "256 writers of 256 B",
            Self::Medium => "64 writers of 100 KB",
            Self::Large => "32 writers of 1 MB",
            Self::Lists => "16 lists of 2,000 keys",
            Self::Deletes => "8 fills and deletes of 2,000 keys",
        }
    }

    fn workers(self) -> usize {
        match self {
            Self::Small => 256,
            Self::Medium => 64,
            Self::Large => 32,
            Self::Lists => 16,
            Self::Deletes => 8,
        }
    }

    /// Returns a value that cannot be compressed.
    fn value(self) -> Bytes {
        let bytes = match self {
            Self::Small | Self::Lists | Self::Deletes => 256,
            Self::Medium => 100_000,
            Self::Large => 1_000_000,
        };
        let mut value = vec![0_u8; bytes];
        StdRng::seed_from_u64(1).fill(&mut value[..]);
        value.into()
    }

    /// Writes the keys that the load reads.
    pub async fn prepare(self, target: &Target) -> Result<()> {
        if self == Self::Lists {
            fill(&target.connect().await?[0], 0, &self.value()).await?;
        }
        Ok(())
    }

    /// Runs the load on a thread of its own, so that the quiet calls do not wait for it in this program.
    pub async fn run(self, target: &Target, period: Period) -> Result<Calls> {
        let target = target.clone();
        let load = move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(self.run_workers(&target, period))
        };
        spawn_blocking(load).await?
    }

    async fn run_workers(self, target: &Target, period: Period) -> Result<Calls> {
        let (connections, value) = (target.connect().await?, self.value());
        let workers = (0..self.workers()).map(|worker| {
            let (connection, value) = (&connections[worker % connections.len()], &value);
            repeat(period, None, move |number| {
                self.call(connection, worker, number, value)
            })
        });
        let mut all = Calls::default();
        for calls in join_all(workers).await {
            all.add(calls);
        }
        Ok(all)
    }

    async fn call(
        self,
        connection: &Connection,
        worker: usize,
        number: usize,
        value: &Bytes,
    ) -> Result<()> {
        let keys = match self {
            Self::Small | Self::Medium | Self::Large => {
                return Ok(connection
                    .ask(wire::PUT, &put(worker, number, value))
                    .await?);
            }
            Self::Lists => {
                let (key, range_end) = range_of(0);
                let list = RangeRequest {
                    key,
                    range_end,
                    ..Default::default()
                };
                let answer: RangeResponse = connection.ask(wire::RANGE, &list).await?;
                answer.kvs.len()
            }
            Self::Deletes => {
                fill(connection, worker, value).await?;
                let (key, range_end) = range_of(worker);
                let delete = DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: false,
                };
                let answer: DeleteRangeResponse = connection.ask(wire::DELETE, &delete).await?;
                answer.deleted as usize
            }
        };
        ensure!(keys == FOLDER_KEYS, "the range had {keys} keys");
        Ok(())
    }
}

/// Puts small values with pauses, through each node in turn.
pub async fn quiet(target: &Target, period: Period) -> Result<Calls> {
    let (connections, value) = (target.connect().await?, Neighbour::Small.value());
    let call = |number: usize| {
        Neighbour::Small.call(&connections[number % connections.len()], 0, number, &value)
    };
    Ok(repeat(period, Some(QUIET_PAUSE), call).await)
}

/// Makes numbered calls until the period ends or a call fails.
async fn repeat<F: Future<Output = Result<()>>>(
    period: Period,
    pause: Option<Duration>,
    call: impl Fn(usize) -> F,
) -> Calls {
    let mut calls = Calls::default();
    for number in (0..).take_while(|_| Instant::now() < period.end) {
        let sent = Instant::now();
        let answer = timeout(CALL_TIMEOUT, call(number)).await;
        if let Err(error) | Ok(Err(error)) = answer.context("no answer") {
            calls.failures.push(format!("{error:#}"));
            break;
        }
        if sent >= period.begin {
            calls.latencies_ms.push(sent.elapsed().as_secs_f64() * 1e3);
        }
        if let Some(pause) = pause {
            sleep(pause).await;
        }
    }
    calls
}

fn range_of(folder: usize) -> (Bytes, Bytes) {
    (format!("{folder}/").into(), format!("{folder}0").into())
}

fn put(folder: usize, number: usize, value: &Bytes) -> PutRequest {
    PutRequest {
        key: format!("{folder}/{}", number % FOLDER_KEYS).into(),
        value: value.clone(),
        ..Default::default()
    }
}

async fn fill(connection: &Connection, folder: usize, value: &Bytes) -> Result<()> {
    for first in (0..FOLDER_KEYS).step_by(TXN_PUTS) {
        let puts = (first..first + TXN_PUTS).map(|number| RequestOp {
            request: Some(Request::RequestPut(put(folder, number, value))),
        });
        let txn = TxnRequest {
            success: puts.collect(),
            ..Default::default()
        };
        connection.ask::<()>(wire::TXN, &txn).await?;
    }
    Ok(())
}
