//! The clients of the workloads `watch`, `lease` and `lock`. They run beside the workers of a run.
//!
//! Each keyspace gets one client of each kind per node, and at least three. Two more watchers change their node:
//! one on purpose, and one when `holdfast-client` fails over. After the load has stopped, the watchers
//! catch up and the leases run out. So no revision is made while the nodes are compared.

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
    team::Team,
    worker::{Asks, UNAVAILABLE_PAUSE, Worker, client},
};
use crate::{
    evidence::{keyspaces::Keyspace, progress::Stage},
    history::{
        ClientEvent, Data, NodeId, Op,
        call::{Answer, Call},
    },
    workload::{
        Workload,
        store::{Store, service::Service},
    },
};

/// Clients of each kind in a keyspace, at least.
const CLIENTS_MIN: usize = 3;
/// How long the clients may take to finish after the load has stopped.
const FINISH_WITHIN: Duration = Duration::from_secs(45);
/// The numbers that one client draws are this far apart. A keyspace has fewer clients.
const NUMBER_STEP: u64 = 1_000;

/// The running clients. One that could not finish says why.
pub(super) type Clients = JoinSet<Result<(), String>>;

/// One client. It has a connection to each node and uses one at a time.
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
pub(super) fn start(team: &Team<'_>, stop: &Receiver<bool>) -> Result<Clients, RunError> {
    let settings = &team.options.settings;
    let wanted =
        |workload| settings.workload == workload || team.options.beside.contains(&workload);
    let keys = |workload: Workload| {
        if settings.workload == workload {
            settings.keys
        } else {
            workload.default_keys()
        }
    };
    let count = team.nodes.len().max(CLIENTS_MIN);
    // More clients write less often, so the load of a run stays the same.
    let slowdown = (count * team.asked().len()).div_ceil(CLIENTS_MIN) as u32;
    let mut clients = Clients::new();
    for keyspace in team.asked() {
        let mut number = 0;
        let mut caller = |at: usize| {
            number += 1;
            Caller::new(team, keyspace, at % team.nodes.len(), number, stop.clone())
        };
        for at in 0..count {
            if wanted(Workload::Watch) {
                clients.spawn(watch::write(caller(at)?, keys(Workload::Watch), slowdown));
                clients.spawn(watch::follow(caller(at)?, watch::Style::Resident));
            }
            if wanted(Workload::Lease) {
                clients.spawn(lease::run(caller(at)?));
            }
            if wanted(Workload::Lock) {
                clients.spawn(lock::run(caller(at)?, keys(Workload::Lock), slowdown));
            }
        }
        if wanted(Workload::Watch) {
            clients.spawn(watch::follow(caller(0)?, watch::Style::Roaming));
            let resuming = caller(0)?.with_any_node(team, keyspace)?;
            clients.spawn(watch::follow(resuming, watch::Style::Resident));
        }
    }
    Ok(clients)
}

/// Waits for the clients after the load has stopped. Returns why some could not finish.
pub(super) async fn finish(
    clients: &mut Clients,
    stage: &Stage,
) -> Result<BTreeSet<String>, RunError> {
    if !clients.is_empty() {
        stage.enter("waiting until watches catch up and leases end");
    }
    let mut unfinished = BTreeSet::new();
    while let Some(ended) = clients.join_next().await {
        unfinished.extend(ended?.err());
    }
    Ok(unfinished)
}

impl Caller {
    fn new(
        team: &Team<'_>,
        keyspace: Option<&Keyspace>,
        at: usize,
        number: u64,
        stop: Receiver<bool>,
    ) -> Result<Self, RunError> {
        let settings = &team.options.settings;
        let store = |node| {
            let asks = Asks {
                node,
                keyspace,
                stock: number % 2 == 1 && keyspace.is_none(),
            };
            Ok::<_, RunError>(Store {
                client: client(team.nodes, asks, settings)?,
                prefix: team.options.prefix.clone(),
                value_bytes: 0,
                repeater: None,
            })
        };
        let name = keyspace.map(|keyspace| keyspace.name.as_str());
        let mut services = Vec::new();
        for node in team.nodes {
            let service = Service::new(store(Some(node))?, &node.endpoint, name, settings.timeout);
            services.push((node.id, service.map_err(RunError::Address)?));
        }
        let keyspace = keyspace.map_or(0, |keyspace| keyspace.id);
        Ok(Self {
            worker: Worker {
                process: team.processes.fresh(),
                node: team.nodes[at].id,
                keyspace,
                store: store(Some(&team.nodes[at]))?,
                recorder: team.recorder.clone(),
                processes: team.processes.clone(),
            },
            services,
            at,
            rng: StdRng::seed_from_u64(settings.seed ^ (keyspace << 48) ^ (number << 32)),
            number,
            stop,
            stopped_at: None,
        })
    }

    /// Lets `holdfast-client` choose the nodes for its watches.
    fn with_any_node(
        mut self,
        team: &Team<'_>,
        keyspace: Option<&Keyspace>,
    ) -> Result<Self, RunError> {
        let asks = Asks {
            node: None,
            keyspace,
            stock: false,
        };
        self.services.truncate(1);
        let (node, service) = &mut self.services[0];
        service.watch_with(client(team.nodes, asks, &team.options.settings)?);
        (*node, self.at, self.worker.node) = (0, 0, 0);
        Ok(self)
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
