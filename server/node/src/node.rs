//! The node: creates and connects all parts at the start, and stops them at shutdown.
//!
//! ```text
//!   start     data directory (lock) ─▶ detector ─▶ peer server ─▶ client server ─▶ log, state ─▶ groups
//!                                                                   introductions ─────────────────┘ let it vote
//!   shutdown  hand over leaderships ─▶ client server ─▶ groups ─▶ detector ─▶ peer server ─▶ state ─▶ log
//! ```
//!
//! The servers listen before the groups run, because peers need an answer to their introductions. Clients wait until the
//! node can answer ([`client_port`]).

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Instant};

use futures_util::future::BoxFuture;
use holdfast_access::Tokens;
use holdfast_api::{
    Access, AccessError, FirstRestore, Forwarder, LargeReads, MetricsPort, PortState, Replicas,
    ServiceContext, WatchBudget, own_cluster, serve_clients, serve_forwarded,
};
use holdfast_archiver::{BackupError, Backups, Recipients};
use holdfast_config::Config;
use holdfast_consensus::{
    group::{Failover, MemberVersions},
    raft::{GroupId, VersionCache},
};
use holdfast_controller::{
    membership::Membership,
    placement::{local_view::LocalView, observe::Observer, reports::Reports},
};
use holdfast_detector::{Detector, Suspicions, Watched};
use holdfast_host::{Cause, StallMonitor, disk_space::DiskSpace};
use holdfast_integrity::Integrity;
use holdfast_keyspace::{Keyspaces, Registry};
use holdfast_monitor::{Monitor, Sources, traces::Traces};
use holdfast_net::{Serving, tls::NodeTls};
use holdfast_store::state::Database;
use holdfast_transport::{
    GrpcTransport, Participation, PeerPort, PeerServer, Sender, evidence::Examiner, leader_poll,
    participation::DetectorTrust, reachability::watch, roster_exchange::Gossip, trust::Trust,
};
use holdfast_wal::Log;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle};

use self::{assigned::Assigned, error::RunError, groups::OpenState, starting::Starts};
use crate::{descriptors, limits};

mod admission;
mod announce;
mod assigned;
mod client_port;
mod disk_space;
mod error;
mod etcd_import;
mod follow_roster;
mod forcing;
mod founding;
mod groups;
mod joining;
mod leaving;
mod lifecycle;
mod live_copies;
mod lost_files;
mod lost_state;
mod opening;
mod quarantine;
mod quota;
mod recorded_tls;
mod refusals;
mod renaming;
mod shutdown;
mod stale_rights;
mod standing;
mod starting;
mod stop_tasks;
mod stopped;
mod stopping;
mod surroundings;

pub use self::error::{NodeFailure, StartError};
pub use self::{forcing::ForceMarker, stopped::StoppedNode};

/// A running node.
pub struct Node {
    context: Arc<ServiceContext>,
    clients: Serving,
    peers: Serving,
    _metrics: MetricsPort,
    /// Polls peers for the groups that they lead, and logs changes of their reachability.
    watching: JoinHandle<()>,
    /// Reports to the stall monitor that the event loop is running.
    beating: JoinHandle<()>,
    /// Stopped after the groups, because its goodbye message tells peers that this node leads no group.
    detector: Detector,
    /// Starts elections in groups whose leader has failed.
    failing_over: JoinHandle<()>,
    /// Joins the cluster, and then follows changes of its members.
    joining: JoinHandle<()>,
    inner: Arc<Inner>,
}

/// The state that the node shares with its background tasks.
struct Inner {
    context: Arc<ServiceContext>,
    transport: Arc<GrpcTransport>,
    versions: Arc<MemberVersions>,
    suspicions: watch::Receiver<Arc<Suspicions>>,
    failover: Arc<Failover>,
    /// Closed last at shutdown, because the groups write to it.
    log: Mutex<Option<Log>>,
    database: Mutex<Option<Database>>,
    /// The state stores of the groups that are running, starting or stopped.
    states: Mutex<BTreeMap<GroupId, OpenState>>,
    /// The lock for creating, stopping and dropping groups. Take it before `states`.
    owned: lifecycle::Changing,
    starts: Starts,
    disk_space: Arc<DiskSpace>,
    version_cache: Arc<VersionCache>,
    failed: watch::Sender<Option<NodeFailure>>,
    /// Detects a stalled log, state machine or event loop on this node.
    stall_monitor: Arc<StallMonitor>,
}

impl Node {
    /// Starts a node. The node answers probes at once, and votes as soon as its peers have accepted its data.
    // An `async fn` is compiled in the crate that polls it. The box keeps the program from compiling
    // most of this crate a second time.
    #[inline(never)]
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::assemble(config))
    }

    /// Checks that the certificates and keys in a configuration can be loaded. Changes nothing.
    pub fn check(config: &Config) -> Result<(), StartError> {
        NodeTls::load(config)?.check()?;
        Tokens::load(&config.auth).map_err(AccessError::from)?;
        Recipients::parse(config.backup.keys()).map_err(BackupError::from)?;
        FirstRestore::of(&config.restore).map_err(StartError::Restore)?;
        Ok(())
    }

    /// Returns whether a data directory belongs to a member that knows its cluster, so that it needs no list of founders.
    pub fn is_member(data_dir: &Path) -> bool {
        holdfast_identity::DataDir::knows_members(data_dir) || etcd_import::is_due(data_dir)
    }

    async fn assemble(mut config: Config) -> Result<Self, StartError> {
        let tls = Arc::new(NodeTls::load(&config)?);
        let first_restore = FirstRestore::of(&config.restore).map_err(StartError::Restore)?;
        let metrics = MetricsPort::open(&config, client_port::metrics_tls(&config)?).await?;
        let (data, import) = etcd_import::open_data_dir(&mut config, &tls, &metrics).await?;
        let of_etcd = import.as_ref().map(|it| it.first_restore(data.path()));
        let members = Arc::new(founding::members_at_start(&mut config, &data)?);
        let tls = recorded_tls::apply(&mut config, tls)?;
        tls.keep_revocations_in(data.path())?;
        let identity = data.identity();
        // The cluster may have assigned an id other than the configured one. A joining node also learns the cluster
        // name.
        config.node.id = identity.node_id;
        config.cluster.name.clone_from(&identity.cluster_name);
        let roster = members.now();
        let outward = watch::Sender::default();
        let sender = Sender {
            cluster_id: identity.founding_id,
            node_id: identity.node_id,
            incarnation: identity.incarnation,
            process_id: rand::random_range(1..=u64::MAX),
        };
        let queue_max = config.limits.forward_queue_requests_max;
        let trust = Trust::new(&tls, members.clone());
        if let Some(problem) = trust.own_problem(identity.node_id) {
            tracing::error!("{problem}");
        }
        let transport = Arc::new(GrpcTransport::new(
            sender,
            limits::PEER_CONNECT_MAX,
            queue_max,
            outward.subscribe(),
            trust.clone(),
        ));
        transport.set_peers(follow_roster::connected_peers(&config, &roster))?;
        let stall_monitor = Arc::new(StallMonitor::default());
        let keyspaces = Arc::new(Keyspaces::default());
        let registry = Arc::new(Registry::new(
            identity.node_id,
            keyspaces.clone(),
            members.clone(),
        ));
        let own = standing::own(&config, sender, &data);
        let (standing, actions) = Participation::start(
            own,
            outward,
            registry.clone(),
            keyspaces.clone(),
            transport.clone(),
        );
        let detector_trust = DetectorTrust(trust.clone(), standing.clone());
        let watched = Watched {
            cluster_id: identity.founding_id,
            me: identity.node_id,
            boot: sender.process_id,
            peers: follow_roster::watched_peers(&config, &roster),
            names: transport.names.clone(),
            trust: Some(Arc::new(detector_trust)),
        };
        let detector = Detector::start(watched, stall_monitor.clone())?;
        transport.follow_round_trips(detector.reporter());
        let backups = Backups::new(&config.backup, keyspaces.clone(), registry.clone())?;
        let here = LocalView::new(identity.node_id, keyspaces.clone(), detector.reporter());
        let here = Arc::new(here);
        let started = Instant::now();
        let placement = Arc::new(Reports {
            node: identity.node_id,
            here: here.clone(),
            registry: registry.clone(),
            peers: transport.clone(),
            observer: Arc::new(Observer {
                node: identity.node_id,
                config: config.placement.clone(),
                members: members.clone(),
                reporter: detector.reporter(),
                started,
            }),
        });
        let access = Access::new(&config, registry.clone(), standing.subscribe())?;
        let gossip = Arc::new(Gossip {
            audit: access.audit.clone(),
            sender,
            peer_url: config.node.advertise_peer_url.clone(),
            participation: standing.clone(),
            examiner: Examiner::new(data.clone(), standing.clone()),
            is_url_recorded: false.into(),
            transport: transport.clone(),
            membership: Arc::new(Membership {
                cluster_name: config.cluster.name.clone(),
                founding_id: identity.founding_id,
                registry: registry.clone(),
                placement: placement.clone(),
                readiness: Default::default(),
            }),
        });
        let integrity = Integrity::open(identity.node_id, keyspaces.clone(), data.path());
        let integrity = Arc::new(integrity.map_err(StartError::Quarantine)?);
        let sources = Sources {
            node: identity.node_id,
            keyspaces: keyspaces.clone(),
            registry: registry.clone(),
            membership: gossip.membership.clone(),
            reporter: detector.reporter(),
            suspicions: detector.suspicions(),
            integrity: integrity.clone(),
            backups: backups.clone(),
            peers: transport.clone(),
            data_dir: data.path().to_owned(),
        };
        let memory = config.memory();
        let (config, access) = (Arc::new(config), Arc::new(access));
        let reads = Arc::new(LargeReads::new(&memory));
        let replicas = Arc::new(Replicas {
            config: config.clone(),
            keyspaces: keyspaces.clone(),
            registry: registry.clone(),
            standing: standing.clone(),
            reporter: detector.reporter(),
        });
        let reporter = detector.reporter();
        let failover = Failover::new(
            identity.node_id,
            transport.clone(),
            detector.suspicions(),
            Box::new(move || reporter.round_trips()),
        );
        let forwarder = Forwarder::new(
            transport.clone(),
            replicas.clone(),
            access.clone(),
            reads.clone(),
            integrity.clone(),
            failover.clone(),
        );
        let context = Arc::new(ServiceContext {
            integrity,
            replicas,
            monitor: Arc::new(Monitor::new(sources, Traces::new(&config)?)),
            access,
            config,
            data: data.clone(),
            keyspaces,
            reporter: detector.reporter(),
            port: Arc::new(PortState::new(standing.subscribe())),
            standing,
            stopping: watch::channel(false).0,
            lifecycle: Arc::default(),
            registry,
            placement,
            membership: gossip.membership.clone(),
            gossip: gossip.clone(),
            started,
            reads,
            metrics: Default::default(),
            forwarder: Arc::new(forwarder),
            watches: Arc::new(WatchBudget::new(&memory)),
            backups,
            tls: tls.clone(),
        });
        let first_restore =
            FirstRestore::hold_clients(of_etcd.or(first_restore), own_cluster(&context));
        // Count the groups, including `system`. Also count `default` at the first start, when it is not assigned yet.
        let groups = 1 + Assigned::read(data.path())?.groups().count().max(1);
        let shares = descriptors::take(&context.config, roster.nodes().count(), groups);
        let versions = MemberVersions::new(identity.node_id);
        follow_roster::follow_features(&versions, &roster);
        let suspicions = detector.suspicions();
        let peer_server = PeerServer::new(gossip, here, versions.clone(), trust, failover.clone())
            .with_traces(context.monitor.traces.clone());
        let peers = serve_forwarded(PeerPort::new(peer_server), &context)
            .with_import(import.as_ref().map(|it| it.answer()), &tls.peers)
            .serve(
                context.config.node.clone(),
                (shares.peers_max, context.config.memory().peer_window),
                tls.peers.clone(),
                detector.connection_sender(),
            )
            .await?;
        let clients = serve_clients(context.clone(), shares.clients_max).await?;
        metrics.report_on(&context);
        announce::announce(&context);
        let beating = holdfast_host::task::spawn(beat(stall_monitor.clone()));
        let watching = holdfast_host::task::spawn({
            let (transport, keyspaces) = (transport.clone(), context.keyspaces.clone());
            let leaders = leader_poll::follow(transport.clone(), keyspaces);
            async move { tokio::join!(leaders, watch(transport)).0 }
        });
        let failing_over = holdfast_host::task::spawn(failover.clone().run());
        let inner = Arc::new(Inner {
            context: context.clone(),
            transport,
            versions,
            suspicions,
            failover,
            log: Mutex::new(None),
            database: Mutex::default(),
            states: Mutex::default(),
            owned: lifecycle::Changing::default(),
            starts: Starts::default(),
            disk_space: Arc::new(DiskSpace::new(context.config.storage.reserve_bytes)),
            version_cache: Arc::new(VersionCache::new(memory.version_cache)),
            failed: watch::channel(None).0,
            stall_monitor,
        });
        let handle = lifecycle::Handle(Arc::downgrade(&inner));
        context.set_lifecycle(Arc::new(handle));
        let joining = holdfast_host::task::spawn({
            let (inner, peer_list) = (inner.clone(), detector.peer_list());
            async move {
                tokio::join!(
                    inner.clone().join(),
                    inner.follow_members(peer_list),
                    inner.follow_standing(actions),
                    inner.report_able_to_answer(),
                    tls.follow_files(|| inner.transport.trust.client_warning()),
                    inner.context.access.follow(&inner.context.config),
                    inner.load(first_restore, import),
                    quota::apply(&inner.context),
                    stale_rights::apply(&inner.context),
                );
            }
        });
        Ok(Self {
            context,
            clients,
            peers,
            _metrics: metrics,
            watching,
            beating,
            detector,
            failing_over,
            joining,
            inner,
        })
    }

    /// Reads the certificates and revocation lists again, and returns what is wrong with them.
    pub fn reload_tls(&self) -> BoxFuture<'static, Vec<String>> {
        Box::pin(self.context.tls.clone().reload_now())
    }

    /// Waits until the node accepts clients. With `placement.all_vote`, also waits for a quorum.
    pub async fn serving(&self) {
        self.inner.until_ready().await;
    }

    /// Waits until the node has caught up with a quorum. The node may accept clients before that, even without a
    /// quorum.
    pub fn caught_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.inner.until_caught_up())
    }

    /// Waits until the node has a fatal error, and returns that error.
    pub async fn failed(&self) -> NodeFailure {
        let mut failed = self.inner.failed.subscribe();
        match failed.wait_for(Option::is_some).await {
            Ok(failure) => failure.clone().expect("waited for"),
            Err(_) => unreachable!("the sender lives in `self`"),
        }
    }
}

/// Reports periodically to the stall monitor that the event loop is running.
async fn beat(stall_monitor: Arc<StallMonitor>) {
    let mut ticks = holdfast_host::ticks::Ticks::every(limits::EVENT_LOOP_BEAT_INTERVAL);
    loop {
        ticks.tick().await;
        stall_monitor.beats();
    }
}

impl Inner {
    fn fail(&self, e: &RunError) {
        self.end(e.cause(), e.to_string());
    }

    /// Records a fatal error of the node. Only the first one is reported.
    fn end(&self, cause: Cause, why: String) {
        self.end_with(NodeFailure {
            cause,
            why,
            needs_restart: false,
        });
    }

    /// Stops the groups, and ends the node so that it restarts. Before that, `record` writes what the next start needs.
    async fn restart(&self, why: &str, record: impl FnOnce() -> Result<(), RunError>) {
        self.stop_groups().await;
        match tokio::task::block_in_place(record) {
            Ok(()) => self.end_with(NodeFailure {
                cause: Cause::Other,
                why: why.to_owned(),
                needs_restart: true,
            }),
            Err(error) => self.fail(&error),
        }
    }

    fn end_with(&self, reason: NodeFailure) {
        self.failed.send_if_modified(|failure| {
            let first = failure.is_none();
            failure.get_or_insert(reason);
            first
        });
    }
}
