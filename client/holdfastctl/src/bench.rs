//! `bench`: generates load and reports its rate and latency.
//!
//! The load is a closed loop: each of N workers sends its next request when the previous one is answered. Requests are
//! spread over the endpoints, through plain gRPC connections without retries, so the figures describe the server. Any
//! server with the etcd v3 API can be measured in the same way.
//!
//! ```text
//!  worker 0..N ─▶ wire (each in turn) ─▶ endpoint                  warm-up │ measured │ end
//!       └─ histogram of its own ─── merged at the end ─▶ ops/s, p50, p99, p99.9, errors
//!                         CPU time of --pids, read at the start and end of the measured part
//! ```

mod cpu;
mod keys;
mod report;
mod wire;
pub mod zones;

use std::{
    num::NonZero,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use hdrhistogram::Histogram;
use holdfast_client::{
    Bytes, Compare, Get, Put, Txn,
    proto::etcdserverpb::{PutRequest, RangeRequest, TxnRequest},
};
use holdfast_wire::{PUT, RANGE, TXN};
use rand::{Rng, RngExt, SeedableRng, rngs::SmallRng};
use tokio::{task::JoinHandle, time::timeout};
use tonic::{Code as GrpcCode, Status};

use crate::{
    args::{BenchArgs, Consistency, Global, Workload},
    exit::{Code, Failure, warn},
    output::Screen,
    signals::Signals,
};
use keys::Keys;
use report::Run;
use wire::Wire;

/// The histogram records longer latencies as this value.
const LATENCY_MAX_US: u64 = 600_000_000;
/// The number of writers that create the keys before gets are measured.
const PRELOAD_CONCURRENCY: usize = 64;
/// The interval between checks of whether all workers have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A worker pauses this long after a failed request, to avoid a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(2);

/// How long a worker of `fill` retries a key before the run is aborted.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);

/// The connections and request settings that the workers of all runs share.
struct Target {
    wires: Vec<Wire>,
    names: Keys,
    keys: u64,
    value: Bytes,
    serializable: bool,
    read_percent: u8,
    prev_kv: bool,
}

/// The progress of one run, shared by its workers.
struct Progress {
    begun: Instant,
    is_measured: AtomicBool,
    stop: AtomicBool,
    /// The next key that `fill` puts.
    next_key: AtomicU64,
    /// The time of the last measured response, in microseconds since the run began.
    last_us: AtomicU64,
    /// The longest time between two measured responses.
    stall_us: AtomicU64,
}

impl Progress {
    fn new() -> Self {
        Progress {
            begun: Instant::now(),
            is_measured: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            next_key: AtomicU64::new(0),
            last_us: AtomicU64::new(0),
            stall_us: AtomicU64::new(0),
        }
    }

    fn now_us(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }

    fn measure(&self) {
        self.last_us.store(self.now_us(), Ordering::Relaxed);
        self.is_measured.store(true, Ordering::Relaxed);
    }

    /// Updates the longest time without a response. Called for each response, and at the end of the run.
    fn answered(&self) {
        let now = self.now_us();
        let last = self.last_us.swap(now, Ordering::Relaxed);
        let gap = now.saturating_sub(last);
        if gap > self.stall_us.load(Ordering::Relaxed) {
            self.stall_us.fetch_max(gap, Ordering::Relaxed);
        }
    }

    fn stops(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn counts(&self) -> bool {
        self.is_measured.load(Ordering::Relaxed) && !self.stops()
    }
}

/// The latencies and errors of one worker in the measured part of a run.
struct Tally {
    latencies_us: Histogram<u64>,
    errors: u64,
    first_error: Option<Status>,
}

/// Returns the number of load threads. The default is low, because threads that share a connection block each other.
pub fn threads(args: Option<&BenchArgs>) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, NonZero::get);
    args.and_then(|args| args.threads)
        .map_or_else(|| (processors() / 4).max(1), usize::from)
}

pub async fn run(global: &Global, args: &BenchArgs, screen: &mut Screen) -> Result<Code, Failure> {
    if args.concurrency.is_empty() || args.concurrency.contains(&0) {
        return Err(Failure::usage("--concurrency must be above zero"));
    }
    let target = Arc::new(Target::new(global, args)?);
    // A first request checks that the cluster is reachable.
    let first = timeout(global.timeout, target.send(0, Op::Get, 0)).await;
    if let Err(status) = first.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
        eprintln!("holdfastctl: {}: {}", global.endpoints[0], status.message());
        return Ok(match status.code() {
            GrpcCode::Unavailable | GrpcCode::DeadlineExceeded => Code::Unreachable,
            _ => Code::Failed,
        });
    }
    target.names.check(global, args.overwrite).await?;
    let leftovers = target.names.leftovers();
    let signals = Signals::catch(&leftovers)?;
    let runs = measure_all(&target, args, &signals).await;
    let mut failed = false;
    if args.keep {
        warn(leftovers);
    } else if let Err(error) = target.names.delete(global).await {
        warn(format_args!("the cleanup failed: {error}; {leftovers}"));
        failed = true;
    }
    if let Some(code) = signals.received() {
        return Ok(code);
    }
    let runs = runs?;
    for run in &runs {
        if let Some(error) = &run.first_error {
            eprintln!("holdfastctl: first error: {error}");
        }
        failed |= run.operations == 0;
        if args.workload == Workload::Fill && run.operations < args.keys {
            let (done, keys) = (run.operations, args.keys);
            eprintln!("holdfastctl: {done} of {keys} keys were put; the run was aborted");
            failed = true;
        }
    }
    report::show(&runs, !args.pids.is_empty(), screen)?;
    Ok(if failed { Code::Failed } else { Code::Ok })
}

#[derive(Clone, Copy)]
enum Op {
    Put,
    Get,
    Txn,
}

impl Target {
    fn new(global: &Global, args: &BenchArgs) -> Result<Self, Failure> {
        let mut wires = Vec::new();
        for _ in 0..args.connections {
            for endpoint in &global.endpoints {
                wires.push(Wire::new(global, endpoint, global.keyspace.as_deref())?);
            }
        }
        let mut value = vec![0; args.value_size];
        SmallRng::seed_from_u64(args.seed).fill_bytes(&mut value);
        Ok(Self {
            wires,
            names: Keys::new(args.prefix.clone()),
            keys: args.keys,
            value: value.into(),
            serializable: args.consistency == Consistency::S,
            read_percent: args.read_percent,
            prev_kv: args.prev_kv,
        })
    }

    async fn send(&self, wire: usize, op: Op, key: u64) -> Result<(), Status> {
        let wire = &self.wires[wire % self.wires.len()];
        if !matches!(op, Op::Get) {
            self.names.note_write(key);
        }
        let key = self.names.key(key);
        match op {
            Op::Put => {
                let put = PutRequest {
                    key,
                    value: self.value.clone(),
                    prev_kv: self.prev_kv,
                    ..Default::default()
                };
                wire.call(PUT, &put).await
            }
            Op::Get => {
                let serializable = self.serializable;
                let get = RangeRequest {
                    key,
                    serializable,
                    ..Default::default()
                };
                wire.call(RANGE, &get).await
            }
            Op::Txn => wire.call(TXN, &self.txn(key)).await,
        }
    }

    /// Builds a transaction that writes the key in both branches. If the key is new, it also does a read.
    fn txn(&self, key: Bytes) -> TxnRequest {
        let put = || Put::new(key.clone(), self.value.clone());
        Txn::new()
            .when([Compare::version(key.clone()).greater(0)])
            .and_then([put()])
            .or_else::<holdfast_client::Op>([
                put().into(),
                Get::new(self.names.prefix.clone()).into(),
            ])
            .into_request()
    }
}

/// Puts every key once.
async fn preload(target: &Arc<Target>, signals: &Signals) -> Result<(), Failure> {
    let workers = (0..PRELOAD_CONCURRENCY as u64).map(|worker| {
        let (target, signals) = (target.clone(), signals.clone());
        tokio::spawn(async move {
            let keys = (worker..target.keys).step_by(PRELOAD_CONCURRENCY);
            for key in keys.take_while(|_| signals.received().is_none()) {
                target.send(worker as usize, Op::Put, key).await?;
            }
            Ok::<(), Status>(())
        })
    });
    for result in join_all(workers).await {
        result.map_err(std::io::Error::other)?.map_err(|status| {
            let message = format!("cannot create the keys: {}", status.message());
            std::io::Error::other(message)
        })?;
    }
    Ok(())
}

/// Makes one run for each concurrency. All workers have ended when it returns, even after an error or a signal, so
/// that no write follows the cleanup.
async fn measure_all(
    target: &Arc<Target>,
    args: &BenchArgs,
    signals: &Signals,
) -> Result<Vec<Run>, Failure> {
    if matches!(args.workload, Workload::Get | Workload::Mixed) {
        preload(target, signals).await?;
    }
    let mut runs = Vec::new();
    for &concurrency in &args.concurrency {
        if signals.received().is_none() {
            runs.push(measure(target, args, concurrency, signals).await?);
        }
    }
    Ok(runs)
}

async fn measure(
    target: &Arc<Target>,
    args: &BenchArgs,
    concurrency: usize,
    signals: &Signals,
) -> Result<Run, Failure> {
    let progress = Arc::new(Progress::new());
    let workload = args.workload;
    let fills = workload == Workload::Fill;
    let mut cpu_before = Ok(cpu::used(&args.pids)?);
    if fills {
        progress.measure();
    }
    let workers: Vec<_> = (0..concurrency)
        .map(|worker| {
            let (target, progress) = (target.clone(), progress.clone());
            let rng = SmallRng::seed_from_u64(args.seed ^ (worker as u64) << 32);
            tokio::spawn(async move {
                if fills {
                    fill(target, worker, progress).await
                } else {
                    work(target, workload, worker, rng, progress).await
                }
            })
        })
        .collect();
    let mut begun = progress.begun;
    if fills {
        while signals.received().is_none() && !workers.iter().all(JoinHandle::is_finished) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        progress.stop.store(true, Ordering::Relaxed);
    } else {
        signals.race(tokio::time::sleep(args.warmup)).await;
        cpu_before = cpu::used(&args.pids);
        begun = Instant::now();
        progress.measure();
        signals.race(tokio::time::sleep(args.duration)).await;
        progress.stop.store(true, Ordering::Relaxed);
        progress.answered();
    }
    let took = begun.elapsed();
    let cpu_after = cpu::used(&args.pids);
    let mut total = Tally::new();
    for worker in workers {
        let tally = worker.await.map_err(std::io::Error::other)?;
        total.add(tally)?;
    }
    Ok(Run {
        workload,
        concurrency,
        took,
        operations: total.latencies_us.len(),
        latencies_us: total.latencies_us,
        stall: Duration::from_micros(progress.stall_us.load(Ordering::Relaxed)),
        errors: total.errors,
        first_error: total.first_error.map(|status| status.to_string()),
        cpu: cpu_after?.saturating_sub(cpu_before?),
    })
}

impl Tally {
    fn new() -> Self {
        let latencies_us =
            Histogram::new_with_max(LATENCY_MAX_US, 3).expect("three digits up to the bound");
        Self {
            latencies_us,
            errors: 0,
            first_error: None,
        }
    }

    fn answered(&mut self, begun: Instant) {
        let took_us = begun.elapsed().as_micros() as u64;
        self.latencies_us.saturating_record(took_us.max(1));
    }

    fn add(&mut self, other: Tally) -> Result<(), Failure> {
        let added = self.latencies_us.add(&other.latencies_us);
        added.map_err(std::io::Error::other)?;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error);
        Ok(())
    }

    fn failed(&mut self, status: Status) {
        self.errors += 1;
        self.first_error.get_or_insert(status);
    }
}

async fn work(
    target: Arc<Target>,
    workload: Workload,
    worker: usize,
    mut rng: SmallRng,
    progress: Arc<Progress>,
) -> Tally {
    let mut tally = Tally::new();
    // Every worker uses all endpoints in turn, so even a single worker measures all of them.
    for wire in worker.. {
        if progress.stops() {
            break;
        }
        let op = match workload {
            Workload::Put | Workload::Fill => Op::Put,
            Workload::Get => Op::Get,
            Workload::Txn => Op::Txn,
            Workload::Mixed if rng.random_range(0..100) < target.read_percent => Op::Get,
            Workload::Mixed => Op::Put,
        };
        let key = rng.random_range(0..target.keys);
        let begun = Instant::now();
        let result = target.send(wire, op, key).await;
        // A request counts if it ends in the measured part, even if it began in the warm-up.
        let counted = progress.counts();
        match result {
            Ok(()) if counted => {
                tally.answered(begun);
                progress.answered();
            }
            Ok(()) => {}
            Err(status) => {
                if counted {
                    tally.failed(status);
                }
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
    tally
}

/// Takes the next unwritten key and puts it, until no key is left.
async fn fill(target: Arc<Target>, worker: usize, progress: Arc<Progress>) -> Tally {
    let mut tally = Tally::new();
    let mut wire = worker;
    while !progress.stops() {
        let key = progress.next_key.fetch_add(1, Ordering::Relaxed);
        if key >= target.keys {
            break;
        }
        let first = Instant::now();
        loop {
            let begun = Instant::now();
            let result = target.send(wire, Op::Put, key).await;
            wire += 1;
            match result {
                Ok(()) => {
                    tally.answered(begun);
                    progress.answered();
                    break;
                }
                Err(status) => {
                    tally.failed(status);
                    if first.elapsed() > RETRY_TIME_MAX {
                        progress.stop.store(true, Ordering::Relaxed);
                    }
                    if progress.stops() {
                        return tally;
                    }
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
    }
    tally
}
