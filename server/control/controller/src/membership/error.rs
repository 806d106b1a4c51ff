//! The errors of membership requests.

use holdfast_consensus::raft::NodeId;
use holdfast_placement::Loss;

use crate::limits;
use holdfast_keyspace::{ChangeError, roster::changes::RuleError};

/// Why a request about members was refused, or must wait.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// The change would stop a removal or promote a learner, and the caller is only allowed to drain members.
    #[error("member {0} is a learner or is being removed, so only root may change its state")]
    NeedsRoot(NodeId),
    /// The change breaks a rule of the roster.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The system keyspace did not answer.
    #[error(transparent)]
    Registry(#[from] ChangeError),
    /// The cluster was upgraded from a version with fixed members, and the feature `members` is not enabled.
    #[error(
        "the members of this cluster are fixed until you run `holdfastctl feature enable members`"
    )]
    NotEnabled,
    /// The joining node expects another cluster name. The value is this cluster's name.
    #[error("this cluster is named {0:?}; check --cluster-name and the addresses")]
    OtherCluster(String),
    /// The joining node names no cluster, and no member has its peer URL.
    #[error("no member has the peer URL {0}; first run `etcdctl member add NAME --peer-urls {0}`")]
    NotAdded(String),
    /// The joining node has not proved its right to become a member.
    #[error("this node has no right to join")]
    NoProof,
    /// Automatic actions are paused, so a node cannot rejoin. The value is the remaining time in seconds.
    #[error(
        "automatic actions are paused for {0} s more; `holdfastctl autopilot resume` ends the pause"
    )]
    Paused(u64),
    /// The member that the joining node would replace is running.
    #[error("member {0} has the same peer URL, and is running")]
    StillUp(NodeId),
    /// The joining node has a member's settings but not its address. It may be a copy on another machine.
    #[error("this node does not answer at the peer URL of member {0}; if it is a copy, stop it")]
    NotAtAddress(NodeId),
    /// The named keyspace has no leader, or no quorum without the member.
    #[error("keyspace {0:?} has no leader")]
    Leaderless(String),
    /// A keyspace in which the member votes has no quorum now, so its voters cannot change.
    #[error(
        "keyspace {keyspace:?} has {working} working voters of {voters}, which is no quorum, so its voters cannot \
         change. Bring its nodes back. If they are lost, drop the keyspace and restore it from a backup, or keep what \
         has survived with `holdfast recover`"
    )]
    QuorumLost {
        /// The name of the keyspace.
        keyspace: String,
        /// The number of voters that are up.
        working: usize,
        /// The number of voters.
        voters: usize,
    },
    /// The change would leave a keyspace without a quorum.
    #[error(
        "keyspace {keyspace:?} would have {working} working voters of {voters}, which is no quorum; bring nodes back, \
         or first remove those that are down"
    )]
    NoQuorum {
        /// The name of the keyspace.
        keyspace: String,
        /// The number of voters that would be up after the change.
        working: usize,
        /// The number of voters after the change.
        voters: usize,
    },
    /// A keyspace would lose a working voter, because no spare node can replace it. The value is its name with the
    /// settings that limit its placement.
    #[error(
        "no node can take the place of this one in keyspace {0}; add a node first, or use --force"
    )]
    NoSpare(String),
    /// A keyspace would survive less, although it has spare nodes.
    #[error(
        "keyspace {keyspace} needs this node: without it, {loss}; add a node in its zone first, or use --force"
    )]
    Weakened {
        /// The name of the keyspace, with the settings that limit its placement.
        keyspace: String,
        /// What it would no longer survive.
        loss: Loss,
    },
    /// A setting of a keyspace names the zone of the member, and no other node there can take its part.
    #[error(
        "keyspace {keyspace:?} needs this node: {why}; alter the keyspace or add a node there first, or use --force"
    )]
    NamedZone {
        /// The name of the keyspace.
        keyspace: String,
        /// The setting, and what its zone would lack.
        why: String,
    },
    /// The named keyspace would be left on one node or in one zone, and the caller is only allowed to drain members.
    #[error(
        "keyspace {0:?} would be left on one node or in one zone, and only root may force that; add a node first"
    )]
    LastCopy(String),
    /// The named keyspace has the member's zone as its home or as a failover zone, and only this member can lead there.
    #[error(
        "keyspace {0:?} names the zone of this node in --home or --failover; alter the keyspace first"
    )]
    NeededToLead(String),
    /// The member to promote is not a learner.
    #[error("member {0} is not a learner")]
    NoLearner(NodeId),
    /// The learner to promote has not caught up with `system`, or with a keyspace in which it is to vote.
    #[error("member {0} has not caught up")]
    Behind(NodeId),
    /// The requested pause exceeds [`limits::PAUSE_MAX`].
    #[error("a pause lasts at most {} hours", limits::PAUSE_MAX.as_secs() / 3_600)]
    PauseTooLong,
}
