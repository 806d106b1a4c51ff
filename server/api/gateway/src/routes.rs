//! Maps HTTP paths to gRPC methods: etcd's paths, and those of Holdfast's methods that the console uses.
//!
//! A route is the part of a path below `/v3/`. `holdfast-rpcs` declares the routes of each method.

use std::collections::HashMap;

use holdfast_rpcs::{Rpc, declared};
use http::Uri;
use prost_reflect::{DescriptorPool, MethodDescriptor};

/// Returns the route of a path that belongs to the gateway.
pub fn route_of(path: &str) -> Option<&str> {
    let route = path.strip_prefix("/v3/");
    route.or_else(|| path.strip_prefix("/v3beta/"))
}

/// Returns the method that a route calls.
pub fn rpc_of(route: &str) -> Option<Rpc> {
    let mut all = Rpc::ALL.iter().copied();
    all.find(|rpc| declared(*rpc).json_routes.contains(&route))
}

/// Returns whether a route is a report, which changes nothing and shows no keys.
pub fn only_reports(route: &str) -> bool {
    route.starts_with("holdfast/report/")
}

/// Returns the gRPC path and the descriptor for each route.
pub(super) fn resolve(pool: &DescriptorPool) -> HashMap<&'static str, (Uri, MethodDescriptor)> {
    let mut resolved = HashMap::new();
    for &rpc in Rpc::ALL {
        for route in declared(rpc).json_routes {
            let method = descriptor(pool, rpc).expect("every method with a route is compiled in");
            resolved.insert(*route, (Uri::from_static(rpc.path()), method));
        }
    }
    resolved
}

fn descriptor(pool: &DescriptorPool, rpc: Rpc) -> Option<MethodDescriptor> {
    let (service, name) = rpc.path().strip_prefix('/')?.split_once('/')?;
    let service = pool.get_service_by_name(service)?;
    service.methods().find(|method| method.name() == name)
}
