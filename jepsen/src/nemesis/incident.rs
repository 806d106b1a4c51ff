//! Lists the incidents and the cluster that each one needs. `incidents.rs` runs them.

use std::{fmt, time::Duration};

use clap::ValueEnum;

/// How long a node must be down in an incident before the cluster declares it dead.
pub(super) const DEAD_AFTER: Duration = Duration::from_secs(5);
/// How long a node must be down before the cluster declares it dead, if its whole zone is down.
pub(super) const ZONE_DEAD_AFTER: Duration = Duration::from_secs(15);

/// A fixed sequence of faults that a cluster must get through without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Incident {
    /// A minority is asked to remove the other members (Consul 5922)
    MinorityRemoves,
    /// Each node in turn is down for longer than the limit for dead nodes (Consul 8118)
    RollingReboot,
    /// The disk of a node hangs, and the node still answers (PD 10778)
    BrokenDisk,
    /// A zone is lost, is replaced, and returns (PD 4227)
    ZoneReturns,
    /// A node is dead while leaders keep moving (PD 3226)
    MovingLeaders,
    /// A keyspace goes from five replicas to three while a zone is down (TiKV 8169)
    FewerReplicas,
    /// A replacement dies while it copies, and another node joins (Cluster API 4365)
    HalfDoneReplacement,
    /// Five nodes lose two, which come back empty (Cluster API 10125)
    TwoOfFiveLost,
    /// Replicas move over links that they saturate (CockroachDB 25512)
    BusyCopy,
    /// A node hangs with its connections open (CockroachDB 79648)
    HungNode,
    /// A rolling restart begins while a node is sick (etcd-druid, DEP-07)
    SickUpgrade,
    /// A switch drops the connections between the leader and one follower (Cloudflare, 2020-11-02)
    FaultySwitch,
    /// The leader comes back with an empty disk
    EmptyDisk,
    /// One replica has a wrong value in valid files
    ReplicaDiffers,
    /// A keyspace is restored from a snapshot after later writes
    RestoreInPlace,
    /// Three of five nodes are lost, the others are recovered, and the lost ones return
    QuorumLost,
    /// A user tries requests beyond its permission, and loses the permission while one node is paused
    PermissionEnds,
}

/// The second event inside a long cut of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InCut {
    /// The cut is the only event
    Nothing,
    /// A voter in the zone restarts
    Restart,
    /// All nodes of the zone lose power, and start again
    Power,
    /// A voter in the zone restarts with an old copy of its files
    OldDisk,
    /// A user loses a permission. Needs --users
    Revocation,
    /// The backup must reach the newest revision. Needs --backup
    Backup,
}

/// The size of the cluster that an incident needs. The cluster always has three zones.
pub struct Layout {
    /// Number of nodes that found the cluster.
    pub nodes: u64,
    /// Number of nodes that join later, all in the first zone.
    pub spares: usize,
    /// Number of keyspaces that the workload uses.
    pub keyspaces: u64,
    /// Roughly how long the incident takes.
    pub time: Duration,
}

impl Incident {
    /// Returns the size of the cluster that this incident needs.
    pub fn layout(self) -> Layout {
        let (nodes, spares, keyspaces, seconds) = match self {
            Incident::MinorityRemoves | Incident::FewerReplicas => (5, 0, 3, 35),
            Incident::TwoOfFiveLost => (5, 0, 3, 60),
            Incident::QuorumLost => (5, 0, 1, 40),
            Incident::RollingReboot | Incident::ZoneReturns => (3, 1, 3, 50),
            Incident::BrokenDisk | Incident::MovingLeaders => (3, 1, 3, 30),
            Incident::BusyCopy | Incident::HungNode => (3, 1, 3, 40),
            Incident::HalfDoneReplacement => (3, 2, 3, 50),
            Incident::SickUpgrade | Incident::FaultySwitch => (3, 0, 3, 35),
            Incident::EmptyDisk => (3, 0, 0, 8),
            Incident::ReplicaDiffers | Incident::RestoreInPlace | Incident::PermissionEnds => {
                (3, 0, 0, 15)
            }
        };
        Layout {
            nodes,
            spares,
            keyspaces,
            time: Duration::from_secs(seconds),
        }
    }

    /// Returns the arguments for every node. They keep the Raft log short, so that a new replica needs a snapshot.
    pub fn server_arguments() -> [String; 4] {
        [
            format!("--dead-after-ms={}", DEAD_AFTER.as_millis()),
            format!("--zone-dead-after-ms={}", ZONE_DEAD_AFTER.as_millis()),
            "--log-entries-max=20".to_owned(),
            "--flush-interval-ms=1000".to_owned(),
        ]
    }

    /// Returns the incident's one-line description from the command-line help.
    pub fn describe(self) -> String {
        let value = self.to_possible_value().expect("no incident is hidden");
        value
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default()
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no incident is hidden");
        f.write_str(value.get_name())
    }
}
