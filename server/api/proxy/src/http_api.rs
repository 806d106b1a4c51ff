//! Serves the proxy's HTTP requests that are not gRPC.
//!
//! ```text
//!   /v3/…, /v3beta/…            `holdfast-gateway` translates JSON to calls, which fail over like any other
//!   /version, /health, /readyz  the first node that answers with a success
//!   /livez                      the proxy itself, which fails only if its restart would help
//!   /metrics                    the proxy's own
//! ```

use std::sync::Arc;

use futures_util::FutureExt;
use holdfast_client::relay::Patience;
use holdfast_gateway::{Bounds, Conversion, Gateway, JSON, TEXT, whole};
use holdfast_proto::{FILE_DESCRIPTOR_SET, metadata::KEYSPACE};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, header, request::Parts};
use http_body_util::{BodyExt, Limited};
use prost_reflect::DescriptorPool;
use tokio::time::Instant;
use tonic::{Status, body::Body};

use crate::{
    call::{Call, Context},
    limits, methods,
};

pub(crate) struct HttpApi {
    context: Arc<Context>,
    gateway: Gateway,
}

impl HttpApi {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let descriptors = DescriptorPool::decode(FILE_DESCRIPTOR_SET);
        let descriptors = descriptors.expect("the build has checked the descriptors");
        let (bytes_max, budget) = (limits::MESSAGE_BYTES_MAX, context.bodies.clone());
        let bounds = Bounds::new(bytes_max, limits::JSON_OPERATIONS_MAX, budget);
        let shared = context.clone();
        let entry = move |request, json| answer_json(shared.clone(), request, json).boxed();
        let gateway = Gateway::new(&descriptors, bounds, Box::new(entry));
        Self { context, gateway }
    }

    pub(crate) async fn answer(&self, request: Request<Body>) -> Response<Body> {
        // Any web page can make a browser send a request to loopback. It must not get the rights of the proxy.
        if request.headers().contains_key(header::ORIGIN) {
            let refusal = Status::permission_denied("holdfast: a web page must not use the proxy");
            return holdfast_gateway::error(&refusal);
        }
        let path = request.uri().path();
        if let Some(route) = holdfast_gateway::route_of(path) {
            let route = route.to_owned();
            return self.gateway.answer(&route, request).await;
        }
        // HTTP/1 can reuse a connection only after the body was read. Patroni sends a body with `GET /version`.
        let (mut head, body) = request.into_parts();
        // HAProxy's default check is `OPTIONS /`.
        if head.method == Method::OPTIONS && head.uri.path() == "/" {
            head.uri = Uri::from_static("/health");
        }
        let body = Limited::new(body, limits::HEAD_BYTES_MAX as usize).collect();
        let _ = tokio::time::timeout(limits::JSON_ARRIVAL_MAX, body).await;
        let first_segment = head.uri.path().split('/').nth(1);
        let is_read = [Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method);
        match first_segment {
            Some("livez") if is_read => self.liveness(),
            Some("metrics") if is_read => {
                let text = self.context.metrics.text(&self.context.relay);
                let text = text.expect("the names of the metrics are valid and distinct");
                whole(StatusCode::OK, prometheus::TEXT_FORMAT, text)
            }
            Some("version" | "health" | "readyz") if is_read => self.ask_nodes(&head).await,
            Some("livez" | "metrics" | "version" | "health" | "readyz") => {
                whole(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n")
            }
            _ => whole(StatusCode::NOT_FOUND, TEXT, "404 page not found\n"),
        }
    }

    fn liveness(&self) -> Response<Body> {
        let Some(url) = self.context.relay.displaced_by() else {
            return whole(StatusCode::OK, TEXT, "ok\n");
        };
        let why = format!(
            "no known node of the proxy's cluster answers, but {url} does; restart the proxy to use its cluster\n"
        );
        whole(StatusCode::SERVICE_UNAVAILABLE, TEXT, why)
    }

    /// Returns the response of a node, or `None` if no node answers.
    async fn fetch(&self, head: &Parts) -> Option<Response<Body>> {
        if self.context.is_own(head) {
            return None;
        }
        let patience = Patience {
            deadline: Some(Instant::now() + limits::RETRY_TIME_WITH_LEADER_MAX),
            retry_for: None,
        };
        let mut headers = HeaderMap::new();
        if let Some(name) = self.context.keyspace(head, patience).await.ok()? {
            headers.insert(KEYSPACE, name);
        }
        self.context.relay.fetch(&head.uri, &headers).await
    }

    async fn ask_nodes(&self, head: &Parts) -> Response<Body> {
        let Some(mut response) = self.fetch(head).await else {
            let body = r#"{"health":"false","reason":"the proxy reaches no node"}"#;
            return whole(StatusCode::SERVICE_UNAVAILABLE, JSON, body);
        };
        *response.version_mut() = head.version;
        if head.method == Method::HEAD {
            *response.body_mut() = Body::empty();
        }
        response
    }
}

async fn answer_json(
    context: Arc<Context>,
    request: Request<Body>,
    json: Conversion,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let (body, _share) = match json.frames(body, None).await {
        Ok(converted) => converted,
        Err(refusal) => return refusal.into_http(),
    };
    let mut call = Call::new(context, Request::from_parts(head, body));
    call.is_json = true;
    methods::answer(call).await
}
