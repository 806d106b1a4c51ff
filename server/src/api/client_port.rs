//! Sends each request on the client port to gRPC or to HTTP, and counts the gRPC calls.
//!
//! ```text
//!   request ─ gRPC? ─┬─ yes ───────────────────────────┬─▶ count ─▶ access/gate.rs ─▶ fast_path.rs
//!                    └─ no ─▶ http_api.rs ─▶ gateway ──┘
//! ```

use std::{convert::Infallible, pin::pin, sync::Arc};

use futures_util::FutureExt;
use holdfast_gateway::Gateway;
use holdfast_proto::FILE_DESCRIPTOR_SET;
use http::{Request, Response, header::USER_AGENT};
use hyper::body::Incoming;
use prost_reflect::DescriptorPool;
use tonic::body::Body;
use tower::Service;

use super::{
    access::{Origin, Port},
    context::ServiceContext,
    fast_path::{Answer, FastPath},
    http_api::{self, HttpApi},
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
    /// Answers a call that has to pass the gate, or is traced.
    async fn guarded(
        &self,
        origin: &Origin,
        call: Option<Call>,
        mut request: Request<Body>,
    ) -> Response<Answer> {
        let serve = |request| async {
            let Ok(response) = self.fast_path.answer(request).await;
            response
        };
        let keyspace = self.context.named_by(&mut request);
        let access = &self.context.access;
        let answer = pin!(access.guard(Port::Clients(origin), &keyspace, request, serve));
        let response = match call.as_ref().and_then(Call::span) {
            Some(span) => span.around(answer).await,
            None => answer.await,
        };
        counted(call, response)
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
        let entry = move |mut request: Request<Body>| {
            let grpc = entry.clone();
            let response = async move {
                let origin = request.extensions().get::<Arc<Origin>>().cloned();
                let origin = origin.expect("`answer` has put it there");
                let call = grpc.calls.start(&grpc.context, &origin, &mut request);
                grpc.guarded(&origin, call, request).await.map(Body::new)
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
            let agent = || request.headers().get(USER_AGENT)?.to_str().ok();
            origin.listed.note_agent(agent);
            request.extensions_mut().insert(origin);
            // Boxed, so that the future of a gRPC call has no room for it.
            let response = Box::pin(self.http.answer(request.map(Body::new))).await;
            return Ok(response.map(Answer::Library));
        }
        let context = &self.grpc.context;
        let call = self.grpc.calls.start(context, &origin, &mut request);
        let is_traced = call.as_ref().is_some_and(|call| call.span().is_some());
        if is_traced || !context.access.is_open_to(Port::Clients(&origin)) {
            return Ok(Box::pin(self.grpc.guarded(&origin, call, request.map(Body::new))).await);
        }
        let Ok(response) = self.grpc.fast_path.answer(request).await;
        Ok(counted(call, response))
    }
}
