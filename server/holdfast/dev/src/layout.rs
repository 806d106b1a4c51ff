//! The layout of the nodes of `holdfast dev`: ids, zones, ports, directories and flags.
//!
//! ```text
//! <data-dir>/dev.lock        held while a supervisor runs
//! <data-dir>/dev.sock        socket for `holdfast dev kill`
//! <data-dir>/cluster.json    the nodes as they run now
//! <data-dir>/certs/          certificates, with --tls
//! <data-dir>/node-1/         data directory of node 1
//! <data-dir>/node-1.log      what node 1 wrote to standard output and error
//! ```
//!
//! Each node has ten consecutive ports. The first two are its client port and its peer port. With `--rtt`, each other
//! zone gets a further pair, which adds that zone's delay.

use std::{
    num::NonZero,
    path::{Path, PathBuf},
    time::Duration,
};

use holdfast_client::TlsFiles;
use holdfast_proto::v1::MemberRole;

use super::{
    certificates,
    distance::{Distance, between},
};

/// The names of all possible zones.
const ZONES: [&str; 5] = ["zone-a", "zone-b", "zone-c", "zone-d", "zone-e"];
/// The maximum number of zones, and of nodes per zone.
pub const ZONES_MAX: u16 = ZONES.len() as u16;
/// The number of ports reserved per node: a client port and a peer port for each possible zone.
const PORT_STEP: u16 = 2 * ZONES_MAX;
const WORKER_THREADS: &str = "--worker-threads";
const WORST_VOTER_RTT: &str = "--worst-voter-rtt-ms";

/// The layout of a local cluster: zones, nodes, ports and distances.
#[derive(Debug, Clone)]
pub struct Shape {
    /// Client port of the first node.
    pub base_port: u16,
    /// The number of zones, at most [`ZONES_MAX`].
    pub zones: u16,
    /// The number of nodes in each zone, at most [`ZONES_MAX`].
    pub nodes_per_zone: u16,
    /// Whether the last of the `zones` has a single arbiter instead of full nodes.
    pub has_arbiter: bool,
    /// Whether the cluster has an additional zone with one reader node.
    pub has_reader: bool,
    /// The simulated round-trip times between zones.
    pub distances: Vec<Distance>,
    /// Whether all ports use TLS.
    pub tls: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Shape {
            base_port: 2379,
            zones: 3,
            nodes_per_zone: 1,
            has_arbiter: false,
            has_reader: false,
            distances: Vec::new(),
            tls: false,
        }
    }
}

impl Shape {
    /// Returns the names of the zones in use.
    pub fn zones(&self) -> &'static [&'static str] {
        &ZONES[..usize::from(self.zones) + usize::from(self.has_reader)]
    }

    /// Returns the zone and the role of each node. The founders come first, round-robin over their zones.
    fn nodes(&self) -> Vec<(&'static str, MemberRole)> {
        let (zones, mut nodes) = (usize::from(self.zones), Vec::new());
        for round in 0..self.nodes_per_zone {
            let full = &ZONES[..zones - usize::from(self.has_arbiter)];
            nodes.extend(full.iter().map(|zone| (*zone, MemberRole::Full)));
            if self.has_arbiter && round == 0 {
                nodes.push((ZONES[zones - 1], MemberRole::Arbiter));
            }
        }
        nodes.extend(self.has_reader.then(|| (ZONES[zones], MemberRole::Reader)));
        nodes
    }

    /// Returns the highest port that a node may use.
    pub fn last_port(&self) -> u32 {
        let nodes = self.nodes().len() as u32;
        // Without `--rtt`, a node uses only two of its ports.
        let of_node = if self.distances.is_empty() {
            2
        } else {
            PORT_STEP
        };
        u32::from(self.base_port) + (nodes - 1) * u32::from(PORT_STEP) + u32::from(of_node) - 1
    }
}

/// The proxy ports through which a distant zone reaches a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The zone whose clients and nodes use these ports.
    pub zone: &'static str,
    /// The round-trip time that the proxies add.
    pub round_trip: Duration,
    /// The proxy's port for clients in `zone`.
    pub client_port: u16,
    /// The proxy's port for nodes in `zone`.
    pub peer_port: u16,
}

/// The ports and paths of one node of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePlan {
    /// The node's number, from 1.
    pub id: u64,
    /// The name of the node's zone, such as `zone-a`.
    pub zone: &'static str,
    /// The node's role. A reader joins the running cluster. All other nodes are founders.
    pub role: MemberRole,
    /// The port on which the node listens for clients.
    pub client_port: u16,
    /// The port on which the node listens for other nodes.
    pub peer_port: u16,
    /// The proxy ports for each zone with a simulated distance. Other zones use the node's own ports.
    pub routes: Vec<Route>,
    /// The directory `node-N` in the cluster's data directory.
    pub data_dir: PathBuf,
    /// The file that gets the node's standard output and standard error.
    pub log_file: PathBuf,
    /// The directory of the certificates, if the node uses TLS.
    pub certs: Option<PathBuf>,
}

impl NodePlan {
    fn url(&self, port: u16) -> String {
        let scheme = self.certs.as_ref().map_or("http", |_| "https");
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Returns the TLS files that a client of this node needs, if it uses TLS.
    pub fn client_tls(&self) -> Option<TlsFiles> {
        self.certs.as_deref().map(certificates::of_client)
    }

    /// Returns the URL for clients, without simulated delay.
    pub fn client_url(&self) -> String {
        self.url(self.client_port)
    }

    /// Returns the URL for other nodes, without simulated delay.
    pub fn peer_url(&self) -> String {
        self.url(self.peer_port)
    }

    fn route(&self, zone: &str) -> Option<&Route> {
        self.routes.iter().find(|route| route.zone == zone)
    }

    /// Returns the URL for clients in `zone`, with that zone's simulated delay.
    pub fn client_url_from(&self, zone: &str) -> String {
        match self.route(zone) {
            Some(route) => self.url(route.client_port),
            None => self.client_url(),
        }
    }

    /// Returns the `--peer-route` value with which nodes in `zone` reach this node, if they must use a proxy.
    fn peer_route_from(&self, zone: &str) -> Option<String> {
        let route = self.route(zone)?;
        Some(format!("{}={}", self.id, self.url(route.peer_port)))
    }

    /// Returns the display name, such as `node-1 (zone-a)`.
    pub fn name(&self) -> String {
        format!("node-{} ({})", self.id, self.zone)
    }
}

/// Plans the nodes. [`Shape::last_port`] must not exceed 65535.
pub fn plan(data_dir: &Path, shape: &Shape) -> Vec<NodePlan> {
    let zones = shape.zones();
    (1..)
        .zip(shape.nodes())
        .map(|(id, (zone, role)): (u16, _)| {
            let client_port = shape.base_port + (id - 1) * PORT_STEP;
            let others = zones.iter().copied().filter(|other| *other != zone);
            // Compute proxy ports only for zones with a distance. For the other zones, the port number could overflow.
            let routes = others.zip(1..).filter_map(|(other, at)| {
                let round_trip = between(&shape.distances, zone, other);
                (!round_trip.is_zero()).then(|| Route {
                    zone: other,
                    round_trip,
                    client_port: client_port + 2 * at,
                    peer_port: client_port + 2 * at + 1,
                })
            });
            NodePlan {
                id: u64::from(id),
                zone,
                role,
                client_port,
                peer_port: client_port + 1,
                routes: routes.collect(),
                data_dir: data_dir.join(format!("node-{id}")),
                certs: shape.tls.then(|| data_dir.join("certs")),
                log_file: data_dir.join(format!("node-{id}.log")),
            }
        })
        .collect()
}

/// Returns the arguments of `holdfast` that start one node.
pub fn start_args(
    node: &NodePlan,
    all: &[NodePlan],
    node_flags: &[String],
) -> Vec<std::ffi::OsString> {
    let founders = all.iter().filter(|node| node.role != MemberRole::Reader);
    let members: Vec<String> = founders
        .clone()
        .map(|node| {
            format!(
                "{}={}={}={}",
                node.id,
                node.zone,
                node.peer_url(),
                node.client_url()
            )
        })
        .collect();
    let mut args: Vec<std::ffi::OsString> = vec!["start".into()];
    if node.role == MemberRole::Reader {
        let urls: Vec<String> = founders.map(NodePlan::client_url).collect();
        args.extend(["--join".into(), urls.join(",").into()]);
    } else {
        args.extend(["--id".into(), node.id.to_string().into()]);
        args.extend(["--initial-cluster".into(), members.join(",").into()]);
    }
    if node.role != MemberRole::Full {
        args.extend(["--role".into(), node.role.name().into()]);
    }
    for (flag, value) in [
        ("--zone", node.zone.to_owned()),
        ("--client-addr", format!("127.0.0.1:{}", node.client_port)),
        ("--advertise-client-url", node.client_url()),
        ("--peer-addr", format!("127.0.0.1:{}", node.peer_port)),
        ("--advertise-peer-url", node.peer_url()),
        ("--cluster-name", "holdfast-dev".to_owned()),
    ] {
        args.push(flag.into());
        args.push(value.into());
    }
    if let Some(dir) = &node.certs {
        args.extend(certificates::node_flags(dir, node.id));
    }
    args.push("--data-dir".into());
    args.push(node.data_dir.as_os_str().to_owned());
    for route in all
        .iter()
        .filter_map(|peer| peer.peer_route_from(node.zone))
    {
        args.push("--peer-route".into());
        args.push(route.into());
    }
    let is_given = |name: &str| node_flags.iter().any(|flag| flag.starts_with(name));
    // With authentication on, a reader can join only if it is on a list of peers.
    if node.certs.is_some() && !is_given("--peer-cert-allowed-") {
        args.push("--peer-cert-allowed-hostname".into());
        args.push(holdfast_tls::authority::PEER_HOST.into());
    }
    let farthest = node.routes.iter().map(|route| route.round_trip).max();
    if let Some(farthest) = farthest
        && !is_given(WORST_VOTER_RTT)
    {
        args.push(WORST_VOTER_RTT.into());
        args.push(farthest.as_millis().to_string().into());
    }
    if !is_given(WORKER_THREADS) {
        // Divide the cores among the nodes. More threads than cores would only add wake-ups.
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        args.push(WORKER_THREADS.into());
        args.push((cores / all.len()).max(1).to_string().into());
    }
    args.extend(node_flags.iter().map(Into::into));
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_directories_are_as_documented() {
        let nodes = plan(Path::new("data"), &Shape::default());
        let ports: Vec<_> = nodes
            .iter()
            .map(|node| (node.client_port, node.peer_port))
            .collect();
        assert_eq!(ports, [(2379, 2380), (2389, 2390), (2399, 2400)]);
        assert_eq!(nodes[2].data_dir, Path::new("data/node-3"));
        assert_eq!(nodes[2].name(), "node-3 (zone-c)");
        let last = Shape {
            base_port: 65_514,
            ..Shape::default()
        };
        assert_eq!(plan(Path::new("data"), &last)[2].peer_port, 65_535);
        assert_eq!(last.last_port(), 65_535);
    }

    #[test]
    fn an_arbiter_is_alone_in_its_zone_and_a_reader_comes_last() {
        let shape = Shape {
            nodes_per_zone: 2,
            has_arbiter: true,
            has_reader: true,
            ..Shape::default()
        };
        let nodes = plan(Path::new("data"), &shape);
        let nodes = nodes
            .iter()
            .map(|it| format!("{} {}", &it.zone[5..], it.role.name()));
        assert_eq!(
            Vec::from_iter(nodes),
            [
                "a full",
                "b full",
                "c arbiter",
                "a full",
                "b full",
                "d reader"
            ]
        );
    }

    #[test]
    fn proxy_ports_are_all_distinct() {
        let far = |zones: [&str; 2]| Distance {
            zones: zones.map(str::to_owned),
            round_trip: Duration::from_millis(30),
        };
        let mut distances = Vec::new();
        for (at, one) in ZONES.iter().enumerate() {
            distances.extend(ZONES[..at].iter().map(|other| far([one, other])));
        }
        let shape = Shape {
            base_port: 3000,
            zones: ZONES_MAX,
            nodes_per_zone: 2,
            distances,
            ..Shape::default()
        };
        let nodes = plan(Path::new("data"), &shape);
        let mut ports: Vec<u16> = Vec::new();
        for node in &nodes {
            ports.extend([node.client_port, node.peer_port]);
            ports.extend(
                node.routes
                    .iter()
                    .flat_map(|route| [route.client_port, route.peer_port]),
            );
        }
        ports.sort_unstable();
        assert_eq!(ports, (3000..3100).collect::<Vec<_>>());
        assert_eq!(shape.last_port(), 3099);
        assert_eq!((nodes[6].id, nodes[6].zone), (7, "zone-b"));
        assert_eq!(nodes[0].client_url_from("zone-a"), "http://127.0.0.1:3000");
        assert_eq!(nodes[0].client_url_from("zone-c"), "http://127.0.0.1:3004");
    }
}
