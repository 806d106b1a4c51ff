//! The clients of the simulated nodes. They run the harness's workload `register`, and record its history.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_client::{Compare, Delete, Get, Put, Txn};
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::NodeId,
};
use holdfast_jepsen::{
    history::{ClientEvent, Data, Event, History, Kind, Op, Reply, Value, Version, What},
    workload::{Generator, Settings, Workload},
};
use holdfast_proto::{
    command::{Command, answer::Result as Answer, command},
    etcdserverpb::{RangeResponse, ResponseHeader, response_op::Response},
};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{cluster::deadline, determinism::TICK, network::Network};

/// The number of keys in use. With few keys, most mistakes become visible to a read.
pub const KEYS: u64 = 8;
const WORKERS_PER_NODE: u64 = 2;

pub struct Clients {
    network: Arc<Network>,
    start: Instant,
    pub history: Mutex<History>,
}

impl Clients {
    pub fn new(network: Arc<Network>) -> Arc<Self> {
        Arc::new(Self {
            network,
            start: Instant::now(),
            history: Mutex::default(),
        })
    }

    /// Sends operations to every node until `end`.
    pub async fn work_until(self: &Arc<Self>, end: Instant) {
        let settings = Settings {
            workload: Workload::Register,
            seed: rand::random(),
            concurrency: WORKERS_PER_NODE * self.network.layout.zones.len() as u64,
            keys: KEYS,
            operations_per_key: 0,
            value_bytes: 0,
            timeout: Duration::MAX,
        };
        let workers = (0..settings.concurrency).map(|worker| {
            let (clients, mut generator) = (self.clone(), Generator::new(&settings, worker));
            holdfast_host::task::spawn(async move {
                while Instant::now() < end {
                    let (node, op) = (1 + worker / WORKERS_PER_NODE, generator.draw());
                    if let (kind, Some(reply)) = clients.send(node, &op, false).await {
                        generator.observe(&op, kind, &reply);
                    }
                    sleep(rand::random_range(1..80) * TICK).await;
                }
            })
        });
        futures_util::future::join_all(workers).await;
    }

    /// Sends one operation, and records it. `last` marks those that follow the end of all faults.
    pub async fn send(&self, node: NodeId, op: &Op, last: bool) -> (Kind, Option<Reply>) {
        let Some(process) = self.network.process(node) else {
            return (Kind::Fail, None);
        };
        let invocation = ClientEvent {
            // In a history, a process may do nothing after an unknown outcome. So each operation gets a new process id.
            process: self.history.lock().events.len() as u64,
            node,
            keyspace: 0,
            kind: Kind::Invoke,
            op: op.clone(),
            reply: None,
            error: None,
            last,
        };
        self.record(invocation.clone());
        let done = match op {
            Op::Read { key, .. } if rand::random_bool(0.2) => {
                read_with_limit(&process.group, *key).await
            }
            _ => execute(&process.group, op).await,
        };
        let arrives = self.network.runs(process.id);
        let done = if arrives {
            done
        } else {
            Err(GroupError::TimedOut)
        };
        let (kind, reply, error) = match done {
            Ok((kind, reply)) => (kind, Some(reply), None),
            Err(error) if error.effect_unknown() && !matches!(op, Op::Read { .. }) => {
                (Kind::Info, None, Some(error.to_string()))
            }
            Err(error) => (Kind::Fail, None, Some(error.to_string())),
        };
        self.record(ClientEvent {
            kind,
            reply: reply.clone(),
            error,
            ..invocation
        });
        (kind, reply)
    }

    fn record(&self, event: ClientEvent) {
        let events = &mut self.history.lock().events;
        let (index, time) = (events.len() as u64, self.start.elapsed().as_nanos() as u64);
        tracing::debug!(index, event.node, ?event.kind, ?event.op, ?event.reply, event.error);
        let what = What::Client(event);
        events.push(Event { index, time, what });
    }
}

/// Performs an operation on a group, as the KV service does.
pub async fn execute(group: &Group, op: &Op) -> Result<(Kind, Reply), GroupError> {
    let put = |key: &u64, value: &i64| Put::new(key.to_string(), value.to_string());
    let op = match op {
        Op::Read { key, .. } => {
            group.linearizable(deadline()).await?;
            return read_locally(group, *key);
        }
        Op::Write { key, value } => command::Op::Put(put(key, value).into_request()),
        Op::Delete { key } => command::Op::DeleteRange(Delete::new(key.to_string()).into_request()),
        Op::Cas { key, old, new } => {
            let txn = Txn::new()
                .when([Compare::value(key.to_string()).equal(old.to_string())])
                .and_then([put(key, new)])
                .or_else([Get::new(key.to_string())]);
            command::Op::Txn(txn.into_request())
        }
        other => unreachable!("the workload `register` has no {other:?}"),
    };
    Ok(match propose(group, op).await? {
        Some(Answer::Put(it)) => (Kind::Ok, reply(it.header, Data::None)),
        Some(Answer::DeleteRange(it)) => (Kind::Ok, reply(it.header, Data::Count(it.deleted))),
        Some(Answer::Txn(it)) => match &it.responses[0].response {
            Some(Response::ResponseRange(range)) => (Kind::Fail, reply(it.header, version(range))),
            _ => (Kind::Ok, reply(it.header, Data::None)),
        },
        other => panic!("a write was answered with {other:?}"),
    })
}

/// Proposes a write. Some get a retry id, so that the group repeats them after an unknown outcome.
pub async fn propose(group: &Group, op: command::Op) -> Result<Option<Answer>, GroupError> {
    let proposed = if rand::random_bool(0.3) {
        group
            .propose_own(&mut group.own_write(op), deadline())
            .await
    } else {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        group.propose(command, deadline()).await
    };
    Ok(proposed?.answer.result)
}

/// Waits for some time, and then reads with that time as the staleness limit. The wait and the read together must be
/// linearizable, as one operation.
async fn read_with_limit(group: &Group, key: u64) -> Result<(Kind, Reply), GroupError> {
    let limit = rand::random_range(1..100) * TICK;
    // Many events share one reading of the simulated clock, so wait a tick longer.
    sleep(limit + TICK).await;
    let fresh = group.no_staler_than(limit, deadline()).await;
    fresh.map_err(|too_stale| too_stale.why)?;
    read_locally(group, key)
}

fn read_locally(group: &Group, key: u64) -> Result<(Kind, Reply), GroupError> {
    let ((published, view), request) = (group.read(), Get::new(key.to_string()).into_request());
    let range = holdfast_mvcc::range(&view, published.revisions, &request);
    let range = range.map_err(|error| GroupError::Stopped(error.to_string()))?;
    Ok((Kind::Ok, reply(range.header, version(&range))))
}

fn reply(header: Option<ResponseHeader>, data: Data) -> Reply {
    let revision = header.expect("every answer has a header").revision;
    Reply { revision, data }
}

fn version(range: &RangeResponse) -> Data {
    Data::Version(range.kvs.first().map(|kv| {
        let number = String::from_utf8_lossy(&kv.value).parse();
        Version {
            value: Value::Number(number.expect("clients write only numbers")),
            create: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
        }
    }))
}
