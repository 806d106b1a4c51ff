//! Leases: keys that are deleted when their owner stops renewing them.
//!
//! ```no_run
//! # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
//! let lease = client.lease_grant(10).keep_alive().await?;
//! client.put("workers/7", "10.0.1.9").lease(lease.id()).await?;
//! println!("stopping: {}", lease.lost().await);
//! # Ok(()) }
//! ```

mod keeper;

use std::{future::IntoFuture, time::Duration};

use holdfast_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};

pub use self::keeper::LeaseKeeper;
use crate::{
    Result,
    client::{BoxFuture, Client},
    kv::awaitable,
};

impl Client {
    /// Creates a lease that ends `ttl` seconds after its last renewal. The server may grant a longer time.
    pub fn lease_grant(&self, ttl: i64) -> LeaseGrant {
        LeaseGrant {
            client: self.clone(),
            request: LeaseGrantRequest { ttl, id: 0 },
        }
    }

    /// Ends a lease and deletes its keys, in all namespaces.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse> {
        self.run(LeaseRevokeRequest { id }).await
    }

    /// Renews a lease now, and then in the background until the keeper is dropped.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeeper> {
        // Other keepers may exist for this lease, so start the suffixes of its lock keys at a random number.
        LeaseKeeper::start(self, id, rand::random()).await
    }

    /// Renews a lease once. Fails with [`ErrorKind::LeaseNotFound`](crate::ErrorKind::LeaseNotFound) if it has ended.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse> {
        Ok(keeper::renew(self, id).await?.response)
    }

    /// Requests the remaining time of a lease. `ttl` in the response is -1 if the lease does not exist.
    pub fn lease_time_to_live(&self, id: i64) -> LeaseTimeToLive {
        LeaseTimeToLive {
            client: self.clone(),
            request: LeaseTimeToLiveRequest { id, keys: false },
        }
    }

    /// Returns the ids of all leases in the keyspace.
    pub async fn leases(&self) -> Result<LeaseLeasesResponse> {
        self.run(LeaseLeasesRequest {}).await
    }
}

/// Creates a lease.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct LeaseGrant {
    client: Client,
    request: LeaseGrantRequest,
}

impl LeaseGrant {
    /// Sets the lease id. By default, the server chooses one.
    pub fn id(mut self, id: i64) -> Self {
        self.request.id = id;
        self
    }

    /// Creates the lease and renews it in the background until the keeper is dropped.
    pub async fn keep_alive(self) -> Result<LeaseKeeper> {
        let client = self.client.clone();
        LeaseKeeper::start(&client, self.await?.id, 0).await
    }
}

/// Asks for the remaining time of a lease.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct LeaseTimeToLive {
    client: Client,
    request: LeaseTimeToLiveRequest,
}

impl LeaseTimeToLive {
    /// Also lists the keys of the lease that are in the client's namespace.
    pub fn keys(mut self) -> Self {
        self.request.keys = true;
        self
    }
}

awaitable!(LeaseGrant => LeaseGrantResponse);
awaitable!(LeaseTimeToLive => LeaseTimeToLiveResponse);
