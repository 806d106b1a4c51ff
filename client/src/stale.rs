//! Stale reads: reads from the local state of the nearest node, with a bound on the age of the data.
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
//! The response includes every write that was acknowledged more than the bound before the request. If the server does
//! not support staleness bounds, as with etcd, the client sends a linearizable read instead.

use std::{future::IntoFuture, time::Duration};

use holdfast_proto::{
    etcdserverpb::{RangeRequest, RangeResponse},
    metadata::{MAX_STALENESS, STALENESS_MS, staleness},
    repeat::Content,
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

/// A read that may return stale data, and that reports the maximum age of the data.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct StaleGet {
    get: Get<Client>,
    max: Option<Duration>,
}

/// The answer to a read that may be stale.
#[derive(Clone, Debug, PartialEq)]
pub struct StaleRead {
    /// The keys and values that were read.
    pub response: RangeResponse,
    /// The maximum age of the data: it includes every write that was acknowledged more than this time before the
    /// request was sent. `None` if the server does not know the age.
    pub staleness: Option<Duration>,
}

impl Get<Client> {
    /// Reads from the node's local state if that is at most `max` old. Otherwise the node contacts the leader first,
    /// and refuses the read if it cannot.
    pub fn max_staleness(self, max: Duration) -> StaleGet {
        let max = Some(max);
        StaleGet { get: self, max }
    }

    /// Like [`serializable`](Self::serializable), but also returns the maximum age of the data.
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

/// A range request, and the staleness bound that is sent with it as gRPC metadata.
#[derive(Clone)]
struct StaleRange {
    request: RangeRequest,
    max: Option<MetadataValue<Ascii>>,
}

impl Rpc for StaleRange {
    type Response = StaleRead;

    fn class(&self) -> Class {
        holdfast_proto::Rpc::KvRange.class(Content::Unread)
    }

    async fn send(channel: Channel, request: Request<Self>) -> Result<Response<StaleRead>, Status> {
        let (mut metadata, extensions, range) = request.into_parts();
        if let Some(max) = range.max {
            metadata.insert(MAX_STALENESS, max);
        }
        let request = Request::from_parts(metadata, extensions, range.request);
        let answer = RangeRequest::send(channel, request).await?;
        let staleness = reported_staleness(answer.metadata());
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

fn reported_staleness(metadata: &MetadataMap) -> Option<Duration> {
    let ms = metadata.get(STALENESS_MS)?.to_str().ok()?;
    ms.parse().ok().map(Duration::from_millis)
}
