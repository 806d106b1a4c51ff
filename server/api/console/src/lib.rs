//! The web console, and the rules for requests from browsers.
//!
//! The console is plain JavaScript in `assets/`, compiled into the program. It is a client of the JSON gateway like any
//! other, so users and roles apply to it without code of its own.
//!
//! - Its pages load nothing from other sites, and the browser refuses them any HTML that is made from a string.
//! - A page of another origin cannot write. The console of another member may read reports, so that it outlives its node.

mod files;
mod origin;

pub use self::{
    files::PATH,
    origin::{Sender, share_with},
};

/// The names under which a cluster is known.
pub struct Site<'a> {
    /// The client URLs of all members.
    pub member_urls: Vec<String>,
    /// Further host names of this node.
    pub hosts: &'a [String],
    /// Domains whose hosts name keyspaces.
    pub domains: &'a [String],
}
