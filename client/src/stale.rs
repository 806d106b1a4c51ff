//! Reads of what the nearest node has, with how old it may be.
//!
//! ```no_run
//! # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
//! use std::time::Duration;
//!
//! let read = client.get("stock/7").max_staleness(Duration::from_millis(500)).await?;
//! println!("{:?}, at most {:?} old", read.response.kvs, read.staleness);
//! # Ok(()) }
//! ```
//!
//! - What was acknowledged longer before the request than the bound allows is in the answer, whatever server gives
//!   it: one that does not know bounds, as etcd, is asked for a linearizable read instead.

use std::{future::IntoFuture, time::Duration};

use holdfast_proto::{
    etcdserverpb::{RangeRequest, RangeResponse},
    metadata::{MAX_STALENESS, STALENESS_MS, staleness},
};
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
};

use crate::{
    Result,
    channel::Channel,
    client::{BoxFuture, Client},
    kv::Get,
    namespace::{Namespace, Namespaced},
    rpc::{Class, Rpc},
};

/// A read that may be stale and tells how much.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct StaleGet {
    get: Get<Client>,
    max: Option<Duration>,
}

/// The answer to a read that may be stale.
#[derive(Clone, Debug, PartialEq)]
pub struct StaleRead {
    /// What was read.
    pub response: RangeResponse,
    /// All that was acknowledged longer than this before the request was sent is in the answer. None if the
    /// server does not know.
    pub staleness: Option<Duration>,
}

impl Get<Client> {
    /// Answered by the node that gets the request from what it has, unless that may be older than `max`: then the
    /// node asks the leader first, and refuses if it cannot.
    pub fn max_staleness(self, max: Duration) -> StaleGet {
        let max = Some(max);
        StaleGet { get: self, max }
    }

    /// As [`serializable`](Self::serializable), with how old the answer may be.
    pub fn stale(self) -> StaleGet {
        StaleGet {
            get: self,
            max: None,
        }
    }
}

impl IntoFuture for StaleGet {
    type Output = Result<StaleRead>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let StaleGet { get, max } = self;
        Box::pin(async move {
            let Get { client, request } = get.serializable();
            let range = StaleRange {
                request: request.clone(),
                max: max.and_then(|max| staleness::write(max).parse().ok()),
            };
            let read = client.run_in_namespace(range).await?;
            if max.is_none() || read.staleness.is_some() {
                return Ok(read);
            }
            let fresh = RangeRequest {
                serializable: false,
                ..request
            };
            Ok(StaleRead {
                response: client.run_in_namespace(fresh).await?,
                staleness: Some(Duration::ZERO),
            })
        })
    }
}

/// A range with what stands beside it.
#[derive(Clone)]
struct StaleRange {
    request: RangeRequest,
    max: Option<MetadataValue<Ascii>>,
}

impl Rpc for StaleRange {
    type Response = StaleRead;

    fn class(&self) -> Class {
        Class::Read
    }

    async fn send(channel: Channel, request: Request<Self>) -> Result<Response<StaleRead>, Status> {
        let (mut metadata, extensions, range) = request.into_parts();
        if let Some(max) = range.max {
            metadata.insert(MAX_STALENESS, max);
        }
        let request = Request::from_parts(metadata, extensions, range.request);
        let answer = RangeRequest::send(channel, request).await?;
        let staleness = told(answer.metadata());
        Ok(answer.map(|response| StaleRead {
            response,
            staleness,
        }))
    }
}

impl Namespaced for StaleRange {
    fn add_prefix(&mut self, namespace: &Namespace) {
        self.request.add_prefix(namespace);
    }

    fn strip_prefix(read: &mut StaleRead, namespace: &Namespace) {
        namespace.strip(&mut read.response.kvs);
    }
}

fn told(metadata: &MetadataMap) -> Option<Duration> {
    let ms = metadata.get(STALENESS_MS)?.to_str().ok()?;
    ms.parse().ok().map(Duration::from_millis)
}
