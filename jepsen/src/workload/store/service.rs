//! Translates a [`Call`] into requests to the Watch, Lease, Lock and Election services.
//!
//! The generated gRPC clients make these requests, so the history shows what one node really sent. Reads and
//! transactions go through the [`Store`]. A failed request to a service has an unknown outcome, unless the node says
//! that the lease does not exist.

mod electing;
mod watching;

use std::time::Duration;

use bytes::Bytes;
use holdfast_client::{
    Client, Compare, Get, KEYSPACE, Op, Put,
    proto::{
        etcdserverpb::{
            LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, ResponseHeader,
            lease_client::LeaseClient, response_op::Response,
        },
        mvccpb::KeyValue,
        v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient},
    },
};
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
};

use super::{Completion, LOCK_LOST, NO_LEASE, Store, Unreadable, replied, text};
use crate::history::{
    Data, Key, Kind,
    call::{Answer, Call},
};
use crate::tls::Channel;

pub use self::watching::SILENT;

/// The time to live of the workloads `lease` and `lock`. It is the shortest that etcd grants.
pub const TTL_SECONDS: u64 = 2;
/// How long a client waits for a lock. It is longer than the lease, so some leases end during the wait.
const LOCK_WAIT: Duration = Duration::from_secs(TTL_SECONDS + 1);
/// The interval and the timeout of HTTP/2 keep-alive pings.
pub const PING: Duration = Duration::from_secs(5);
/// Names of the two keys of every lease. They must be created and deleted atomically.
pub(super) const LEASED_KEYS: [&str; 2] = ["a", "b"];
/// Number of low bits of a lease id that hold the lease's number in the history.
pub(super) const LEASE_BITS: u32 = 40;
/// The error text with which etcd's API reports a missing lease.
const LEASE_NOT_FOUND: &str = "requested lease not found";

/// One client's connection to one node, with its open watch and its held lock.
pub struct Service {
    store: Store,
    channel: Channel,
    keyspace: Option<MetadataValue<Ascii>>,
    timeout: Duration,
    /// If true, watches use `holdfast-client`, which resumes them on other nodes.
    resumes: bool,
    watch: Option<watching::Watch>,
    /// The key of the lock that was acquired last.
    lock_key: Bytes,
    election: electing::Election,
}

impl Service {
    /// Creates a client on `channel`, whose requests name `keyspace` in a header. `store` must use the same node.
    pub fn new(store: Store, channel: Channel, keyspace: Option<&str>, timeout: Duration) -> Self {
        Self {
            store,
            channel,
            keyspace: keyspace.map(|name| name.parse().expect("names of keyspaces are ASCII")),
            timeout,
            resumes: false,
            watch: None,
            lock_key: Bytes::new(),
            election: electing::Election::default(),
        }
    }

    /// Returns a new client that shares the connections, but has no watch or lock.
    pub fn share(&self) -> Self {
        Self {
            store: self.store.clone(),
            channel: self.channel.clone(),
            keyspace: self.keyspace.clone(),
            watch: None,
            lock_key: Bytes::new(),
            election: electing::Election::default(),
            ..*self
        }
    }

    /// Returns the store through which this client reads and writes keys.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Makes later watches use `client`, which may connect to any node and resumes watches automatically.
    pub fn watch_with(&mut self, client: Client) {
        self.store.client = client;
        self.resumes = true;
    }

    /// Sends a watch, lease or lock call to the cluster, and classifies its outcome.
    pub async fn execute(&mut self, call: &Call) -> Completion {
        let done = match call {
            Call::Change {
                value,
                puts,
                deletes,
            } => watching::change(&self.store, *value, puts, deletes).await,
            Call::Watch { from, .. } => self.open(*from).await,
            Call::Next { .. } => self.next().await,
            Call::Finish { .. } => self.finish().await,
            Call::Grant { lease, .. } => self.grant(*lease, TTL_SECONDS).await,
            Call::Attach { lease } => self.attach(*lease).await,
            Call::KeepAlive { lease } => self.keep_alive(*lease).await,
            Call::Revoke { lease } => self.revoke(*lease).await,
            Call::Probe => self.probe().await,
            Call::Lock { lock, lease } => self.lock(*lock, *lease).await,
            Call::Token { .. } => self.token().await,
            Call::Guarded { lock, token, .. } => self.guarded(*lock, *token).await,
            Call::Unlock { .. } => self.unlock().await,
            Call::Session { lease } => self.grant(*lease, electing::SESSION_SECONDS).await,
            Call::Campaign { lease, by_lock } => self.campaign(*lease, *by_lock).await,
            Call::Proclaim { value, .. } => self.proclaim(*value).await,
            Call::Resign { .. } => self.resign().await,
            Call::Leader => self.leader().await,
            Call::Observe { stream } => self.observe(*stream).await,
        };
        done.unwrap_or_else(Completion::unreadable)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(keyspace) = &self.keyspace {
            request.metadata_mut().insert(KEYSPACE, keyspace.clone());
        }
        request
    }

    /// Returns the lease id for a lease number. Its high bits are a hash of the key prefix, so runs on one cluster use
    /// different ids.
    fn id(&self, lease: u64) -> i64 {
        let bytes = self.store.prefix.bytes();
        let run = bytes.fold(0, |hash, byte| (hash * 31 + u64::from(byte)) % (1 << 22));
        ((run + 1) << LEASE_BITS | lease).cast_signed()
    }

    fn leased(&self) -> String {
        format!("{}/leased/", self.store.prefix)
    }

    async fn grant(&mut self, lease: u64, seconds: u64) -> Result<Completion, Unreadable> {
        let request = self.request(LeaseGrantRequest {
            ttl: seconds.cast_signed(),
            id: self.id(lease),
        });
        let mut leases = LeaseClient::new(self.channel.clone());
        match within(self.timeout, leases.lease_grant(request)).await {
            Ok(answer) => time_to_live(answer.get_ref().header, answer.get_ref().ttl),
            Err(status) => Ok(failed(Kind::Info, &status)),
        }
    }

    async fn attach(&mut self, lease: u64) -> Result<Completion, Unreadable> {
        let puts = LEASED_KEYS.map(|name| {
            Put::new(format!("{}{lease:012}/{name}", self.leased()), "").lease(self.id(lease))
        });
        match self.store.client.txn().and_then(puts).await {
            Ok(answer) => replied(answer.header, Data::None),
            Err(e) if e.to_string().contains(LEASE_NOT_FOUND) => {
                Ok(Completion::refused(NO_LEASE, None))
            }
            Err(e) => Ok(Completion::write_failed(&e)),
        }
    }

    async fn keep_alive(&mut self, lease: u64) -> Result<Completion, Unreadable> {
        let id = self.id(lease);
        let request = self.request(futures_util::stream::iter([LeaseKeepAliveRequest { id }]));
        let mut leases = LeaseClient::new(self.channel.clone());
        let renewed = async {
            let mut answers = leases.lease_keep_alive(request).await?.into_inner();
            answers.message().await?.ok_or_else(ended)
        };
        match within(self.timeout, renewed).await {
            Ok(answer) => time_to_live(answer.header, answer.ttl),
            Err(status) => Ok(failed(Kind::Info, &status)),
        }
    }

    async fn revoke(&mut self, lease: u64) -> Result<Completion, Unreadable> {
        let request = self.request(LeaseRevokeRequest { id: self.id(lease) });
        let mut leases = LeaseClient::new(self.channel.clone());
        match within(self.timeout, leases.lease_revoke(request)).await {
            Ok(answer) => replied(answer.get_ref().header, Data::None),
            Err(status) => Ok(failed(Kind::Info, &status)),
        }
    }

    async fn probe(&mut self) -> Result<Completion, Unreadable> {
        let leased = self.leased();
        let ops: [Op; 2] = [
            Put::new(format!("{}/probe", self.store.prefix), "").into(),
            Get::new(leased.clone()).prefix().keys_only().into(),
        ];
        let answer = match self.store.client.txn().and_then(ops).await {
            Ok(answer) => answer,
            Err(e) => return Ok(Completion::write_failed(&e)),
        };
        let read = answer.responses.get(1).and_then(|op| op.response.as_ref());
        let Some(Response::ResponseRange(range)) = read else {
            return Err(Unreadable::OtherOperations);
        };
        let lease_of = |keys: &[KeyValue]| {
            let leases = keys.iter().zip(LEASED_KEYS).map(|(kv, name)| {
                let key = text(&kv.key);
                let number = key.strip_prefix(&leased)?.strip_suffix(name)?;
                number.strip_suffix('/')?.parse::<u64>().ok()
            });
            match leases.collect::<Vec<_>>()[..] {
                [Some(one), Some(other)] if one == other => Ok(one),
                _ => Err(Unreadable::PartOfLease(text(&keys[0].key))),
            }
        };
        let leases = range.kvs.chunks(LEASED_KEYS.len()).map(lease_of);
        let found = Answer::Leased {
            term: answer.header.map_or(0, |header| header.raft_term),
            leases: leases.collect::<Result<_, _>>()?,
        };
        replied(answer.header, Data::Call(found))
    }

    async fn lock(&mut self, lock: Key, lease: u64) -> Result<Completion, Unreadable> {
        let name = Bytes::from(format!("{}/lock/{lock:08}", self.store.prefix));
        let request = self.request(LockRequest {
            name: name.clone(),
            lease: self.id(lease),
        });
        let mut locks = LockClient::new(self.channel.clone());
        let answer = match within(LOCK_WAIT, locks.lock(request)).await {
            Ok(answer) => answer.into_inner(),
            // Even "lease not found" is an unknown outcome: the lease may have expired after the lock key was written.
            Err(status) => return Ok(unanswered(Kind::Info, &status)),
        };
        if !answer.key.starts_with(&name) {
            return Err(Unreadable::Key(text(&answer.key)));
        }
        self.lock_key = answer.key;
        replied(answer.header, Data::None)
    }

    async fn token(&mut self) -> Result<Completion, Unreadable> {
        let answer = match self.store.client.get(self.lock_key.clone()).await {
            Ok(answer) => answer,
            Err(e) => return Ok(Completion::read_failed(&e)),
        };
        match answer.kvs.first() {
            Some(kv) => replied(answer.header, Data::Call(Answer::Token(kv.create_revision))),
            None => Ok(Completion::refused(LOCK_LOST, None)),
        }
    }

    async fn guarded(&mut self, lock: Key, token: i64) -> Result<Completion, Unreadable> {
        let held = Compare::create_revision(self.lock_key.clone()).equal(token);
        let protected = format!("{}/guarded/{lock:08}", self.store.prefix);
        let put = Put::new(protected, token.to_string());
        match self.store.client.txn().when([held]).and_then([put]).await {
            Ok(answer) if answer.succeeded => replied(answer.header, Data::None),
            Ok(_) => Ok(Completion::refused(LOCK_LOST, None)),
            Err(e) => Ok(Completion::write_failed(&e)),
        }
    }

    async fn unlock(&mut self) -> Result<Completion, Unreadable> {
        let key = self.lock_key.clone();
        let request = self.request(UnlockRequest { key });
        let mut locks = LockClient::new(self.channel.clone());
        match within(self.timeout, locks.unlock(request)).await {
            Ok(answer) => replied(answer.get_ref().header, Data::None),
            Err(status) => Ok(failed(Kind::Info, &status)),
        }
    }
}

async fn within<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(timeout, request).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}

fn ended() -> Status {
    Status::unavailable("the stream has ended")
}

fn time_to_live(header: Option<ResponseHeader>, seconds: i64) -> Result<Completion, Unreadable> {
    if seconds <= 0 {
        return Ok(Completion::refused(NO_LEASE, None));
    }
    replied(header, Data::Call(Answer::Ttl(seconds.cast_unsigned())))
}

/// Converts an error into an expected refusal if the lease does not exist, and otherwise into a completion of `kind`.
fn failed(kind: Kind, status: &Status) -> Completion {
    if status.message().contains(LEASE_NOT_FOUND) {
        return Completion::refused(NO_LEASE, None);
    }
    unanswered(kind, status)
}

fn unanswered(kind: Kind, status: &Status) -> Completion {
    Completion {
        kind,
        reply: None,
        error: Some(format!("{:?}: {}", status.code(), status.message())),
        unavailable: true,
    }
}
