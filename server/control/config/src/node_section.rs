//! The section `[node]`: its values, and their form in the file.
//!
//! In the file, `client_addr` holds all client addresses. [`NodeConfig`] separates the first from the others, and
//! from the Unix sockets.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use super::{
    address::{self, Addresses, MetricsAddr},
    setting::section,
};

/// The client address of a node that has only Unix sockets.
const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The identity of this node and its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "NodeSection", into = "NodeSection")]
pub struct NodeConfig {
    /// The id of a founding node, 1 or more. 0 if the node joins a cluster, or if the id is not set.
    pub id: u64,
    /// The name of the node, which a new member id does not change. Empty means `node-` and its first id.
    pub name: String,
    /// What the node does when it has lost data.
    pub rejoin: Rejoin,
    /// Whether the node votes, leads and serves clients.
    pub role: Role,
    /// Failure domain of the node. Empty if not set.
    pub zone: String,
    /// Directory for all data of the node. Empty if not set.
    pub data_dir: PathBuf,
    /// The address on which the node listens for clients. It has the port 0 if the node has only Unix sockets.
    pub client_addr: SocketAddr,
    /// The other client addresses, if the setting `client_addr` has several.
    pub extra_client_addrs: Vec<SocketAddr>,
    /// The Unix sockets in the setting `client_addr`.
    pub client_sockets: Vec<PathBuf>,
    /// URLs at which the node serves clients without TLS. [`Self::plain_client_addrs`] parses them.
    pub plain_client_urls: Vec<String>,
    /// How clients reach this node. Empty before `resolve` means `http://client_addr`.
    pub advertise_client_url: String,
    /// URLs at which the node serves probes and metrics. [`Self::metrics_addrs`] parses them.
    pub listen_metrics_urls: Vec<String>,
    /// The address on which the node listens for other nodes.
    pub peer_addr: SocketAddr,
    /// Further such addresses. [`Self::peer_addrs`] parses them.
    pub extra_peer_addrs: Vec<String>,
    /// Whether a wildcard address stands for both IPv4 and IPv6.
    pub dual_stack: bool,
    /// How other nodes reach this node. Empty before `resolve` means `http://peer_addr`.
    pub advertise_peer_url: String,
    /// URLs that this node uses instead of the URLs that other nodes advertise.
    pub peer_routes: Vec<PeerRoute>,
    /// Threads that serve requests and replicate. 0 before `resolve` means one for each core.
    pub worker_threads: usize,
    /// Whether a second process frees the memory of a killed node.
    pub memory_process: bool,
    /// Domains whose direct subdomains name keyspaces.
    pub keyspace_domains: Vec<String>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        NodeSection::default().into()
    }
}

/// What a node does when its data directory is empty, old or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rejoin {
    /// The node gets a new member id and copies the data from the other nodes.
    Auto,
    /// The node stays out of the cluster.
    Never,
}

/// The role that a node asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The role that the cluster has recorded, or `Full` for a new node. So a forgotten setting changes nothing.
    Keep,
    /// The node votes, leads and serves clients.
    Full,
    /// The node votes, but passes each leadership on, and is not offered to clients.
    Arbiter,
    /// The node has replicas and serves clients, but never votes.
    Reader,
}

/// The route from this node to another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerRoute {
    /// The member id of the other node.
    #[serde(deserialize_with = "value::number")]
    pub id: u64,
    /// The URL that this node uses to reach the other node.
    pub url: String,
}

impl NodeConfig {
    /// Returns the TCP addresses in the setting `client_addr`.
    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        if self.client_addr == NO_ADDRESS && !self.client_sockets.is_empty() {
            return Vec::new();
        }
        [&[self.client_addr], &self.extra_client_addrs[..]].concat()
    }

    /// Returns all addresses on which the node listens for clients, as text.
    pub fn client_listeners(&self) -> Vec<String> {
        let all = Addresses {
            tcp: [self.client_addrs(), self.plain_client_addrs()].concat(),
            sockets: self.client_sockets.clone(),
        };
        all.texts()
    }

    /// Returns the addresses in `plain_client_urls`. A URL that `resolve` refuses is left out.
    pub fn plain_client_addrs(&self) -> Vec<SocketAddr> {
        let urls = self.plain_client_urls.iter();
        urls.filter_map(|url| address::parse(url).ok()).collect()
    }

    /// Returns the different addresses on which the node listens for other nodes. One that `resolve` refuses is left
    /// out.
    pub fn peer_addrs(&self) -> Vec<SocketAddr> {
        let extra = self.extra_peer_addrs.iter();
        let mut addrs = Vec::from_iter(extra.filter_map(|text| address::parse(text).ok()));
        addrs.push(self.peer_addr);
        addrs.sort_unstable();
        addrs.dedup();
        addrs
    }

    /// Returns the different addresses in `listen_metrics_urls`. A URL that `resolve` refuses is left out.
    pub fn metrics_addrs(&self) -> Vec<MetricsAddr> {
        let urls = self.listen_metrics_urls.iter();
        let mut addrs = Vec::from_iter(urls.filter_map(|url| MetricsAddr::parse(url).ok()));
        addrs.sort_unstable();
        addrs.dedup();
        addrs
    }

    /// Returns the URL at which this node reaches the node `id`: its configured route, or else its advertised `url`.
    pub fn route<'a>(&'a self, id: u64, url: &'a str) -> &'a str {
        let route = self.peer_routes.iter().find(|route| route.id == id);
        route.map_or(url, |route| &route.url)
    }
}

section! {
    /// The section `[node]` in the form that it has in the file.
    pub(crate) struct NodeSection in "node" {
        /// Number of this node in --initial-cluster, 1 or more. Leave it out with --join.
        id: u64 = 0, Integer, "id", "";
        /// Name of this node. A node that joins with the name of a member that is down takes its place.
        name: String = String::new(), Text, "name", "node- and its first member id";
        /// What to do if the data directory is empty, old or damaged: auto gets a new member id and copies the data
        /// from other nodes; never stays out of the cluster.
        rejoin: Rejoin = Rejoin::Auto, Choice(&["auto", "never"]), "rejoin";
        /// Role of this node: full votes, leads and serves clients; arbiter only votes; reader only serves clients.
        /// keep is the role that the cluster has recorded, or full for a new node.
        role: Role = Role::Keep, Choice(&["keep", "full", "arbiter", "reader"]), "role";
        /// Failure domain of this node, such as its data centre.
        zone: String = String::new(), Text, "zone", "";
        /// Directory for all data of this node. Each node needs its own.
        data_dir: PathBuf = PathBuf::new(), Text, "data-dir", "";
        /// Addresses to listen on for clients. unix://PATH is a Unix socket without TLS, for the node's user and group.
        /// May be repeated.
        client_addr: Addresses = Addresses { tcp: vec![localhost(2379)], sockets: Vec::new() }, Addresses, "client-addr";
        /// Further URLs to listen on for clients, without TLS and without a client certificate, such as
        /// http://127.0.0.1:4001. May be repeated.
        plain_client_urls: Vec<String> = Vec::new(), Urls, "plain-client-urls", "none";
        /// URL at which clients reach this node. Required if the client address is a wildcard such as 0.0.0.0.
        advertise_client_url: String = String::new(), Text, "advertise-client-url", "the client address";
        /// Further URLs to listen on for /metrics, /health, /livez, /readyz and /version. They need no client
        /// certificate, and https uses --cert-file. May be repeated.
        listen_metrics_urls: Vec<String> = Vec::new(), Urls, "listen-metrics-urls", "only the client port";
        /// Address to listen on for other nodes.
        peer_addr: SocketAddr = localhost(2380), Address, "peer-addr";
        /// Further addresses to listen on for other nodes. May be repeated.
        extra_peer_addrs: Vec<String> = Vec::new(), Urls, "extra-peer-addrs", "none";
        /// Let each wildcard address, such as 0.0.0.0, take both IPv4 and IPv6, as far as the machine has them.
        dual_stack: bool = false, Switch, "dual-stack";
        /// URL at which other nodes reach this node. Required if the peer address is a wildcard such as 0.0.0.0.
        advertise_peer_url: String = String::new(), Text, "advertise-peer-url", "the peer address";
        /// Connect to another node at this URL instead of its advertised one, for example through a tunnel or a proxy.
        /// May be repeated.
        peer_routes: Vec<PeerRoute> = Vec::new(), Routes, "peer-route", "the peers' own URLs";
        /// Number of threads for requests and replication. If nodes share a machine, divide its cores among them.
        worker_threads: usize = 0, Integer, "worker-threads", "one for each core";
        /// Start the second process, holdfast-memory, which lets the peers notice a crash sooner. Turn it off with
        /// --memory-process=false.
        memory_process: bool = true, Switch, "memory-process";
        /// Domains whose subdomains select a keyspace. With example.com, a request to orders.example.com uses the
        /// keyspace `orders`.
        keyspace_domains: Vec<String> = vec!["localhost".to_owned()], Domains, "keyspace-domains", "localhost";
    }
}

fn localhost(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

impl From<NodeConfig> for NodeSection {
    fn from(node: NodeConfig) -> Self {
        let tcp = node.client_addrs();
        Self {
            id: node.id,
            name: node.name,
            rejoin: node.rejoin,
            role: node.role,
            zone: node.zone,
            data_dir: node.data_dir,
            client_addr: Addresses {
                tcp,
                sockets: node.client_sockets,
            },
            plain_client_urls: node.plain_client_urls,
            advertise_client_url: node.advertise_client_url,
            listen_metrics_urls: node.listen_metrics_urls,
            peer_addr: node.peer_addr,
            extra_peer_addrs: node.extra_peer_addrs,
            dual_stack: node.dual_stack,
            advertise_peer_url: node.advertise_peer_url,
            peer_routes: node.peer_routes,
            worker_threads: node.worker_threads,
            memory_process: node.memory_process,
            keyspace_domains: node.keyspace_domains,
        }
    }
}

impl From<NodeSection> for NodeConfig {
    fn from(node: NodeSection) -> Self {
        let mut tcp = node.client_addr.tcp.into_iter();
        Self {
            id: node.id,
            name: node.name,
            rejoin: node.rejoin,
            role: node.role,
            zone: node.zone,
            data_dir: node.data_dir,
            client_addr: tcp.next().unwrap_or(NO_ADDRESS),
            extra_client_addrs: tcp.collect(),
            client_sockets: node.client_addr.sockets,
            plain_client_urls: node.plain_client_urls,
            advertise_client_url: node.advertise_client_url,
            listen_metrics_urls: node.listen_metrics_urls,
            peer_addr: node.peer_addr,
            extra_peer_addrs: node.extra_peer_addrs,
            dual_stack: node.dual_stack,
            advertise_peer_url: node.advertise_peer_url,
            peer_routes: node.peer_routes,
            worker_threads: node.worker_threads,
            memory_process: node.memory_process,
            keyspace_domains: node.keyspace_domains,
        }
    }
}
