//! Finds out who may call the method of a request. While authentication is on, an unknown method is refused for every
//! caller.

use holdfast_config::AuditKind;
use holdfast_rpcs::{Rpc, Who, declared};

/// A gRPC method, who may call it, and its category in the audit log.
pub(super) type Method = (Rpc, Who, AuditKind);

/// Marks a request that has come through the JSON gateway.
#[derive(Clone, Copy)]
pub(crate) struct ViaGateway;

pub(super) fn find<B>(request: &http::Request<B>) -> Option<Method> {
    let rpc = Rpc::from_path(request.uri().path())?;
    let row = declared(rpc);
    // Patroni 4.0.6 signs in only after it has listed the members.
    if rpc == Rpc::ClusterMemberList && request.extensions().get::<ViaGateway>().is_some() {
        return Some((rpc, Who::Seeker, row.audit));
    }
    Some((rpc, row.who, row.audit))
}
