//! The section `[node]` as the file spells it: `client_addr` holds all client addresses.

use std::{net::SocketAddr, path::PathBuf};

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use super::{
    address::{self, Addresses},
    sections::{NodeConfig, PeerRoute},
};

/// See [`NodeConfig`] for the fields.
#[derive(Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct NodeSection {
    #[serde(deserialize_with = "value::number")]
    id: u64,
    zone: String,
    data_dir: PathBuf,
    client_addr: Addresses,
    advertise_client_url: String,
    #[serde(deserialize_with = "address::deserialize")]
    peer_addr: SocketAddr,
    advertise_peer_url: String,
    peer_routes: Vec<PeerRoute>,
    #[serde(deserialize_with = "value::number")]
    worker_threads: usize,
    #[serde(deserialize_with = "value::list")]
    keyspace_domains: Vec<String>,
}

impl Default for NodeSection {
    fn default() -> Self {
        NodeConfig::default().into()
    }
}

impl From<NodeConfig> for NodeSection {
    fn from(node: NodeConfig) -> Self {
        Self {
            id: node.id,
            zone: node.zone,
            data_dir: node.data_dir,
            client_addr: Addresses {
                first: node.client_addr,
                rest: node.extra_client_addrs,
            },
            advertise_client_url: node.advertise_client_url,
            peer_addr: node.peer_addr,
            advertise_peer_url: node.advertise_peer_url,
            peer_routes: node.peer_routes,
            worker_threads: node.worker_threads,
            keyspace_domains: node.keyspace_domains,
        }
    }
}

impl From<NodeSection> for NodeConfig {
    fn from(node: NodeSection) -> Self {
        Self {
            id: node.id,
            zone: node.zone,
            data_dir: node.data_dir,
            client_addr: node.client_addr.first,
            extra_client_addrs: node.client_addr.rest,
            advertise_client_url: node.advertise_client_url,
            peer_addr: node.peer_addr,
            advertise_peer_url: node.advertise_peer_url,
            peer_routes: node.peer_routes,
            worker_threads: node.worker_threads,
            keyspace_domains: node.keyspace_domains,
        }
    }
}
