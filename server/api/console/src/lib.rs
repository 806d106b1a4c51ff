//! The web console, and the rules for requests from browsers.
//!
//! The console is plain JavaScript in `assets/`, compiled into the program. It is an ordinary client of the JSON
//! gateway, so users and roles apply to it without extra code.
//!
//! - Its pages load nothing from other sites, and the browser forbids them to build HTML from strings.
//! - A page of another origin cannot write. Another member's console may read reports, so that it keeps working when
//!   its own node is down.

mod files;
mod origin;

pub use self::{
    files::PATH,
    origin::{Sender, share_with},
};

/// The URLs and host names under which browsers may reach the cluster.
pub struct Site<'a> {
    /// The client URLs of all members.
    pub member_urls: Vec<String>,
    /// Further host names of this node.
    pub hosts: &'a [String],
    /// Domains in which the first label of a host name selects a keyspace.
    pub domains: &'a [String],
}
