//! Where the nodes of `holdfast dev` live: ids, zones, ports, directories, flags.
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
//! Each node has ten ports in a row: for clients, for peers, and the same two once more for each other zone,
//! where zones lie apart.

use std::{
    num::NonZero,
    path::{Path, PathBuf},
    time::Duration,
};

use holdfast_client::TlsFiles;

use super::{
    certificates,
    distance::{Distance, between},
};

/// The zones that there can be.
const ZONES: [&str; 5] = ["zone-a", "zone-b", "zone-c", "zone-d", "zone-e"];
/// Most zones, and most nodes in each.
pub const ZONES_MAX: u16 = ZONES.len() as u16;
/// Ports of a node: two, seen from as many zones as there can be.
const PORT_STEP: u16 = 2 * ZONES_MAX;
const WORKER_THREADS: &str = "--worker-threads";
const WORST_VOTER_RTT: &str = "--worst-voter-rtt-ms";

/// How many nodes there are, and where.
#[derive(Debug, Clone)]
pub struct Shape {
    /// Client port of the first node.
    pub base_port: u16,
    /// Number of zones.
    pub zones: u16,
    /// Nodes in each of them.
    pub nodes_per_zone: u16,
    /// How far zones are from each other.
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
            distances: Vec::new(),
            tls: false,
        }
    }
}

impl Shape {
    /// Names of the zones.
    pub fn zones(&self) -> &'static [&'static str] {
        &ZONES[..usize::from(self.zones)]
    }

    /// The highest port that a node may use.
    pub fn last_port(&self) -> u32 {
        let nodes = u32::from(self.zones * self.nodes_per_zone);
        // Without distance a node has two ports.
        let of_node = if self.distances.is_empty() {
            2
        } else {
            PORT_STEP
        };
        u32::from(self.base_port) + (nodes - 1) * u32::from(PORT_STEP) + u32::from(of_node) - 1
    }
}

/// How a node is reached from a zone that lies apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Way {
    /// The zone that it leads from.
    pub zone: &'static str,
    /// Time there and back.
    pub round_trip: Duration,
    /// Port for clients of that zone.
    pub client_port: u16,
    /// Port for nodes of that zone.
    pub peer_port: u16,
}

/// One node as it is planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePlan {
    /// Number of the node.
    pub id: u64,
    /// Its zone.
    pub zone: &'static str,
    /// Port for clients.
    pub client_port: u16,
    /// Port for other nodes.
    pub peer_port: u16,
    /// How it is reached from zones that lie apart; from others by the ports above.
    pub ways: Vec<Way>,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// File of its output.
    pub log_file: PathBuf,
    /// The directory of the certificates, if it uses TLS.
    pub certs: Option<PathBuf>,
}

impl NodePlan {
    fn url(&self, port: u16) -> String {
        let scheme = self.certs.as_ref().map_or("http", |_| "https");
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// What its clients need for TLS.
    pub fn client_tls(&self) -> Option<TlsFiles> {
        self.certs.as_deref().map(certificates::of_client)
    }

    /// How clients reach it.
    pub fn client_url(&self) -> String {
        self.url(self.client_port)
    }

    /// How other nodes reach it.
    pub fn peer_url(&self) -> String {
        self.url(self.peer_port)
    }

    fn way(&self, zone: &str) -> Option<&Way> {
        self.ways.iter().find(|way| way.zone == zone)
    }

    /// How clients of a zone reach it.
    pub fn client_url_from(&self, zone: &str) -> String {
        match self.way(zone) {
            Some(way) => self.url(way.client_port),
            None => self.client_url(),
        }
    }

    /// How nodes of a zone reach it, if not at its own URL.
    fn peer_route_from(&self, zone: &str) -> Option<String> {
        let way = self.way(zone)?;
        Some(format!("{}={}", self.id, self.url(way.peer_port)))
    }

    /// What people call it.
    pub fn name(&self) -> String {
        format!("node-{} ({})", self.id, self.zone)
    }
}

/// The nodes, dealt to the zones in turn. [`Shape::last_port`] must be a port.
pub fn plan(data_dir: &Path, shape: &Shape) -> Vec<NodePlan> {
    let zones = shape.zones();
    (1..=shape.zones * shape.nodes_per_zone)
        .map(|id| {
            let zone = zones[usize::from(id - 1) % zones.len()];
            let client_port = shape.base_port + (id - 1) * PORT_STEP;
            let others = zones.iter().copied().filter(|other| *other != zone);
            // Only a zone that lies apart has ports: there may be none left for others.
            let ways = others.zip(1..).filter_map(|(other, at)| {
                let round_trip = between(&shape.distances, zone, other);
                (!round_trip.is_zero()).then(|| Way {
                    zone: other,
                    round_trip,
                    client_port: client_port + 2 * at,
                    peer_port: client_port + 2 * at + 1,
                })
            });
            NodePlan {
                id: u64::from(id),
                zone,
                client_port,
                peer_port: client_port + 1,
                ways: ways.collect(),
                data_dir: data_dir.join(format!("node-{id}")),
                certs: shape.tls.then(|| data_dir.join("certs")),
                log_file: data_dir.join(format!("node-{id}.log")),
            }
        })
        .collect()
}

/// The command line of one of the nodes, after the program.
pub fn start_args(
    node: &NodePlan,
    all: &[NodePlan],
    node_flags: &[String],
) -> Vec<std::ffi::OsString> {
    let members: Vec<String> = all
        .iter()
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
    for (flag, value) in [
        ("--id", node.id.to_string()),
        ("--zone", node.zone.to_owned()),
        ("--client-addr", format!("127.0.0.1:{}", node.client_port)),
        ("--advertise-client-url", node.client_url()),
        ("--peer-addr", format!("127.0.0.1:{}", node.peer_port)),
        ("--advertise-peer-url", node.peer_url()),
        ("--cluster-name", "holdfast-dev".to_owned()),
        ("--initial-cluster", members.join(",")),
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
    let farthest = node.ways.iter().map(|way| way.round_trip).max();
    if let Some(farthest) = farthest
        && !is_given(WORST_VOTER_RTT)
    {
        args.push(WORST_VOTER_RTT.into());
        args.push(farthest.as_millis().to_string().into());
    }
    if !is_given(WORKER_THREADS) {
        // More threads than cores would only wake each other.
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
    fn ports_and_directories_are_those_promised() {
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
    fn every_port_of_zones_that_lie_apart_is_one_of_its_own() {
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
            tls: false,
        };
        let nodes = plan(Path::new("data"), &shape);
        let mut ports: Vec<u16> = Vec::new();
        for node in &nodes {
            ports.extend([node.client_port, node.peer_port]);
            ports.extend(
                node.ways
                    .iter()
                    .flat_map(|way| [way.client_port, way.peer_port]),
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
