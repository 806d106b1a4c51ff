//! Decides which nodes hold the replicas of each keyspace, and which replica leads.
//!
//! Each keyspace has a [`PlacementSpec`]: its home zone, its survival goal and its failover zones. This crate turns the
//! specs and the observed state of the cluster into single steps, each with a reason. It is pure: it uses no clock,
//! randomness or I/O, so the same calls give the same results. Time is a [`Duration`](std::time::Duration) since any
//! fixed epoch.
//!
//! ```text
//!             spec ─▶ choose_voters ─▶ Choice, or why not (Unmet)      when a keyspace is made or altered
//!
//!   Observed ──┬──▶ plan ──▶ [Step] ──▶ placement controller ────┐     repeatedly
//!      ▲       │      ▲ │                                        │
//!      │       │    Memory (since when, how often, what next)    │
//!      └───────┼─────────────────────────────────────────────────┘
//!              ├──▶ risks      what the loss of a zone or a node would stop
//!              ├──▶ forecast   the voters after a node has left, and what they no longer survive
//!              ├──▶ what_if    the leader and the latency after a loss
//!              └──▶ explain    why a keyspace is where it is, and what it waits for
//!
//!   the leader is lost: election_order ranks the candidates; planning corrects the result later
//! ```
//!
//! # Guarantees
//!
//! - **A goal is met or refused.** [`choose_voters`] returns voters that meet the survival goal, or an error that says
//!   what is missing.
//! - **Only an operator makes a keyspace weaker.** No other move reduces the set of zones whose loss leaves a quorum or
//!   a copy, or the number of nodes that the keyspace can lose. With two zones, the named home or else the larger zone
//!   has the majority.
//! - **A node that was not forced out waits for its replacement.** If that fails, the node keeps its vote.
//! - **No zone has the only copies**, if the spec allows another zone that has a node.
//! - **No step loses a quorum.** Voters change only while a majority of the old and a majority of the new voters are
//!   healthy and caught up. A new replica is a learner until it has caught up.
//! - **Leadership never goes to a node that is unhealthy, lags, or whose lag is unknown.**
//! - **Roles hold.** A reader never gets a vote. An arbiter votes, but is never preferred as the leader.
//! - **Moves are rate-limited.** Leaders move a few at a time ([`Policy`]), and only to nodes that have been healthy
//!   for a while. A flapping node waits longer each time.
//! - **Nothing moves back and forth.** A replica or leader in an allowed place stays there. A move for balance needs a
//!   difference of two or more, so the next move never undoes it.
//! - **Decisions are deterministic.** There are no hash maps. A fixed hash of the keyspace id and the node id breaks
//!   ties.

mod auto_home;
mod choice;
mod decide;
mod departure;
mod explain;
mod fitness;
mod index;
mod latency;
mod memory;
mod observed;
mod order;
mod plan;
mod policy;
mod quorum;
mod readers;
mod replacement;
mod risk;
mod shape;
#[cfg(test)]
mod sketch;
mod spec;
mod step;
mod survival;
mod topology;
mod what_if;

pub use choice::{Choice, Load, Placed, choose_voters};
pub use departure::{Forecast, forecast};
pub use explain::{Explanation, explain, wanted_voters};
pub use latency::Latency;
pub use memory::{Memory, Refusal};
pub use observed::{CopyProgress, Objectives, Observation, Observed, WritesRefused};
pub use order::election_order;
pub use plan::plan;
pub use policy::Policy;
pub use readers::wanted_readers;
pub use risk::{Risk, risks};
pub use spec::{Home, PlacementSpec, Survive, Unmet};
pub use step::{Action, Step};
pub use survival::Loss;
pub use topology::{Cluster, Health, KeyspaceId, Node, NodeId, RoundTrips};
pub use what_if::{Broken, Outlook, ZoneLatency, what_if};
