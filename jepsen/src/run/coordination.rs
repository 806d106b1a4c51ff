//! The clients of the workloads `watch`, `lease` and `lock`. They run beside the workers of a run.
//!
//! Each keyspace gets three clients of each kind, on different nodes, and one watcher per node. Two more watchers
//! change their node: one on purpose, and one when `holdfast-client` fails over. After the load has stopped, the
//! watchers catch up and the leases run out. So no revision is made while the nodes are compared.

mod lease;
mod lock;
mod watch;

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    sync::watch::Receiver,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    RunError,
    clients::Clients,
    worker::{Asks, UNAVAILABLE_PAUSE, Worker, client},
};
use crate::{
    cluster::Node,
    evidence::{keyspaces::Keyspace, progress::Stage},
    history::{
        ClientEvent, Data, KeyspaceId, NodeId, Op,
        call::{Answer, Call},
    },
    workload::{
        Workload,
        store::{Store, service::Service},
    },
};

/// Clients of each kind in a keyspace.
const CLIENTS: usize = 3;
/// How long the clients may take to finish after the load has stopped.
const FINISH_WITHIN: Duration = Duration::from_secs(45);
/// The numbers that one client draws are this far apart. A keyspace has fewer clients.
const NUMBER_STEP: u64 = 1_000;

/// The tasks of the running clients. One that could not finish says why.
pub(super) type Tasks = JoinSet<Result<(), String>>;

/// One client. It asks one node at a time.
struct Caller {
    worker: Worker,
    services: Vec<(NodeId, Service)>,
    /// Position in `services` of the node in use.
    at: usize,
    rng: StdRng,
    /// The number that it drew last.
    number: u64,
    stop: Receiver<bool>,
    /// When it noticed that the load has stopped.
    stopped_at: Option<Instant>,
}

/// Starts the clients of those workloads of a run that have their own.
pub(super) fn start(clients: &Clients<'_>, stop: &Receiver<bool>) -> Result<Tasks, RunError> {
    let settings = &clients.options.settings;
    let wanted =
        |workload| settings.workload == workload || clients.options.beside.contains(&workload);
    let keys = |workload: Workload| {
        if settings.workload == workload {
            settings.keys
        } else {
            workload.default_keys()
        }
    };
    // With more keyspaces, each client writes less often. So the load of a run stays the same.
    let slowdown = clients.asked().len() as u32;
    let nodes = clients.nodes.len();
    let mut tasks = Tasks::new();
    for keyspace in clients.asked() {
        let connections = connect(clients, keyspace)?;
        let id = keyspace.map_or(0, |keyspace| keyspace.id);
        let mut number = 0;
        let mut caller = |services: &[(NodeId, Service)], at: usize| {
            number += 1;
            Caller::new(
                clients,
                id,
                services,
                at % services.len(),
                number,
                stop.clone(),
            )
        };
        for rank in 0..CLIENTS {
            let at = rank * nodes.max(CLIENTS) / CLIENTS + id as usize;
            if wanted(Workload::Watch) {
                tasks.spawn(watch::write(
                    caller(&connections, at),
                    keys(Workload::Watch),
                    slowdown,
                ));
            }
            if wanted(Workload::Lease) {
                tasks.spawn(lease::run(caller(&connections, at)));
            }
            if wanted(Workload::Lock) {
                tasks.spawn(lock::run(
                    caller(&connections, at),
                    keys(Workload::Lock),
                    slowdown,
                ));
            }
        }
        if wanted(Workload::Watch) {
            for at in 0..nodes {
                tasks.spawn(watch::follow(
                    caller(&connections, at),
                    watch::Style::Resident,
                ));
            }
            tasks.spawn(watch::follow(
                caller(&connections, 0),
                watch::Style::Roaming,
            ));
            let asks = Asks {
                node: None,
                keyspace,
                stock: false,
            };
            let mut resuming = connections[0].1.share();
            resuming.watch_with(client(clients.nodes, asks, settings)?);
            tasks.spawn(watch::follow(
                caller(&[(0, resuming)], 0),
                watch::Style::Resident,
            ));
        }
    }
    Ok(tasks)
}

/// The connections of a keyspace to each node. Its clients share them, because a node may accept only a few.
fn connect(
    clients: &Clients<'_>,
    keyspace: Option<&Keyspace>,
) -> Result<Vec<(NodeId, Service)>, RunError> {
    let settings = &clients.options.settings;
    let name = keyspace.map(|keyspace| keyspace.name.as_str());
    let connect = |node: &Node| {
        let asks = Asks {
            node: Some(node),
            keyspace,
            stock: node.id % 2 == 1 && keyspace.is_none(),
        };
        let store = Store {
            client: client(clients.nodes, asks, settings)?,
            prefix: clients.options.prefix.clone(),
            value_bytes: 0,
            repeater: None,
        };
        let service = Service::new(store, &node.endpoint, name, settings.timeout);
        Ok((node.id, service.map_err(RunError::Address)?))
    };
    clients.nodes.iter().map(connect).collect()
}

/// Waits for the clients after the load has stopped. Returns why some could not finish.
pub(super) async fn finish(tasks: &mut Tasks, stage: &Stage) -> Result<BTreeSet<String>, RunError> {
    if !tasks.is_empty() {
        stage.enter("waiting until watches catch up and leases end");
    }
    let mut unfinished = BTreeSet::new();
    while let Some(ended) = tasks.join_next().await {
        unfinished.extend(ended?.err());
    }
    Ok(unfinished)
}

impl Caller {
    fn new(
        clients: &Clients<'_>,
        keyspace: KeyspaceId,
        services: &[(NodeId, Service)],
        at: usize,
        number: u64,
        stop: Receiver<bool>,
    ) -> Self {
        let (node, service) = &services[at];
        let seed = clients.options.settings.seed ^ (keyspace << 48) ^ (number << 32);
        let shared = services
            .iter()
            .map(|(node, service)| (*node, service.share()));
        Self {
            worker: Worker {
                process: clients.processes.fresh(),
                node: *node,
                keyspace,
                store: service.store().clone(),
                recorder: clients.recorder.clone(),
                processes: clients.processes.clone(),
            },
            services: shared.collect(),
            at,
            rng: StdRng::seed_from_u64(seed),
            number,
            stop,
            stopped_at: None,
        }
    }

    /// Makes a call and records it. Returns the completion.
    async fn call(&mut self, call: Call) -> ClientEvent {
        let op = Op::Coordinate(call.clone());
        self.worker.invoke(&op, false);
        let done = self.services[self.at].1.execute(&call).await;
        let unavailable = done.unavailable;
        let completion = self.worker.complete(&op, false, done);
        if unavailable {
            sleep(UNAVAILABLE_PAUSE).await;
        }
        completion
    }

    /// Goes on with the next node.
    fn move_on(&mut self) {
        self.services[self.at].1.close_watch();
        self.at = (self.at + 1) % self.services.len();
        self.worker.node = self.services[self.at].0;
    }

    /// A number that no other call of this keyspace has used.
    fn fresh(&mut self) -> u64 {
        self.number += NUMBER_STEP;
        self.number
    }

    /// A random time between two numbers of milliseconds.
    fn millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(from..to))
    }

    fn is_stopped(&mut self) -> bool {
        if self.stopped_at.is_none() && *self.stop.borrow() {
            self.stopped_at = Some(Instant::now());
        }
        self.stopped_at.is_some()
    }

    fn is_stopped_for(&mut self, time: Duration) -> bool {
        self.is_stopped() && self.stopped_at.is_some_and(|at| at.elapsed() > time)
    }

    /// Whether the time to finish is over.
    fn is_late(&mut self) -> bool {
        self.is_stopped_for(FINISH_WITHIN)
    }
}

/// The answer in a completion, if it has one.
fn answer(completion: &ClientEvent) -> Option<&Answer> {
    match &completion.reply.as_ref()?.data {
        Data::Call(answer) => Some(answer),
        _ => None,
    }
}
