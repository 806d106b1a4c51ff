//! The cluster events that `holdfast dev` prints, and their texts.

use std::{fmt, time::Duration};

use super::screen::short;

/// A cluster event that is printed as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A node serves for the first time. `took` is the time since its process started.
    NodeUp { node: u64, took: Duration },
    /// A node's process has exited, or has stopped answering.
    NodeLost {
        node: u64,
        why: String,
        led: Vec<String>,
    },
    /// A node serves again. `away` is the time since it was lost. `started` is the time since its restart, if it had
    /// one.
    NodeBack {
        node: u64,
        away: Duration,
        started: Option<Duration>,
    },
    /// A group has a new leader. `took` is the time without a leader, or `None` after a direct transfer.
    Leader {
        keyspace: String,
        node: u64,
        term: u64,
        took: Option<Duration>,
    },
    /// A group has lost its leader, although no node was lost.
    NoLeader { keyspace: String, node: u64 },
    /// A node reports that it neither votes nor serves.
    StaysOut { node: u64, because: String },
    /// A group has stopped on a node.
    GroupStopped {
        node: u64,
        keyspace: String,
        because: String,
    },
    /// All nodes are up and all groups have leaders. `took` is the time since the first process started.
    Ready { took: Duration },
}

impl Notice {
    /// Formats the notice as a line. `name` returns the display name of a node.
    pub fn named<F: Fn(u64) -> String>(&self, name: F) -> impl fmt::Display {
        Named { notice: self, name }
    }
}

/// A notice with a function that gives the display names of nodes.
struct Named<'a, F> {
    notice: &'a Notice,
    name: F,
}

impl<F: Fn(u64) -> String> fmt::Display for Named<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match self.notice {
            Notice::NodeUp { node, took } => {
                write!(f, "{} is up after {}", name(*node), short(*took))
            }
            Notice::NodeLost { node, why, led } if led.is_empty() => {
                write!(f, "{} {why}", name(*node))
            }
            Notice::NodeLost { node, why, led } => {
                write!(f, "{} {why}; it led {}", name(*node), led.join(", "))
            }
            Notice::NodeBack {
                node,
                away,
                started: Some(started),
            } => write!(
                f,
                "{} is back after {}, {} after its start",
                name(*node),
                short(*away),
                short(*started)
            ),
            Notice::NodeBack {
                node,
                away,
                started: None,
            } => {
                write!(f, "{} answers again after {}", name(*node), short(*away))
            }
            Notice::Leader {
                keyspace,
                node,
                term,
                took: Some(took),
            } => write!(
                f,
                "{keyspace}: {} leads (term {term}), elected after {} without a leader",
                name(*node),
                short(*took)
            ),
            Notice::Leader {
                keyspace,
                node,
                term,
                took: None,
            } => {
                write!(
                    f,
                    "{keyspace}: {} leads (term {term}), without a gap",
                    name(*node)
                )
            }
            Notice::NoLeader { keyspace, node } => {
                write!(f, "{keyspace}: {} no longer leads", name(*node))
            }
            Notice::StaysOut { node, because } => {
                write!(f, "{} stays out: {because}", name(*node))
            }
            Notice::GroupStopped {
                node,
                keyspace,
                because,
            } => {
                write!(f, "{keyspace}: stopped on {}: {because}", name(*node))
            }
            Notice::Ready { took } => write!(
                f,
                "all zones are up and all groups have leaders after {}",
                short(*took)
            ),
        }
    }
}
