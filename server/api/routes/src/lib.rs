//! Turns the services of the client API into routes that decode requests and encode responses.
//!
//! tonic generates a generic server for each service, with much code for each method. Here those servers are compiled
//! for trait objects. So an edit of a service does not compile them again.

use std::{convert::Infallible, sync::Arc};

use holdfast_proto::{
    etcdserverpb::{
        auth_server::{Auth, AuthServer},
        cluster_server::{Cluster, ClusterServer},
        kv_server::{Kv, KvServer},
        lease_server::{Lease, LeaseServer},
        maintenance_server::{Maintenance, MaintenanceServer},
        watch_server::{Watch, WatchServer},
    },
    v1::{
        GroupsResponse, PeersResponse,
        admin_server::{Admin, AdminServer},
        backups_server::{Backups, BackupsServer},
        drills_server::{Drills, DrillsServer},
        keyspaces_server::{Keyspaces, KeyspacesServer},
        membership_server::{Membership, MembershipServer},
        monitor_server::{Monitor, MonitorServer},
        placement_server::{Placement, PlacementServer},
        reports_server::{Reports, ReportsServer},
        rollouts_server::{Rollouts, RolloutsServer},
        sessions_server::{Sessions, SessionsServer},
        tokens_server::{Tokens, TokensServer},
        users_server::{Users, UsersServer},
    },
    v3electionpb::election_server::{Election, ElectionServer},
    v3lockpb::lock_server::{Lock, LockServer},
};
use http::{Request, Response};
use tonic::{
    body::Body,
    codec::CompressionEncoding::{Gzip, Zstd},
    codegen::BoxStream,
    service::{LayerExt, Layered},
};
use tower::util::BoxCloneSyncService;

/// A generated gRPC server `S` as a boxed tower service. `S` remains in the type only to supply the service's name.
pub type Route<S> = Layered<BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>, S>;

/// The default size limit of a request message, in bytes. It equals tonic's default.
pub const DEFAULT_MESSAGE_BYTES: usize = 4 << 20;

/// Defines one route function for each gRPC service. The functions are not generic, so they are compiled in this crate.
macro_rules! routes {
    ($($name:ident: $server:ident<$service:ty>,)*) => {$(
        /// Returns the route to this service. The route accepts compressed requests of up to `message_bytes_max` bytes
        /// after decompression.
        pub fn $name(service: Arc<$service>, message_bytes_max: usize) -> Route<$server<Arc<$service>>> {
            let server = $server::new(service)
                .max_decoding_message_size(message_bytes_max)
                .accept_compressed(Gzip)
                .accept_compressed(Zstd)
                .send_compressed(Gzip)
                .send_compressed(Zstd);
            tower::layer::layer_fn(BoxCloneSyncService::new).named_layer(server)
        }
    )*};
}

routes! {
    admin: AdminServer<dyn Admin<WatchGroupsStream = BoxStream<GroupsResponse>>>,
    auth: AuthServer<dyn Auth>,
    backups: BackupsServer<dyn Backups>,
    cluster: ClusterServer<dyn Cluster>,
    drills: DrillsServer<dyn Drills>,
    election: ElectionServer<dyn Election>,
    keyspaces: KeyspacesServer<dyn Keyspaces>,
    kv: KvServer<dyn Kv>,
    lease: LeaseServer<dyn Lease>,
    lock: LockServer<dyn Lock>,
    maintenance: MaintenanceServer<dyn Maintenance>,
    membership: MembershipServer<dyn Membership>,
    monitor: MonitorServer<dyn Monitor<WatchPeersStream = BoxStream<PeersResponse>>>,
    placement: PlacementServer<dyn Placement>,
    reports: ReportsServer<dyn Reports>,
    rollouts: RolloutsServer<dyn Rollouts>,
    sessions: SessionsServer<dyn Sessions>,
    tokens: TokensServer<dyn Tokens>,
    users: UsersServer<dyn Users>,
    watch: WatchServer<dyn Watch>,
}
