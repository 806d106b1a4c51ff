//! HTTP on the client port: every request that is not gRPC.
//!
//! ```text
//!   /v3/…, /v3beta/…           `holdfast-gateway` translates JSON to calls of this node's gRPC services
//!   /console/…                 browsers.rs  the files of `holdfast-console`
//!   /health, /livez, /readyz   probes.rs
//!   /metrics                   metrics.rs
//!   /version
//! ```
//!
//! Paths, bodies and statuses are those of etcd 3.5.

mod browsers;
mod drain;
pub(crate) mod metrics;
mod probes;

use std::sync::Arc;

use holdfast_gateway::{Gateway, JSON, TEXT, whole};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use serde_json::json;
use tonic::body::Body;

use self::metrics::exporter::Exporter;
use super::context::ServiceContext;
use crate::etcd::version;

/// Returns whether a request is for the gRPC services.
pub(super) fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && (content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
            // Only gRPC paths contain a dot. Accept them without a content type too, except from browsers, because any
            // web page can make a browser send such a request.
            || (request.method() == Method::POST
                && request.uri().path().contains('.')
                && !request.headers().contains_key(header::ORIGIN)))
}

/// Serves the HTTP paths.
pub(super) struct HttpApi {
    pub(super) context: Arc<ServiceContext>,
    pub(super) gateway: Gateway,
    pub(super) exporter: Exporter,
}

impl HttpApi {
    pub(super) async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let version = request.version();
        let request = request.map(|body| Body::new(drain::Drained(body, version)));
        let path = request.uri().path();
        let route = path.strip_prefix("/v3/");
        if let Some(route) = route.or_else(|| path.strip_prefix("/v3beta/")) {
            let route = route.to_owned();
            return self.call_gateway(&route, request).await;
        }
        let (head, _) = request.into_parts();
        let path = head.uri.path();
        if let Some(response) = self.console_file(&head) {
            return response;
        }
        let probe = probes::Probe::of(path);
        if probe.is_none() && !matches!(path, "/version" | "/metrics") {
            return whole(StatusCode::NOT_FOUND, TEXT, "404 page not found\n");
        }
        // Load balancers often probe with HEAD.
        if head.method != Method::GET && head.method != Method::HEAD {
            let mut response = whole(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
            let allowed = HeaderValue::from_static("GET");
            response.headers_mut().insert(header::ALLOW, allowed);
            return response;
        }
        match probe {
            Some(probe) => probe.answer(&self.context, &head).await,
            None if path == "/version" => versions(),
            None => match self.exporter.scrape().await {
                Ok(text) => whole(StatusCode::OK, prometheus::TEXT_FORMAT, text),
                Err(why) => whole(StatusCode::INTERNAL_SERVER_ERROR, TEXT, why),
            },
        }
    }
}

fn versions() -> Response<Body> {
    // `json!` would sort the names. Scripts match on etcd's order.
    let (server, cluster) = (version::ETCD_SERVER, version::ETCD_CLUSTER);
    let own = json!(version::HOLDFAST);
    let body = format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","holdfast":{own}}}"#);
    whole(StatusCode::OK, JSON, body)
}
