//! Decides whether a node may vote and serve clients.
//!
//! [`Standing`] is a pure state machine: it has no clock, no lock and no I/O. A node gives it each [`Event`] together
//! with the current [`Facts`], performs the [`Action`]s that it returns, and publishes its [`Outward`] view. The
//! simulation of an operator's mistakes drives the same code.
//!
//! These files hold the decisions:
//!
//! | file | question |
//! | --- | --- |
//! | `standing.rs` | Which state is this node in? |
//! | `standing/proof.rs` | Has a starting node heard enough to take part? |
//! | `gate.rs` | In which groups, and with which peers, does it take part? |
//! | `standing/recognition.rs` | Who has sent this message, and what may be taken from it? |
//! | `standing/quorums.rs` | Does this cluster serve, and does another one stand against it? |

mod contacts;
mod event;
mod gate;
pub mod limits;
mod outward;
mod reasons;
mod standing;

pub use self::{
    contacts::Relation,
    event::{Action, Application, Event, Evidence, Facts, Groups, Original, Own, Search, Verdict},
    gate::{Gate, Quorums},
    outward::{Outward, Phase, Users},
    standing::{Standing, are_same_founders, boots_of, claims},
};

/// A member id.
pub type NodeId = u64;
/// The id of a Raft group.
pub type GroupId = u64;
