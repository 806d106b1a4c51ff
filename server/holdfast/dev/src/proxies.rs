//! The proxies that delay the traffic between zones for `holdfast dev --rtt`.
//!
//! ```text
//!   nodes and clients of zone-b ──▶ port "node-1 from zone-b" ──▶ half the round trip ──▶ node-1 (zone-a)
//!                               ◀── half the round trip ◀────────────────────────────────
//! ```
//!
//! For every other zone, a node has one client port and one peer port with a proxy behind it. So the port
//! identifies the zone of the sender. `holdfast-links` carries the bytes, as in the fault-testing harness.
//! The harness has a single port in front of a node and looks up the sender instead, because it breaks links
//! between nodes that know only one address of each other.
//!
//! - All traffic between two zones passes a proxy: requests, replication and failure detection.
//! - A proxy adds delay and does not limit the rate. A new connection costs a round trip before its first byte.
//! - While the process of a node is not running, its proxies refuse connections. The refusal is immediate;
//!   on a real network it takes a round trip.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use holdfast_links::{LinkFault, LinkState, carry};
use rand::{SeedableRng, rngs::StdRng};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::sleep,
};

use super::{layout::NodePlan, screen::Screen, supervisor::Status};

/// Time until a port is taken again after it could not be.
const BIND_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// The proxies between the zones. They and their connections end when this is dropped.
pub struct Proxies {
    _tasks: JoinSet<()>,
}

impl Proxies {
    /// Starts a proxy for each port that leads from one zone to a node of another.
    pub fn start(nodes: &[NodePlan], status: &watch::Receiver<Status>, screen: Screen) -> Proxies {
        let mut tasks = JoinSet::new();
        for node in nodes {
            for way in &node.ways {
                for (port, target) in [
                    (way.client_port, node.client_port),
                    (way.peer_port, node.peer_port),
                ] {
                    let proxy = Proxy {
                        node: node.id,
                        port,
                        target: (Ipv4Addr::LOCALHOST, target).into(),
                        round_trip: way.round_trip,
                    };
                    tasks.spawn(proxy.run(status.clone(), screen));
                }
            }
        }
        Proxies { _tasks: tasks }
    }
}

/// One port that leads to a node from another zone.
#[derive(Clone, Copy)]
struct Proxy {
    node: u64,
    port: u16,
    target: SocketAddr,
    round_trip: Duration,
}

impl Proxy {
    /// Listens whenever the process of the node runs. Ends with the supervisor.
    async fn run(self, mut status: watch::Receiver<Status>, screen: Screen) {
        let link = Arc::new(LinkState::new(LinkFault::distance(self.round_trip / 2)));
        let mut connections = JoinSet::new();
        while until(&mut status, |status| status.runs(self.node)).await {
            let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, self.port)).await {
                Ok(listener) => listener,
                Err(error) => {
                    screen.event(format!(
                        "port {}, which leads to node-{} from another zone, cannot be used: {error}",
                        self.port, self.node
                    ));
                    sleep(BIND_AGAIN_AFTER).await;
                    continue;
                }
            };
            loop {
                tokio::select! {
                    biased;
                    _ = until(&mut status, |status| !status.runs(self.node)) => break,
                    accepted = listener.accept() => match accepted {
                        Ok((opener, _)) => {
                            connections.spawn(self.carry(opener, link.clone()));
                        }
                        // Out of files, or the opener has gone already.
                        Err(_) => sleep(BIND_AGAIN_AFTER).await,
                    },
                    Some(_) = connections.join_next() => {}
                }
            }
        }
    }

    async fn carry(self, opener: TcpStream, link: Arc<LinkState>) {
        // The kernel has answered the handshake, which takes a round trip in earnest.
        sleep(self.round_trip).await;
        // Nothing about a link that is only long is random.
        carry(opener, self.target, &link, &link, StdRng::seed_from_u64(0)).await;
    }
}

/// Waits until the cluster is as it should be. False if it is no more.
async fn until(status: &mut watch::Receiver<Status>, is_so: impl Fn(&Status) -> bool) -> bool {
    status.wait_for(is_so).await.is_ok()
}
