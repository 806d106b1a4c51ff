//! Sends each request on the client port to gRPC or to HTTP, and counts the gRPC calls.
//!
//! ```text
//!   request ─ gRPC? ─┬─ yes ───────────────────────────┬─▶ count ─▶ access/gate.rs ─▶ fast_path.rs
//!                    └─ no ─▶ http_api.rs ─▶ gateway ──┘
//! ```

use std::{convert::Infallible, sync::Arc};

use futures_util::FutureExt;
use holdfast_proto::FILE_DESCRIPTOR_SET;
use http::{Request, Response};
use hyper::body::Incoming;
use prost_reflect::DescriptorPool;
use tonic::body::Body;
use tower::Service;

use super::{
    access::{Origin, Port},
    context::ServiceContext,
    fast_path::{Answer, FastPath},
    http_api::{self, Gateway, HttpApi},
    metrics::{
        calls::{Call, Calls},
        exporter::Exporter,
    },
    protocol::Served,
};

/// Everything that is served on the client port.
pub(super) struct ClientPort<S> {
    grpc: Arc<Grpc<S>>,
    http: HttpApi,
}

struct Grpc<S> {
    context: Arc<ServiceContext>,
    fast_path: FastPath<S>,
    calls: Calls,
}

impl<S> Grpc<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
{
    async fn guarded(&self, origin: &Origin, mut request: Request<Body>) -> Response<Answer> {
        let serve = |request| async {
            let Ok(response) = self.fast_path.answer(request).await;
            response
        };
        let keyspace = self.context.named_by(&mut request);
        (self.context.access)
            .guard(Port::Clients(origin), &keyspace, request, serve)
            .await
    }
}

fn counted(call: Option<Call>, response: Response<Answer>) -> Response<Answer> {
    match call {
        Some(call) => call.finish(response),
        None => response,
    }
}

impl<S> ClientPort<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + Sync
        + 'static,
{
    pub(super) fn new(
        context: Arc<ServiceContext>,
        fast_path: FastPath<S>,
        services: Served,
        message_bytes_max: usize,
    ) -> Self {
        let descriptors = DescriptorPool::decode(FILE_DESCRIPTOR_SET);
        let descriptors = descriptors.expect("the build has checked the descriptors");
        let calls = Calls::new(&context.metrics, &descriptors, services);
        let grpc = Arc::new(Grpc {
            context: context.clone(),
            fast_path,
            calls,
        });
        let entry = grpc.clone();
        let entry = move |request: Request<Body>| {
            let grpc = entry.clone();
            let response = async move {
                let call = grpc.calls.start(request.uri().path());
                let origin = request.extensions().get::<Arc<Origin>>().cloned();
                let origin = origin.expect("`answer` has put it there");
                counted(call, grpc.guarded(&origin, request).await).map(Body::new)
            };
            response.boxed()
        };
        let http = HttpApi {
            gateway: Gateway::new(&descriptors, message_bytes_max, Box::new(entry)),
            exporter: Exporter::new(context.clone()),
            context,
        };
        Self { grpc, http }
    }

    pub(super) async fn answer(
        self: Arc<Self>,
        origin: Arc<Origin>,
        mut request: Request<Incoming>,
    ) -> Result<Response<Answer>, Infallible> {
        if !http_api::is_grpc(&request) {
            request.extensions_mut().insert(origin);
            // Boxed, so that the future of a gRPC call has no room for it.
            let response = Box::pin(self.http.answer(request.map(Body::new))).await;
            return Ok(response.map(Answer::Library));
        }
        let call = self.grpc.calls.start(request.uri().path());
        if !self.grpc.context.access.is_open_to(Port::Clients(&origin)) {
            let response = Box::pin(self.grpc.guarded(&origin, request.map(Body::new))).await;
            return Ok(counted(call, response));
        }
        let Ok(response) = self.grpc.fast_path.answer(request).await;
        Ok(counted(call, response))
    }
}
