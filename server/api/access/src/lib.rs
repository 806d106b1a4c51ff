//! Authentication and authorization. This crate depends on neither consensus nor gRPC. The node stores the policy and
//! calls this crate to check requests.
//!
//! ```text
//!   password ─ Passwords ─▶ token ─ Tokens ─┐
//!   certificate ────────────────────────────┼─▶ Identity ─ Policy ─▶ Grants ─▶ allowed, or a Refusal
//!   caller signed by a peer ────────────────┘                 ▲
//!                                                  Change ────┘
//! ```
//!
//! [`audit`] logs what callers did, and [`Quotas`] limits the resources of each caller.

pub mod audit;
mod change;
#[cfg(test)]
mod fuzz;
mod grants;
mod identity;
pub mod limits;
mod password;
mod policy;
mod quota;
mod refusal;
mod revocation;
mod token;
mod turns;
mod uses;

pub use self::{
    change::Change,
    grants::Grants,
    identity::Identity,
    password::Passwords,
    policy::Policy,
    quota::{Client, Exceeded, Held, Quotas, Resource},
    refusal::Refusal,
    revocation::is_revocation,
    token::{Extensions, KeyError, Tokens},
    uses::{Mode, Use, UsesKeys},
};

/// The name of the user who must exist, and of the role that may do everything.
pub const ROOT: &str = "root";
