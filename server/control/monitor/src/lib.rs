//! What operators see of a cluster. The console, `holdfastctl` and `/metrics` all show what this crate collects.
//!
//! ```text
//!   requests ─▶ traffic ─ samples ─┬─▶ activity    the last seconds, in memory
//!                                  ├─▶ budgets     counts per day ───┐
//!   detector ─────────── faults ───┴─▶ incidents   observations ─────┼─▶ records in `system`
//!   holdfast-jepsen ─────────────────▶ drills      the scoreboard ───┘
//! ```
//!
//! - Each node writes only what it has seen itself. A reader combines the records of all nodes, so no node is in charge.
//! - Reads use the local replica of `system`, so they work without a quorum.
//! - A request costs one look-up and a few atomic additions. Nothing here decides anything about data.

mod activity;
mod budgets;
pub mod clients;
mod drills;
mod error;
mod incidents;
pub mod limits;
mod metrics;
mod records;
pub mod traces;
pub mod traffic;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_archiver::Backups;
use holdfast_consensus::raft::NodeId;
use holdfast_controller::membership::Membership;
use holdfast_detector::{Reporter, Suspicions};
use holdfast_integrity::Integrity;
use holdfast_keyspace::{Keyspaces, Registry};
use tokio::sync::watch;

pub use self::error::MonitorError;
use self::{
    activity::Recent, budgets::Ledger, clients::Clients, incidents::Incidents, traces::Traces,
    traffic::Traffic,
};

/// The parts of a node that the monitor reads.
pub struct Sources {
    /// This node.
    pub node: NodeId,
    /// Its groups.
    pub keyspaces: Arc<Keyspaces>,
    /// All keyspaces and members.
    pub registry: Arc<Registry>,
    /// The history of events.
    pub membership: Arc<Membership>,
    /// Its failure detector.
    pub reporter: Reporter,
    /// Wakes the monitor when the detector changes its mind.
    pub suspicions: watch::Receiver<Arc<Suspicions>>,
    /// Its comparison of replicas.
    pub integrity: Arc<Integrity>,
    /// Its backups.
    pub backups: Arc<Backups>,
}

/// The monitor of one node.
pub struct Monitor {
    /// Counts the requests of each keyspace.
    pub traffic: Traffic,
    /// The open connections.
    pub clients: Clients,
    /// Starts the spans of requests.
    pub traces: Traces,
    sources: Sources,
    recent: Recent,
    ledger: Ledger,
    incidents: Incidents,
}

impl Monitor {
    /// Requests are counted from now on. Everything else needs [`Self::run`].
    pub fn new(sources: Sources, traces: Traces) -> Self {
        Self {
            traffic: Traffic::new(sources.registry.clone()),
            clients: Clients::default(),
            traces,
            sources,
            recent: Recent::default(),
            ledger: Ledger::default(),
            incidents: Incidents::default(),
        }
    }

    /// Samples, observes and writes, until it is dropped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let sample = async {
                loop {
                    tokio::time::sleep(limits::SAMPLE_INTERVAL).await;
                    let samples = self.traffic.sample();
                    self.ledger.add(&samples);
                    self.incidents.add(&samples);
                    self.recent.add(samples, &self.sources.keyspaces);
                }
            };
            tokio::join!(
                sample,
                self.observe_faults(),
                self.write_observations(),
                self.write_tallies()
            );
        })
    }
}
