//! Why the members of a cluster were not changed.

use holdfast_consensus::raft::NodeId;

use crate::limits;
use holdfast_keyspace::{ChangeError, roster::changes::RuleError};

/// Why a request about members was refused, or must wait.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// The roster does not allow it.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The system keyspace did not answer.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The cluster was upgraded, and its members are still fixed.
    #[error(
        "the members of this cluster are fixed until you run `holdfastctl feature enable members`"
    )]
    NotEnabled,
    /// The node asks the wrong cluster.
    #[error("this cluster is named {0:?}; check --cluster-name and the addresses")]
    OtherCluster(String),
    /// Nodes do not join again for so many more seconds.
    #[error(
        "automatic actions are paused for {0} s more; `holdfastctl autopilot resume` ends the pause"
    )]
    Paused(u64),
    /// The member that the node would replace works.
    #[error("member {0} has the same peer URL, and is running")]
    StillUp(NodeId),
    /// The node has the settings of a member, and may be a copy on another machine.
    #[error("this node does not answer at the peer URL of member {0}; if it is a copy, stop it")]
    NotAtAddress(NodeId),
    /// A keyspace does not work without the member.
    #[error("keyspace {0:?} has no leader")]
    Leaderless(String),
    /// A keyspace would stop.
    #[error(
        "keyspace {keyspace:?} would have {working} working voters of {voters}, which is no quorum; bring nodes back, \
         or first remove those that are down"
    )]
    NoQuorum {
        /// Its name.
        keyspace: String,
        /// The voters that would work.
        working: usize,
        /// All voters after the change.
        voters: usize,
    },
    /// A keyspace would survive less.
    #[error(
        "no node can take the place of this one in keyspace {0:?}; add a node first, or use --force"
    )]
    NoSpare(String),
    /// Only learners are promoted.
    #[error("member {0} is not a learner")]
    NoLearner(NodeId),
    /// The learner has not caught up.
    #[error("member {0} has not caught up")]
    Behind(NodeId),
    /// The pause is beyond its bound.
    #[error("a pause lasts at most {} hours", limits::PAUSE_MAX.as_secs() / 3_600)]
    PauseTooLong,
}
