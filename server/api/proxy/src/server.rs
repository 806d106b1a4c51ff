//! Starts a proxy, serves its connections in HTTP/1 and HTTP/2, and stops it.
//!
//! A proxy starts without any node, and its calls wait for one. To stop, it closes its port, sends GOAWAY, ends the
//! streams with `Unavailable` and finishes the other calls. Clients then continue with the next proxy at that address.

use std::{convert::Infallible, pin::pin, sync::Arc};

use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use holdfast_client::Client;
use holdfast_gateway::Budget;
use holdfast_net::{authority_fixup::AuthorityStream, tls::NodeTls};
use holdfast_proto::gathering::Gathering;
use http::{Request, Response, Version, header};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use tokio::{sync::watch, task::JoinSet};
use tonic::body::Body;

use crate::{
    call::{Call, Context},
    domains::Domains,
    http_api::HttpApi,
    limits,
    listen::{Listener, Socket},
    methods,
    metrics::Metrics,
    settings::{Settings, StartError},
};

/// A proxy whose address is bound.
pub struct Server {
    listener: Listener,
    tls: Arc<NodeTls>,
    context: Arc<Context>,
}

fn refused(error: impl ToString) -> StartError {
    StartError::Refused(error.to_string())
}

impl Server {
    /// Checks the settings, binds the address, and begins to look for nodes. Must be called within a tokio runtime.
    pub fn bind(settings: Settings) -> Result<Self, StartError> {
        settings.check()?;
        let tls = Arc::new(NodeTls::load_for_clients(&settings.own_tls).map_err(refused)?);
        let agent = format!("holdfast-proxy/{:08x}", rand::random::<u32>());
        let mut client = Client::builder()
            .endpoints(&settings.endpoints)
            .tls(settings.nodes_tls)
            .user_agent(&agent)
            .hang_after(limits::SILENCE_MAX);
        if let Some(zone) = settings.zone {
            client = client.zone(zone);
        }
        let relay = client.relay().map_err(refused)?;
        let listener = Listener::bind(&settings.listen, settings.socket_mode, tls.clients.clone());
        let listener = listener.map_err(|error| StartError::Listen(settings.listen, error))?;
        let context = Arc::new(Context {
            relay,
            agent,
            address: listener.address.clone(),
            has_tls: tls.clients.is_required(),
            usual_keyspace: settings.keyspace,
            domains: Domains::new(settings.keyspace_domains),
            bodies: Budget::new(limits::BODY_MEMORY_BYTES_MAX),
            metrics: Metrics::new().expect("the names of the metrics are valid"),
            stopping: watch::Sender::new(false),
        });
        Ok(Self {
            listener,
            tls,
            context,
        })
    }

    /// Serves applications until `stopped` completes, and then finishes the running calls.
    pub fn serve(self, stopped: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.run(stopped).boxed()
    }

    async fn run(mut self, mut stopped: BoxFuture<'static, ()>) {
        let http_api = Arc::new(HttpApi::new(self.context.clone()));
        let reloading = tokio::spawn(self.tls.follow_files(|| None));
        let mut connections = JoinSet::new();
        tracing::info!(address = %self.listener.address, "the proxy listens");
        loop {
            self.context
                .metrics
                .connections
                .set(connections.len() as i64);
            tokio::select! {
                () = &mut stopped => break,
                Some(_) = connections.join_next() => {}
                Some(socket) = self.listener.sockets.next() => match socket {
                    Ok(socket) if connections.len() < limits::CONNECTIONS_MAX => {
                        connections.spawn(serve(socket, self.context.clone(), http_api.clone()));
                    }
                    Ok(_) => tracing::warn!("too many connections: a new one was closed"),
                    Err(error) => tracing::warn!(%error, "a connection was not accepted"),
                },
            }
        }
        drop(self.listener);
        self.context.stopping.send_replace(true);
        let finished = async { while connections.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(limits::STOP_TIME_MAX, finished).await;
        reloading.abort();
        tracing::info!("the proxy has stopped");
    }
}

async fn serve(socket: Socket, context: Arc<Context>, http_api: Arc<HttpApi>) {
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HTTP_IDLE_MAX)
        .max_buf_size(limits::HEAD_BYTES_MAX as usize);
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Some(limits::CLIENT_KEEPALIVE_INTERVAL))
        .keep_alive_timeout(limits::CLIENT_KEEPALIVE_TIMEOUT)
        .max_concurrent_streams(limits::STREAMS_PER_CONNECTION_MAX)
        .max_pending_accept_reset_streams(Some(limits::STREAMS_CANCELLED_MAX))
        .max_header_list_size(limits::HEAD_BYTES_MAX)
        .initial_stream_window_size(limits::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .auto_date_header(false);
    let stopped = context.stopped();
    let service = service_fn(move |request| {
        answer(context.clone(), http_api.clone(), request)
            .map(Ok::<_, Infallible>)
            .boxed()
    });
    let socket = TokioIo::new(Gathering::new(AuthorityStream::new(socket)));
    let mut served = pin!(http.serve_connection(socket, service));
    let ended = tokio::select! {
        ended = &mut served => ended,
        () = stopped => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection of an application ended");
    }
}

async fn answer(
    context: Arc<Context>,
    http_api: Arc<HttpApi>,
    request: Request<Incoming>,
) -> Response<Body> {
    let request = request.map(Body::new);
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let is_grpc = request.version() == Version::HTTP_2
        && content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
    if is_grpc {
        methods::answer(Call::new(context, request)).await
    } else {
        http_api.answer(request).boxed().await
    }
}
