//! Client library of Holdfast.
//!
//! Several endpoints, failover, deadlines, and writes that may safely be sent again. It speaks the
//! etcd v3 API, so it works against etcd too, without the last of these.
//!
//! ```no_run
//! # async fn example() -> holdfast_client::Result<()> {
//! use holdfast_client::Client;
//!
//! let client = Client::builder()
//!     .endpoints(["10.0.1.5:2379", "10.0.2.5:2379"])
//!     .zone("zone-a")
//!     .connect()
//!     .await?;
//! client.put("greeting", "hello").await?;
//! let greeting = client.get("greeting").first().await?;
//! let orders = client.keyspace("orders")?;
//! orders.put("1", "two spoons").await?;
//! # Ok(()) }
//! ```
//!
//! # Coordination
//!
//! | task | start with | example in `examples/` |
//! | --- | --- | --- |
//! | Follow changes, across failovers | [`Client::watch`], [`WatchStream`] | `watch.rs` |
//! | Keep keys only while a process lives | [`Client::lease_grant`], [`LeaseKeeper`] | `lease.rs` |
//! | Exclude other processes, with fencing | [`Client::lock`], [`Lock`] | `lock.rs` |
//! | Choose a leader | [`Client::campaign`], [`Client::observe`] | `election.rs` |
//! | Share a keyspace between applications | [`Client::namespace`] | `namespace.rs` |
//!
//! The methods have the names of the `etcd-client` crate. Options are methods of the request instead of an argument.
//! A lock or a leadership is a value with its own `unlock`, `proclaim` and `resign`, so that dropping it releases it.
//!
//! # How requests find their node
//!
//! Every node answers every request, so any will do, and the question is only which answers soonest.
//!
//! ```text
//!      endpoints ─▶ breaker closed? ─▶ in the client's zone? ─▶ leads the keyspace? ─▶ in turn
//!                     │ none                │ none               (if it is there)
//!                     ▼                     ▼
//!                   one that is open      the nearest
//! ```
//!
//! 1. **Who there is.** The endpoints given are a beginning: whoever answers names the other nodes of the cluster, again
//!    every 10 s.
//! 2. **Who is well.** Each endpoint has a circuit breaker ([`BreakerState`]). It opens when the endpoint breaks down,
//!    hangs, or cannot serve; then the endpoint is probed until it answers, and tried with one request. When none is
//!    closed, an open one is asked rather than nobody.
//! 3. **Who is near.** The client's zone is [given](ClientBuilder::zone) or measured: the round trips of the questions in
//!    1 rank the endpoints, and all that are about as near as the nearest share the requests.
//! 4. **Who leads.** A write, or a linearizable read, that reaches another node costs a hop to the leader. If that is in the
//!    client's zone it is asked first. Serializable reads are spread over the zone.
//! 5. **If it fails** the request goes to the next endpoint at once, in the same order, as long as that is safe: a write
//!    whose effect is unknown is repeated only under its retry id. Repeats have a
//!    [budget](ClientBuilder#retry-budget), so that clients do not hold down a cluster that has too much to do.
//! 6. **If it takes long** another endpoint is asked as well: a read after [`hedge_after`](Get::hedge_after), if that is
//!    set; anything after 1 s, or once its endpoint is found to hang. The first good answer counts, whoever gives it.
//!
//! [`Client::endpoints`] and [`Client::zone`] tell what a client has found. Two clients share nothing; clones of one share
//! everything.
//!
//! # Inside
//!
//! ```text
//!  Client ── Get, Put, Delete, Txn … (kv, txn) ──▶ call: attempts, backoff, deadline ─▶ call/round: side by side
//!                                                    │         │            │
//!                                        sessions: retry ids   │            verdict, error: effect known?
//!                                        leader: who leads     │            budget: may it be sent again?
//!                                                              ▼
//!                                        cluster: which endpoint, discovery, probes, hangs
//!                                                    │                     │
//!                                        distance: who is near    endpoint: connections, breaker
//! ```
//!
//! The tracing target `holdfast_client` tells what the background tasks find out.

mod auth;
mod backup;
mod breaker;
mod budget;
mod builder;
mod call;
mod channel;
mod client;
mod cluster;
mod discovery;
mod distance;
mod election;
mod endpoint;
mod error;
mod hangs;
mod key_range;
mod keyspaces;
mod kv;
mod leader;
mod lease;
mod lock;
mod maintenance;
mod membership;
mod monitor;
mod namespace;
mod placement;
mod rpc;
mod sessions;
mod stale;
mod txn;
mod verdict;
mod watch;

pub use auth::Password;
pub use backup::SnapshotStream;
pub use breaker::BreakerState;
pub use builder::{ClientBuilder, DEFAULT_ENDPOINT, DEFAULT_TIMEOUT};
pub use bytes::Bytes;
pub use client::{BoxFuture, Client, DEFAULT_KEYSPACE};
pub use election::{Leadership, ObserveStream};
pub use endpoint::{EndpointStatus, ServerKind};
pub use error::{Effect, Error, ErrorKind, Result};
pub use holdfast_proto::{
    authpb::{Permission, permission::Type as PermissionType},
    etcdserverpb::{AlarmType, WatchResponse, alarm_request::AlarmAction, compare::CompareResult},
    metadata::{CLIENT_ID, KEYSPACE, REQUEST_SEQ, RETRY},
    mvccpb::{Event, KeyValue, event::EventType},
};
pub use holdfast_tls::{FileError as TlsFileError, Files as TlsFiles};
pub use key_range::prefix_end;
pub use kv::{Binding, Compact, Delete, Get, Put, SortOrder, SortTarget, Unbound};
pub use lease::{LeaseGrant, LeaseKeeper, LeaseTimeToLive};
pub use lock::Lock;
pub use stale::{StaleGet, StaleRead};
pub use txn::{Compare, CompareTo, Op, Txn};
pub use watch::{Watch, WatchFilterType, WatchStream};

/// The messages on the wire.
pub use holdfast_proto as proto;
