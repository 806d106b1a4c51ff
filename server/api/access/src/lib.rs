//! Who may do what. This crate knows neither consensus nor gRPC; the node stores the policy and asks it.
//!
//! ```text
//!   password ─ Passwords ─▶ token ─ Tokens ─┐
//!   certificate ────────────────────────────┼─▶ Identity ─ Policy ─▶ Grants ─▶ allowed, or a Refusal
//!   a peer's signed word ───────────────────┘                 ▲
//!                                                  Change ────┘
//! ```
//!
//! [`audit`] writes down what callers did, and [`Quotas`] bounds what each of them may use.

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
mod token;
mod uses;

pub use self::{
    change::Change,
    grants::Grants,
    identity::Identity,
    password::Passwords,
    policy::Policy,
    quota::{Client, Exceeded, Held, Quotas, Resource},
    refusal::Refusal,
    token::{KeyError, Tokens},
    uses::{Mode, Use, UsesKeys},
};

/// The name of the user who must exist, and of the role that may do everything.
pub const ROOT: &str = "root";
