//! The limits of the proxy. The nodes enforce their own limits, so most of the proxy's only have to be at least as
//! high.

use std::time::Duration;

pub(crate) use holdfast_gateway::limits::JSON_ARRIVAL_MAX;

/// Bytes of all large JSON requests, from their arrival to their answer. At the bound: refused.
pub(crate) const BODY_MEMORY_BYTES_MAX: usize = 128 << 20;
pub(crate) use holdfast_net::limits::{
    CLIENT_KEEPALIVE_INTERVAL, CLIENT_KEEPALIVE_TIMEOUT, STREAMS_CANCELLED_MAX,
    STREAMS_PER_CONNECTION_MAX,
};

/// How long a node may be silent before it is probed, and again before the proxy fails over. The other nodes need about
/// twice this time to replace a leader that hangs. A distant node gets two round trips for the probe.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(100);
/// How long the failed attempts of a call without a deadline are repeated. A node gives up after the same time. At the
/// bound: the caller gets the last error.
pub(crate) const RETRY_TIME_MAX: Duration = Duration::from_secs(7);
/// Like `RETRY_TIME_MAX`, for a call with the metadata `hasleader`. Its caller wants to learn soon of a lost quorum.
pub(crate) const RETRY_TIME_WITH_LEADER_MAX: Duration = Duration::from_secs(3);
/// Age of the nodes' keyspace domains. At the bound: the next call that depends on them asks a node again.
pub(crate) const DOMAINS_AGE_MAX: Duration = Duration::from_secs(1);
/// How long a call waits while known domains are asked for again. At the bound: it uses the known ones.
pub(crate) const DOMAINS_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a proxy that stops waits for the running calls. At the bound: their connections are closed.
pub(crate) const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// Connections of applications. At the bound: a new one is closed.
pub(crate) const CONNECTIONS_MAX: usize = 16 * 1024;
/// Time between two requests on an HTTP/1 connection. At the bound: closed.
pub(crate) const HTTP_IDLE_MAX: Duration = Duration::from_secs(120);
/// Bytes of a request's headers. It is above the limit of a node, so that the caller gets the node's error. At the
/// bound: refused with 431.
pub(crate) const HEAD_BYTES_MAX: u32 = 64 << 10;
/// Bytes that an application may send on one stream before the proxy reads them. At the bound: wait.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Like `STREAM_WINDOW_BYTES`, but per connection. `h2` derives its limit on small unread frames from this value.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// Bytes of one request message. It is above the highest limit that a node can have. At the bound: refused.
pub(crate) const MESSAGE_BYTES_MAX: usize = 17 << 20;
/// The number of transaction operations that the size limits of a JSON request allow for. At the bound: refused.
pub(crate) const JSON_OPERATIONS_MAX: usize = 4096;

/// How often the proxy uses the token of a lock waiter, to keep it valid. Far below a token's default lifetime.
pub(crate) const WAITER_TOKEN_USED_EVERY: Duration = Duration::from_secs(10);
/// The network delay that the proxy assumes for another lock call with the same lease. It is fixed because the proxy
/// cannot measure the round trips between the nodes. It covers an event, a read and a write between continents.
pub(crate) const WAITER_DISTANCE: Duration = Duration::from_secs(1);

/// Keep-alives of one stream that go to a node in one call. At the bound: the others wait for the next call.
pub(crate) const KEEP_ALIVE_BATCH_MAX: usize = 1024;
/// Watches of one stream whose creation the node has not answered. At the bound: further requests are not read.
pub(crate) const WATCHES_CREATING_MAX: usize = 1024;
/// Progress requests of one stream that wait for their answer. At the bound: further ones are ignored.
pub(crate) const PROGRESS_REQUESTS_MAX: usize = 1024;
/// Compacted watches of one stream that the client can still cancel. At the bound: the lowest id is forgotten.
pub(crate) const COMPACTED_IDS_MAX: usize = 1024;
/// Time between two progress requests of the proxy. Without them, an idle watch's resume revision could be compacted.
pub(crate) const WATCH_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
