//! The source of a stream's events: the replica on this node, or a relay to another node.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use holdfast_api_requests::{
    caller::Caller,
    keyspace::{self, no_replica::Elsewhere},
    phase::Phase,
    status,
};
use holdfast_consensus::{
    group::Group,
    raft::GroupId,
    watch::{Charge, Feed, Update, Watch},
};
use holdfast_transport::Forwarded;
use tonic::{Request, Status};

use super::{
    WatchService,
    relay::{Broken, Relay},
};
use crate::limits;

/// The keyspace, caller and options of a watch stream, or of another call that waits for events.
pub(crate) struct Target {
    pub service: Arc<WatchService>,
    pub keyspace: String,
    /// The keyspace's group id. A keyspace that is recreated with the same name has another id and other revisions.
    pub group_id: GroupId,
    pub caller: Arc<Caller>,
    pub wants_leader: bool,
    /// True if another node relays this stream. Such a stream is never relayed again.
    pub is_relayed: bool,
}

/// Waits until a group no longer serves clients on this node.
async fn replica_lost(service: Arc<WatchService>, group: Arc<Group>) {
    let mut changes = service.keyspaces.changes();
    let removed = changes.wait_for(|_| {
        let serving = service.keyspaces.by_name(group.keyspace());
        !serving.is_some_and(|serving| Arc::ptr_eq(&serving, &group))
    });
    let mut leadership = group.leadership();
    let mut stopping = service.stopping.subscribe();
    tokio::select! {
        _ = removed => {}
        _ = leadership.wait_for(|now| now.stopped.is_some()) => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

/// Returns the local replica if it is not degraded, and still serves under this name. A restore can rename a group.
fn healthy_replica(service: &WatchService, name: &str, id: GroupId) -> Option<Arc<Group>> {
    let group = service.keyspaces.by_name(name)?;
    let runs = group.id() == id && group.leadership().borrow().stopped.is_none();
    (runs && !group.is_degraded()).then_some(group)
}

/// Why a watch stream's source of events has ended.
pub(super) enum Interrupted {
    /// The source of events was lost. The watches can continue on another replica or relay.
    Lost,
    /// The stream from another node was closed to free memory. The watches resume when the client reads again and this
    /// many bytes are free.
    Suspended(usize),
    /// The watch stream ends with this status.
    Fatal(Status),
}

pub(super) enum Source {
    Local { feed: Feed, group: Arc<Group> },
    Relay(Box<Relay>),
}

impl Target {
    /// Finds the keyspace of a request. It need not have a replica on this node.
    pub async fn of<T: Sync>(
        service: Arc<WatchService>,
        request: &Request<T>,
    ) -> Result<Target, Status> {
        let headers = request.metadata().as_ref();
        let keyspace = service.replicas.keyspace_of(request)?;
        let is_relayed = request.extensions().get::<Forwarded>().is_some();
        let group_id = match service.replicas.group(request).await {
            Ok(group) => group.id(),
            Err(refusal) if is_relayed || Elsewhere::of(&refusal).is_none() => return Err(refusal),
            Err(refusal) => keyspace::group_id(&service.replicas, keyspace).ok_or(refusal)?,
        };
        Ok(Target {
            service,
            keyspace: keyspace.to_owned(),
            group_id,
            caller: Caller::of(request.extensions()).clone(),
            wants_leader: keyspace::wants_leader(headers),
            is_relayed,
        })
    }

    /// Returns the local replica, unless other nodes should answer for it.
    pub fn healthy_replica(&self) -> Option<Arc<Group>> {
        healthy_replica(&self.service, &self.keyspace, self.group_id)
    }

    /// Succeeds if this node's copy of the auth policy is fresh enough for the keyspace.
    pub async fn confirm_policy(&self) -> Result<(), Status> {
        let policies = &self.service.access.policies;
        policies.confirm_for(&self.keyspace).await
    }

    /// Fails if the keyspace was dropped, or if another one has its name now.
    pub fn check_not_replaced(&self) -> Result<(), Status> {
        let Some(contents) = self.service.registry.known() else {
            return Ok(());
        };
        match contents.keyspaces.get(&self.keyspace) {
            Some(keyspace) if keyspace.group_id == self.group_id => Ok(()),
            // After this retryable error, the client resumes its watches and gets the compaction error.
            Some(successor) if successor.restored_revision > 0 => Err(status::not_served(
                "the keyspace was restored from a backup",
            )),
            _ => Err(status::unknown_keyspace(&self.keyspace)),
        }
    }

    /// Waits until `bytes` of memory for events are free, and reserves them. Returns `None` if the node stops first.
    pub async fn wait_for_memory(&self, bytes: usize) -> Option<Charge> {
        let memory = self.service.watches.memory();
        while !memory.has_room(bytes) {
            if self.service.port.phase() >= Phase::Out {
                return None;
            }
            tokio::time::sleep(limits::watch::WATCH_MEMORY_RETRY_AFTER).await;
        }
        (bytes > 0).then(|| memory.charge(bytes))
    }

    /// Opens a source of events: the local replica, or a relay to another node. Retries until a timeout.
    pub(super) async fn open(&self) -> Result<Source, Status> {
        let service = &self.service;
        let begun = Instant::now();
        loop {
            if service.port.phase() >= Phase::Out {
                return Err(status::not_served("this node is stopping or stays out"));
            }
            if let Some(group) = self.healthy_replica() {
                let feed = Feed::new(group.watch_hub(), service.watches.past_reads.clone());
                return Ok(Source::Local { feed, group });
            }
            if self.is_relayed {
                return Err(status::not_served("the keyspace has left this node"));
            }
            self.check_not_replaced()?;
            if let Some(relay) = Relay::open(service, &self.keyspace).await {
                return Ok(Source::Relay(Box::new(relay)));
            }
            if begun.elapsed() >= self.patience() {
                return Err(status::no_leader());
            }
            tokio::time::sleep(limits::PASSED_AGAIN_AFTER).await;
        }
    }

    /// Returns how long to look for a source of events. During a failover, all replicas can be degraded for a moment.
    fn patience(&self) -> Duration {
        let replica = self.service.keyspaces.by_id(self.group_id);
        if self.wants_leader && replica.is_none_or(|group| group.reads().leader_stays_lost()) {
            2 * limits::watch::WATCH_LEADER_CHECK_INTERVAL
        } else {
            limits::REQUEST_TIMEOUT_DEFAULT
        }
    }
}

impl Source {
    /// Returns a future that completes when the stream must switch to another source of events, or the node stops.
    pub fn lost(&self, target: &Target) -> BoxFuture<'static, ()> {
        let (service, id) = (target.service.clone(), target.group_id);
        let name = target.keyspace.clone();
        let node = match self {
            Source::Local { group, .. } => {
                let group = group.clone();
                return Box::pin(async move {
                    tokio::select! {
                        () = replica_lost(service, group.clone()) => {}
                        () = group.until_degraded() => {}
                    }
                });
            }
            Source::Relay(relay) => relay.node,
        };
        Box::pin(async move {
            let replica_is_back = async {
                while healthy_replica(&service, &name, id).is_none() {
                    tokio::time::sleep(limits::watch::WATCH_LEADER_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                () = replica_is_back => {}
                () = service.reporter.out_of_reach(node) => {}
                _ = service.port.until(|phase| phase >= Phase::Out) => {}
            }
        })
    }

    /// Returns the current revision. A watch without a start revision begins after it.
    pub async fn now(&mut self, target: &Target) -> Result<i64, Status> {
        match self {
            Source::Local { feed, .. } => Ok(feed.revision()),
            Source::Relay(relay) => relay.now(&target.service, &target.keyspace).await,
        }
    }

    pub fn term(&self) -> u64 {
        match self {
            Source::Local { group, .. } => group.applied_term(),
            Source::Relay(relay) => relay.term,
        }
    }

    /// Returns whether the local replica has lastingly lost its leader. Always false for a relay, whose remote node
    /// closes the stream instead.
    pub fn leader_stays_lost(&self) -> bool {
        matches!(self, Source::Local { group, .. } if group.reads().leader_stays_lost())
    }

    /// Returns whether the source can accept more watch requests now.
    pub fn takes_requests(&self) -> bool {
        !matches!(self, Source::Relay(relay) if relay.is_sending())
    }

    pub fn add(&mut self, id: i64, watch: Watch) {
        match self {
            Source::Local { feed, .. } => feed.add(id, watch),
            Source::Relay(relay) => relay.add(id, watch),
        }
    }

    pub fn remove(&mut self, id: i64) {
        match self {
            Source::Local { feed, .. } => feed.remove(id),
            Source::Relay(relay) => relay.remove(id),
        }
    }

    pub fn request_progress(&mut self) {
        match self {
            Source::Local { feed, .. } => feed.request_progress(),
            Source::Relay(relay) => relay.request_progress(),
        }
    }

    /// Hands a new relay (a stream from another node) the reserved memory that the previous relay lacked.
    pub fn reserve(&mut self, reserved: Option<Charge>) {
        if let Source::Relay(relay) = self {
            relay.reserve(reserved);
        }
    }

    /// Waits until a relay that is not being read must close, because other watchers need its memory. Never completes
    /// for a local replica, which holds no memory for the stream.
    pub async fn until_in_the_way(&mut self) {
        match self {
            Source::Local { .. } => std::future::pending().await,
            Source::Relay(relay) => Box::pin(relay.until_in_the_way()).await,
        }
    }

    /// Returns the time between two calls of [`Self::tick`].
    pub fn tick_interval(&self, target: &Target) -> Duration {
        match self {
            Source::Local { .. } => target
                .service
                .config
                .limits
                .watch_progress_notify_interval(),
            Source::Relay(_) => limits::watch::WATCH_RELAY_REFRESH_INTERVAL,
        }
    }

    /// Sends progress notifications, or refreshes a relay's resume revisions.
    pub fn tick(&mut self) {
        match self {
            Source::Local { feed, .. } => feed.notify_progress(),
            Source::Relay(relay) => relay.refresh_positions(),
        }
    }

    /// Waits until [`Self::updates`] may return updates. Safe to cancel.
    pub async fn ready(&mut self) {
        match self {
            Source::Local { feed, .. } => feed.ready().await,
            Source::Relay(relay) => relay.ready().await,
        }
    }

    pub async fn updates(&mut self) -> Result<Vec<Update>, Interrupted> {
        match self {
            Source::Local { feed, group } => feed.updates().await.map_err(|error| {
                if group.leadership().borrow().stopped.is_some() {
                    return Interrupted::Lost;
                }
                Interrupted::Fatal(status::not_served(error))
            }),
            Source::Relay(relay) => relay.updates().map_err(|broken| match broken {
                Broken::Ended(status) if status.code() == tonic::Code::NotFound => {
                    Interrupted::Fatal(status)
                }
                Broken::Ended(_) => Interrupted::Lost,
                Broken::NoMemory(bytes) => Interrupted::Suspended(bytes),
            }),
        }
    }

    pub fn into_watches(self) -> BTreeMap<i64, Watch> {
        match self {
            Source::Local { feed, .. } => feed.into_watches(),
            Source::Relay(relay) => relay.into_watches(),
        }
    }
}
