//! Puts the services together: all of them for the client port, and some for requests that peers forward.

use std::{
    convert::Infallible,
    io,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use holdfast_access::Identity;
use holdfast_net::{
    ServeError, Serving, bind,
    listener::{self, Opened, Settles},
    run,
};
use holdfast_proto::{
    FILE_DESCRIPTOR_SET,
    etcdserverpb::{
        auth_server::{self, AuthServer},
        cluster_server::{self, ClusterServer},
        kv_server::{self, KvServer},
        lease_server::{self, LeaseServer},
        maintenance_server::{self, MaintenanceServer},
        watch_server::{self, WatchServer},
    },
    gathering::Gathering,
    metadata::TRACEPARENT,
    v1::{
        admin_server::{self, AdminServer},
        backups_server::{self, BackupsServer},
        keyspaces_server::{self, KeyspacesServer},
        membership_server::{self, MembershipServer},
        monitor_server::{self, MonitorServer},
        placement_server::{self, PlacementServer},
        sessions_server::{self, SessionsServer},
    },
    v3electionpb::election_server::{self, ElectionServer},
    v3lockpb::lock_server::{self, LockServer},
};
use holdfast_transport::PeerPort;
use http::{Request, Response};
use tokio_stream::StreamExt;
use tonic::{
    body::Body,
    codec::CompressionEncoding::{Gzip, Zstd},
    server::NamedService,
    service::Routes,
};
use tonic_health::pb::health_server;
use tonic_reflection::pb::v1::server_reflection_server;
use tower::{Service, ServiceExt, util::MapResponse};

use super::{
    access::{Origin, Port},
    admin::AdminService,
    auth::AuthService,
    authority_fixup::AuthorityStream,
    backup::BackupsService,
    client_port::ClientPort,
    cluster::ClusterService,
    connections,
    context::ServiceContext,
    election::ElectionService,
    fast_path::FastPath,
    health,
    keyspaces::KeyspacesService,
    kv::KvService,
    lease::LeaseService,
    lock::LockService,
    maintenance::MaintenanceService,
    membership::MembershipService,
    monitor::{self, MonitorService},
    placement::PlacementService,
    protocol::{Protocol, Served},
    reads,
    sessions::SessionsService,
    socket::ClientSocket,
    watch::{WatchService, with_own_body},
};
use crate::limits;

/// What the port of clients serves.
const CLIENT_SERVICES: Served = &[
    kv_server::SERVICE_NAME,
    watch_server::SERVICE_NAME,
    lease_server::SERVICE_NAME,
    lock_server::SERVICE_NAME,
    election_server::SERVICE_NAME,
    cluster_server::SERVICE_NAME,
    maintenance_server::SERVICE_NAME,
    auth_server::SERVICE_NAME,
    admin_server::SERVICE_NAME,
    backups_server::SERVICE_NAME,
    keyspaces_server::SERVICE_NAME,
    membership_server::SERVICE_NAME,
    monitor_server::SERVICE_NAME,
    placement_server::SERVICE_NAME,
    sessions_server::SERVICE_NAME,
    health_server::SERVICE_NAME,
    server_reflection_server::SERVICE_NAME,
];

/// Lets clients compress; whether answers are, [`Protocol`] decides. What a message is when it is
/// unpacked counts against the same bound as one that was not packed.
macro_rules! compressed {
    ($service:expr) => {
        $service
            .accept_compressed(Gzip)
            .accept_compressed(Zstd)
            .send_compressed(Gzip)
            .send_compressed(Zstd)
    };
}

/// Largest message of a client: a little more than the limit, so that a request slightly too large gets etcd's
/// status.
fn message_max(context: &ServiceContext) -> usize {
    context.request_bytes_max() + limits::REQUEST_OVERHEAD_BYTES_MAX as usize
}

fn watch_server(context: &Arc<ServiceContext>) -> WatchServer<WatchService> {
    let server = WatchServer::new(WatchService::new(context.clone()));
    compressed!(server.max_decoding_message_size(message_max(context)))
}

fn lock_server(context: &Arc<ServiceContext>) -> LockServer<LockService> {
    let server = LockServer::new(LockService(context.clone()));
    compressed!(server.max_decoding_message_size(message_max(context)))
}

fn election_server(context: &Arc<ServiceContext>) -> ElectionServer<ElectionService> {
    let server = ElectionServer::new(ElectionService(context.clone()));
    compressed!(server.max_decoding_message_size(message_max(context)))
}

fn backups_server(context: &Arc<ServiceContext>) -> BackupsServer<BackupsService> {
    let server = BackupsServer::new(BackupsService(context.clone()));
    compressed!(server.max_decoding_message_size(message_max(context)))
}

fn monitor_server(context: &Arc<ServiceContext>) -> MonitorServer<MonitorService> {
    let server = MonitorServer::new(MonitorService(context.clone()));
    compressed!(server.max_decoding_message_size(message_max(context)))
}

/// Where a connection comes from. Fails if its address has too many.
fn origin(context: &ServiceContext, connection: &Opened) -> io::Result<Arc<Origin>> {
    let certificate = connection
        .certificate()
        .filter(|_| context.config.tls.client_cert_auth);
    let identity = certificate.map_or(Identity::Anonymous, |it| {
        Identity::of_certificate(&it.common_name)
    });
    let (quotas, clients) = (&context.access.quotas, &context.monitor.clients);
    Origin::new(connection.address()?, identity, quotas, clients).map_err(|exceeded| {
        tracing::warn!(server = "clients", why = %exceeded, "a connection was refused");
        io::Error::other(exceeded)
    })
}

/// Serves clients on the address that the configuration names, over so many connections.
pub async fn serve_clients(
    context: Arc<ServiceContext>,
    connections_max: usize,
) -> Result<Serving, ServeError> {
    let mut sockets = Vec::new();
    for address in context.config.node.client_addrs() {
        sockets.push(bind("node.client_addr", address).await?);
    }
    let incoming = listener::accept(
        sockets,
        "clients",
        connections_max,
        Settles::ByHandshake,
        context.tls.clients.clone(),
        None,
    );
    let message_max = message_max(&context);
    let reads = context.reads.clone();
    let (reporter, health_service) = tonic_health::server::health_reporter();
    let reporting = tokio::spawn(health::report(reporter, context.clone()));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    let kv = Arc::new(KvService::new(context.clone(), reads.clone()));
    let routes = Routes::new(compressed!(
        KvServer::from_arc(kv.clone()).max_decoding_message_size(message_max)
    ))
    .add_service(compressed!(LeaseServer::new(LeaseService::new(
        context.clone()
    ))))
    .add_service(compressed!(ClusterServer::new(ClusterService::new(
        context.clone()
    ))))
    .add_service(compressed!(MaintenanceServer::new(
        MaintenanceService::new(context.clone(), reads)
    )))
    .add_service(compressed!(SessionsServer::new(SessionsService::new(
        context.clone()
    ))))
    .add_service(compressed!(KeyspacesServer::new(KeyspacesService::new(
        context.clone()
    ))))
    .add_service(compressed!(PlacementServer::new(PlacementService::new(
        context.clone()
    ))))
    .add_service(compressed!(AdminServer::new(AdminService::new(
        context.clone()
    ))))
    .add_service(compressed!(MembershipServer::new(MembershipService(
        context.clone()
    ))))
    .add_service(with_own_body(watch_server(&context)))
    .add_service(lock_server(&context))
    .add_service(backups_server(&context))
    .add_service(monitor_server(&context))
    .add_service(election_server(&context))
    .add_service(compressed!(AuthServer::new(AuthService(context.clone()))))
    .add_service(compressed!(health_service))
    .add_service(compressed!(reflection.build_v1()?))
    .prepare();
    let library = MapResponse::new(routes, reads::paced);
    let library = Protocol::new(library, CLIENT_SERVICES);
    let fast_path = FastPath::new(context.clone(), kv, library, message_max);
    let port = Arc::new(ClientPort::new(
        context.clone(),
        fast_path,
        CLIENT_SERVICES,
        message_max,
    ));
    let incoming = incoming.map(move |connection| {
        let (connection, port) = (connection?, port.clone());
        let origin = origin(&context, &connection)?;
        let traffic = context.metrics.traffic.clone();
        let socket = ClientSocket::new(connection, traffic, limits::CLIENT_WRITE_STALL_MAX);
        let answer = move |request| port.clone().answer(origin.clone(), request);
        Ok((Gathering::new(AuthorityStream::new(socket)), answer))
    });
    Ok(run("clients", |stopped| {
        Box::pin(async move {
            connections::serve(incoming, stopped).await;
            reporting.abort();
            Ok(())
        })
    }))
}

/// Adds the services that answer requests which other nodes forward.
pub fn serve_forwarded(port: PeerPort, context: &Arc<ServiceContext>) -> PeerPort {
    let kv = KvService::new(context.clone(), context.reads.clone());
    let kv = compressed!(KvServer::new(kv).max_decoding_message_size(message_max(context)));
    let leases = compressed!(LeaseServer::new(LeaseService::new(context.clone())));
    let hashes = MaintenanceService::new(context.clone(), context.reads.clone());
    let hashes = compressed!(MaintenanceServer::new(hashes));
    let sessions = compressed!(SessionsServer::new(SessionsService::new(context.clone())));
    let own = context.clone();
    port.with_forwarded(ForPeers(
        with_own_body(watch_server(context)),
        context.clone(),
    ))
    .with_forwarded(ForPeers(lock_server(context), context.clone()))
    .with_forwarded(ForPeers(election_server(context), context.clone()))
    .with_forwarded(ForPeers(backups_server(context), context.clone()))
    .with_forwarded(ForPeers(kv, context.clone()))
    .with_forwarded(ForPeers(leases, context.clone()))
    .with_forwarded(ForPeers(sessions, context.clone()))
    .with_forwarded(ForPeers(hashes, context.clone()))
    .with_forwarded(ForPeers(monitor_server(context), context.clone()))
    .with_integrity(context.integrity.clone())
    .with_activity(move |of_clients| Box::pin(monitor::own_activity(own.clone(), of_clients)))
}

/// A service on the peer port. Its requests pass the gate, and its large answers go out in slices.
#[derive(Clone)]
struct ForPeers<S>(S, Arc<ServiceContext>);

impl<S: NamedService> NamedService for ForPeers<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for ForPeers<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
    S: Clone + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Self(service, context) = self.clone();
        let serve = |request| async {
            let Ok(response) = service.oneshot(request).await;
            reads::paced(response)
        };
        let parent = request.headers().get(TRACEPARENT).map(|it| it.as_bytes());
        let name = request.uri().path().trim_start_matches('/');
        let span = parent.and_then(|_| context.monitor.traces.start(name, parent));
        let answer = async move {
            if context.access.is_open_to(Port::Peers) {
                return Ok(serve(request).await);
            }
            let keyspace = context.named_by(&mut request);
            Ok(context
                .access
                .guard(Port::Peers, &keyspace, request, serve)
                .await)
        };
        match span {
            Some(span) => Box::pin(span.around(answer)),
            None => Box::pin(answer),
        }
    }
}
