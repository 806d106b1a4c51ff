//! Puts the services together: all of them for the client port, and some for requests that peers forward.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{TryFutureExt, future::MapOk};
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
    v1::{
        admin_server::{self, AdminServer},
        backups_server::{self, BackupsServer},
        keyspaces_server::{self, KeyspacesServer},
        membership_server::{self, MembershipServer},
        placement_server::{self, PlacementServer},
        sessions_server::{self, SessionsServer},
    },
    v3electionpb::election_server::{self, ElectionServer},
    v3lockpb::lock_server::{self, LockServer},
};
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
use tower::{Service, util::MapResponse};

use super::{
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
    placement::PlacementService,
    protocol::{Protocol, Served},
    reads,
    sessions::SessionsService,
    socket::ClientSocket,
    watch::{WatchService, with_own_body},
};
use crate::{
    limits,
    net::{
        ServeError, Serving, bind,
        listener::{self, Settles},
        run,
    },
    transport::PeerPort,
};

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

/// Serves clients on the address that the configuration names, over so many connections.
pub async fn serve_clients(
    context: Arc<ServiceContext>,
    connections_max: usize,
) -> Result<Serving, ServeError> {
    let mut sockets = Vec::new();
    for address in context.config.node.client_addrs() {
        sockets.push(bind("node.client_addr", address).await?);
    }
    let traffic = context.metrics.traffic.clone();
    let incoming = listener::accept(
        sockets,
        "clients",
        connections_max,
        Settles::ByHandshake,
        context.tls.clients.clone(),
        None,
    )
    .map(move |connection| {
        let socket =
            ClientSocket::new(connection?, traffic.clone(), limits::CLIENT_WRITE_STALL_MAX);
        Ok(Gathering::new(AuthorityStream::new(socket)))
    });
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
    .add_service(election_server(&context))
    .add_service(compressed!(AuthServer::new(AuthService(context.clone()))))
    .add_service(compressed!(health_service))
    .add_service(compressed!(reflection.build_v1()?))
    .prepare();
    let library = MapResponse::new(routes, reads::paced);
    let library = Protocol::new(library, CLIENT_SERVICES);
    let fast_path = FastPath::new(context.clone(), kv, library, message_max);
    let port = Arc::new(ClientPort::new(
        context,
        fast_path,
        CLIENT_SERVICES,
        message_max,
    ));
    Ok(run("clients", |stopped| {
        Box::pin(async move {
            let answer = move |request| port.clone().answer(request);
            connections::serve(incoming, stopped, answer).await;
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
    port.with_forwarded(Paced(with_own_body(watch_server(context))))
        .with_forwarded(Paced(lock_server(context)))
        .with_forwarded(Paced(election_server(context)))
        .with_forwarded(Paced(backups_server(context)))
        .with_forwarded(Paced(kv))
        .with_forwarded(Paced(leases))
        .with_forwarded(Paced(sessions))
        .with_forwarded(Paced(hashes))
        .with_integrity(context.integrity.clone())
}

/// A service whose large answers go out in slices.
#[derive(Clone)]
struct Paced<S>(S);

impl<S: NamedService> NamedService for Paced<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Paced<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(Response<Body>) -> Response<Body>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request).map_ok(reads::paced as fn(_) -> _)
    }
}
