//! [`Client`], the handle that applications use. It holds a keyspace, a namespace, a timeout and the shared state.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use holdfast_proto::metadata::KEYSPACE;
use tokio::time::timeout;
use tonic::{
    Request,
    metadata::{Ascii, MetadataValue},
};

use crate::{
    breaker::{Breaker, BreakerState},
    call::{Core, Limits, Scope},
    channel::INVALID_TOKEN,
    cluster::Cluster,
    endpoint::{Endpoint, EndpointStatus, ServerKind, Transport, normalize},
    error::{Effect, Error, ErrorKind, Result},
    namespace::{Namespace, Namespaced},
    rpc::{Class, Rpc},
    verdict::judge,
};

/// The future of a request.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The name of the keyspace that a client uses if it names none, and its user has no default keyspace.
pub const DEFAULT_KEYSPACE: &str = "default";

/// The maximum number of keyspaces whose state the client caches. At this limit, it discards the keyspaces without a
/// handle, including their retry ids. A later handle registers again.
const SCOPES_MAX: usize = 1024;

/// A client of a cluster. Cloning is cheap; all clones share connections and retry ids.
///
/// - A request goes to the nearest healthy endpoint, and fails over to another one: see [how requests find their
///   node](crate#how-requests-find-their-node).
/// - With Holdfast, a write with an unknown outcome is retried, and takes effect at most once. With another server, it
///   fails with [`Effect::Unknown`] instead.
/// - At most 2,048 writes per keyspace are in flight at a time. Further writes wait.
/// - Dropping the future of a request cancels the request. A write may still take effect.
#[derive(Clone)]
pub struct Client {
    core: Arc<Core>,
    scope: Arc<Scope>,
    limits: Limits,
    namespace: Namespace,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let endpoints = self.core.cluster.endpoints();
        let urls: Vec<&str> = endpoints.iter().map(|e| &*e.url).collect();
        f.debug_struct("Client")
            .field("endpoints", &urls)
            .field("keyspace", &self.scope.keyspace)
            .field("timeout", &self.limits.timeout)
            .finish()
    }
}

impl Client {
    pub(crate) fn new(core: Core, limits: Limits) -> Self {
        Self {
            core: Arc::new(core),
            scope: Arc::new(Scope::new(None)),
            limits,
            namespace: Namespace::default(),
        }
    }

    /// Returns a handle for another keyspace. The name must be visible ASCII. This does not check that the keyspace
    /// exists; the first request does.
    pub fn keyspace(&self, name: &str) -> Result<Self> {
        let valid = !name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic());
        let value = if valid { name.parse().ok() } else { None };
        let keyspace: MetadataValue<Ascii> = value
            .ok_or_else(|| Error::new(ErrorKind::InvalidKeyspace(name.to_owned()), Effect::None))?;
        let mut scopes = self.core.scopes.lock();
        if scopes.len() >= SCOPES_MAX {
            // A write in flight holds a handle too, so this discards no retry id that is still needed.
            scopes.retain(|_, scope| Arc::strong_count(scope) > 1);
        }
        let scope = scopes
            .entry(name.to_owned())
            .or_insert_with(|| Arc::new(Scope::new(Some(keyspace))))
            .clone();
        drop(scopes);
        Ok(Self {
            scope,
            ..self.clone()
        })
    }

    /// Returns a handle that adds `prefix` to all keys in requests, and removes it from responses. This applies to
    /// reads, writes, transactions, watches, locks and elections. Namespaces can be nested.
    ///
    /// Revisions, compaction and lease ids belong to the whole keyspace. The server does not enforce a namespace.
    pub fn namespace(&self, prefix: impl Into<Bytes>) -> Self {
        Self {
            namespace: self.namespace.nested(&prefix.into()),
            ..self.clone()
        }
    }

    /// Returns a handle whose requests have this timeout, including their retries.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let mut client = self.clone();
        client.limits.timeout = timeout;
        client
    }

    /// Returns a handle whose reads are also sent to a second node if they take longer than `time`.
    pub(crate) fn with_hedge_after(&self, time: Duration) -> Self {
        let mut client = self.clone();
        client.limits.hedge_after = Some(time);
        client
    }

    /// Returns whether the server is Holdfast or etcd, as far as the client has detected.
    pub fn server_kind(&self) -> ServerKind {
        self.core.cluster.kind()
    }

    /// Returns the client's zone: the configured one, or else the zone of the nearest nodes. Returns `None` if nothing
    /// is measured yet, or if nodes of several zones are equally near.
    pub fn zone(&self) -> Option<String> {
        self.core.cluster.zone().as_deref().map(str::to_owned)
    }

    /// Returns the client's current view of its endpoints. Sends no request.
    pub fn endpoints(&self) -> Vec<EndpointStatus> {
        self.core.cluster.statuses()
    }

    /// Returns the URL of each endpoint in use, and whether the client considers it up.
    pub fn endpoint_health(&self) -> Vec<(String, bool)> {
        let endpoints = self.endpoints().into_iter();
        endpoints
            .map(|e| (e.url, e.breaker != BreakerState::Open))
            .collect()
    }

    /// Returns the id of the cluster in use, or `None` until an endpoint has answered.
    pub fn cluster_id(&self) -> Option<u64> {
        self.core.cluster.id()
    }

    /// Fails with [`ErrorKind::MixedClusters`] if an endpoint belongs to another cluster.
    ///
    /// A client uses one cluster: that of the first endpoint in its list that answers. It logs a warning about the
    /// endpoints of other clusters and ignores them. Call this after connecting to treat them as an error.
    ///
    /// It waits up to 1 s for endpoints that have not answered yet and are not listed as members. An endpoint that is
    /// down is not an error.
    pub async fn check_endpoints(&self) -> Result<()> {
        self.core.cluster.check_endpoints().await
    }

    /// Returns the total number of retries and parallel attempts that this client and its clones have sent.
    pub fn repeats(&self) -> u64 {
        self.core.repeats.load(Ordering::Relaxed)
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.core.cluster
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.limits.timeout
    }

    pub(crate) fn key_prefix(&self) -> &Namespace {
        &self.namespace
    }

    pub(crate) fn keyspace_metadata(&self) -> Option<&MetadataValue<Ascii>> {
        self.scope.keyspace.as_ref()
    }

    pub(crate) async fn run_in_namespace<R: Namespaced>(
        &self,
        mut request: R,
    ) -> Result<R::Response> {
        let namespace = Some(&self.namespace).filter(|namespace| !namespace.is_root());
        if let Some(namespace) = namespace {
            request.add_prefix(namespace);
        }
        let mut response = self.run(request).await?;
        if let Some(namespace) = namespace {
            R::strip_prefix(&mut response, namespace);
        }
        Ok(response)
    }

    pub(crate) async fn run<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.core.run(request, &self.scope, self.limits).await
    }

    /// Sends a request to one endpoint, without retries or failover.
    pub(crate) async fn ask<R: Rpc>(&self, endpoint: &str, message: R) -> Result<R::Response> {
        let dialer = self.core.cluster.settings.transport.dialer.clone();
        let url = normalize(endpoint, dialer.is_secure())?;
        let known = self.core.cluster.endpoints();
        let channel = match known.iter().find(|e| e.url == url) {
            Some(endpoint) => endpoint.channel(),
            None => {
                let once = Transport {
                    dialer,
                    login: self.core.cluster.settings.transport.login.clone(),
                    host_names: self.core.cluster.transport().host_names.clone(),
                    ..Transport::single()
                };
                let breaker = Breaker::closed();
                Endpoint::new(url.clone(), true, breaker, ServerKind::Unknown, &once)?.channel()
            }
        };
        let class = message.class();
        let send = || {
            let mut request = Request::new(message.clone());
            request.set_timeout(self.limits.timeout);
            if let Some(keyspace) = &self.scope.keyspace {
                request.metadata_mut().insert(KEYSPACE, keyspace.clone());
            }
            R::send(channel.clone(), request)
        };
        let answer = async {
            match send().await {
                // The refused request had no effect. Send it once more, which makes the channel sign in again.
                Err(status) if status.message() == INVALID_TOKEN => send().await,
                answer => answer,
            }
        };
        let effect_of_timeout = if class == Class::Read {
            Effect::None
        } else {
            Effect::Unknown
        };
        match timeout(self.limits.timeout, answer).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                let verdict = judge(&status);
                let effect = if class == Class::Read {
                    Effect::None
                } else {
                    verdict.effect
                };
                Err(self.cluster().error_of(verdict, effect, url, 1))
            }
            Err(_) => Err(Error::deadline(
                self.limits.timeout,
                None,
                effect_of_timeout,
                1,
            )),
        }
    }
}
