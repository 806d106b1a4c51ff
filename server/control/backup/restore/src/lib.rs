//! Plans a restore, and runs the plan. `holdfastctl` and a new cluster with `restore.from` both use this crate.
//!
//! ```text
//!   archive ─▶ catalog ─▶ choose ─▶ read and check ─┐
//!   snapshot file, or kept keyspace ─▶ check ───────┴─▶ Backup ─▶ decide ─▶ Plan ─▶ show ─▶ load
//!                            ▲                                      ▲
//!                            └───── Request (the flags), Live (the cluster)
//! ```
//!
//! `choose` and `decide` do no I/O, and no other code selects a history, a point in time, a keyspace, a setting or a
//! right. They are two steps only because the data of the chosen point must be read in between.
//!
//! - A plan restores exactly what was requested. Otherwise the restore is refused, and nothing has changed.
//! - A plan lifts no limit on zones and gives no right to an existing user, unless a flag asks for just that.
//! - If a plan switches authentication on, its keyspaces serve no client before that.
//! - The cluster refuses to restore a keyspace that has changed since the plan was made.
//! - [`operation`] runs all of this, and records it in the cluster. So a repeated command continues the same plan.

mod choice;
mod error;
pub mod limits;
mod live;
pub mod load;
pub mod operation;
mod overrides;
mod plan;
mod record;
mod request;
mod saved;
mod settings;
pub mod survey;
mod text;
pub mod undelete;
mod users;

pub use self::{
    error::Error,
    live::{Live, LiveKeyspace},
    plan::{Plan, Replaced, Step, decide},
    request::{Request, Users},
    saved::{Backup, Saved},
    settings::Change,
    users::{Addition, Import, all_of_etcd},
};
