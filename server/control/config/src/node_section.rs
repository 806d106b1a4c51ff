//! The section `[node]`: its values, and their form in the file.
//!
//! In the file, `client_addr` holds all client addresses. [`NodeConfig`] separates the first from the others.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use super::address::{self, Addresses};

/// The identity of this node and its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "NodeSection", into = "NodeSection")]
pub struct NodeConfig {
    /// Number of a founding node, 1 or more. 0 for a node that joins, and until it is given.
    pub id: u64,
    /// The name that stays when the node gets a new member id. Empty means `node-` and its first id.
    pub name: String,
    /// What the node does when it has lost data.
    pub rejoin: Rejoin,
    /// Failure domain of the node. Empty until it is given.
    pub zone: String,
    /// Directory of everything the node keeps. Empty until it is given.
    pub data_dir: PathBuf,
    /// The address on which the node listens for clients.
    pub client_addr: SocketAddr,
    /// The other addresses, if the setting `client_addr` has several.
    pub extra_client_addrs: Vec<SocketAddr>,
    /// How clients reach this node. Empty before `resolve` means `http://client_addr`.
    pub advertise_client_url: String,
    /// The address on which the node listens for other nodes.
    pub peer_addr: SocketAddr,
    /// How other nodes reach this node. Empty before `resolve` means `http://peer_addr`.
    pub advertise_peer_url: String,
    /// Where this node reaches others, if not at the URLs that they advertise.
    pub peer_routes: Vec<PeerRoute>,
    /// Threads that serve requests and replicate. 0 before `resolve` means one for each core.
    pub worker_threads: usize,
    /// Domains whose direct subdomains name keyspaces.
    pub keyspace_domains: Vec<String>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        NodeConfig {
            id: 0,
            name: String::new(),
            rejoin: Rejoin::Auto,
            zone: String::new(),
            data_dir: PathBuf::new(),
            client_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 2379)),
            extra_client_addrs: Vec::new(),
            advertise_client_url: String::new(),
            peer_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 2380)),
            advertise_peer_url: String::new(),
            peer_routes: Vec::new(),
            worker_threads: 0,
            keyspace_domains: vec!["localhost".to_owned()],
        }
    }
}

/// What a node does when its data directory is empty, old or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rejoin {
    /// It gets a new member id and copies the data from the other nodes.
    Auto,
    /// It stays out of the cluster.
    Never,
}

/// The route from this node to another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerRoute {
    /// Number of the other node.
    #[serde(deserialize_with = "value::number")]
    pub id: u64,
    /// Where this node connects to reach it.
    pub url: String,
}

impl NodeConfig {
    /// Returns every address on which the node listens for clients.
    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        [&[self.client_addr], &self.extra_client_addrs[..]].concat()
    }

    /// Where this node connects to reach the node `id`, which advertises `url`.
    pub fn route<'a>(&'a self, id: u64, url: &'a str) -> &'a str {
        let route = self.peer_routes.iter().find(|route| route.id == id);
        route.map_or(url, |route| &route.url)
    }
}

/// The section as the file has it. See [`NodeConfig`] for the fields.
#[derive(Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NodeSection {
    #[serde(deserialize_with = "value::number")]
    id: u64,
    name: String,
    #[serde(deserialize_with = "value::word")]
    rejoin: Rejoin,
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
            name: node.name,
            rejoin: node.rejoin,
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
            name: node.name,
            rejoin: node.rejoin,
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
