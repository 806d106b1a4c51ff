//! Distinguishes members from nodes of other clusters, old copies, and clones of running nodes.
//!
//! Equal settings and ids prove nothing, because copies have them too. So each introduction and each roster exchange
//! carries the sender's [`Presence`], and the receiver classifies the sender:
//!
//! ```text
//!   another cluster id ────────────────────────────────▶ OtherCluster
//!   its directory is older than the one on record ─────▶ OldCopy
//!   it has committed other entries ────────────────────▶ OtherHistory
//!   otherwise ─────────────────────────────────────────▶ Member
//! ```
//!
//! - An unverified node confirms nothing, and no address or roster is taken from it.
//! - A cluster that serves never stops because of an unverified node.
//! - A cluster does not begin to serve beside a *rival*: unverified nodes with a quorum of their own that use the same
//!   addresses. No rule can determine which of the two clusters is the real one, so an operator decides.

mod contacts;
mod terms;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use holdfast_consensus::raft::{CommittedLog, NodeId};
use holdfast_identity::{Contradiction, DataDir, Sessions};
use holdfast_keyspace::{Keyspaces, Registry};
use holdfast_proto::peer::{self, History, Presence};
use holdfast_wal::LogPos;
use tokio::sync::watch;

pub(crate) use self::contacts::Answer;
pub use self::contacts::{Contacts, DetectorTrust};
use self::terms::TermStarts;
use super::Gate;
use crate::limits;

/// The result of checking whether another node is a member of this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Member,
    OtherCluster,
    OldCopy,
    OtherHistory,
    /// One of the two nodes has no cluster id yet, or has not opened its log.
    Unknown,
}

/// Reads what each group of this node has committed, in the order of the group ids.
pub type ReadCommitted = Box<dyn Fn() -> Vec<CommittedLog> + Send + Sync>;

/// Describes this node to its peers, and verifies that other nodes are members of its cluster.
pub struct Recognition {
    /// This node's data directory.
    pub data: Arc<DataDir>,
    /// Provides the roster and the voters of `system`.
    pub registry: Arc<Registry>,
    /// The groups that run here.
    pub keyspaces: Arc<Keyspaces>,
    /// The node's name in its settings. It may be empty.
    pub name: String,
    /// Whether the settings fix the member id. If so, another member's data directory would have failed to open.
    pub has_configured_id: bool,
    /// Open while the node participates in Raft.
    pub gate: Arc<Gate>,
    /// The constant fields of the self-description that this node sends to peers.
    pub own: Presence,
    /// Which processes answer at the members' addresses.
    pub contacts: Arc<Contacts>,
    /// Set once the log is open: the time when the wait for conflicting clusters began, and a reader of the committed
    /// logs.
    pub committed: OnceLock<(Instant, ReadCommitted)>,
    /// The first index of each term, kept after the log entries are purged.
    pub term_starts: TermStarts,
    /// Whether the node currently refuses to vote and serve because of a conflict that an operator must resolve, such
    /// as another cluster at the same addresses.
    pub is_held: AtomicBool,
    /// The peer URL of another process that already runs with this node's member id.
    pub duplicate_of: watch::Sender<Option<String>>,
}

impl Recognition {
    /// Builds the self-description that this node sends to peers, so that they can verify that it is a member.
    pub(crate) fn presence(&self, history: Option<History>) -> Presence {
        let may_take_part = !self.gate.is_closed() && self.misplaced().is_none();
        let serves = self.serves();
        Presence {
            cluster_id: self.registry.members.cluster_id(),
            may_take_part,
            takes_part: self.gate.is_open(),
            stays_out: !may_take_part || self.is_held.load(Ordering::Relaxed),
            has_quorum: serves || (may_take_part && self.could_serve()),
            serves,
            history,
            ..self.own.clone()
        }
    }

    /// Returns this node's record of process runs (sessions) and its committed log positions, and whether they conflict
    /// with the `asking` node's.
    pub(crate) fn history(&self, asking: Option<&History>) -> History {
        let (sessions, logs) = (self.data.identity().sessions, self.logs());
        let committed = logs.iter().flatten().map(|it| peer::Reach {
            group_id: it.log.id(),
            term: it.last.term,
            index: it.last.index,
        });
        History {
            session: sessions.number(),
            session_nonces: sessions.nonces().to_vec(),
            is_partial: logs.is_none(),
            committed: committed.collect(),
            differs: (logs.as_ref().zip(asking))
                .is_some_and(|(own, theirs)| self.differs(own, theirs)),
        }
    }

    /// Describes this node in a reply. Includes its history only if the request had one.
    pub(crate) fn answer_to(&self, asking: Option<&Presence>) -> Presence {
        let theirs = asking.and_then(|presence| presence.history.as_ref());
        self.presence(theirs.map(|theirs| self.history(Some(theirs))))
    }

    /// Returns whether the two nodes have committed different entries.
    ///
    /// The last entries show that only for a while: both histories can go on in terms with the same number. So the
    /// verdict holds for the other node's session, and for all that follow from it.
    fn differs(&self, own: &[CommittedLog], theirs: &History) -> bool {
        let is_visible = theirs.differs || self.conflicts_now(own, theirs);
        if is_visible && let Some(session) = theirs.session_nonces.last() {
            self.contacts.note_other_history(*session);
        }
        is_visible || self.contacts.has_other_history(&theirs.session_nonces)
    }

    fn conflicts_now(&self, own: &[CommittedLog], theirs: &History) -> bool {
        theirs.committed.iter().any(|entry| {
            let position = LogPos {
                term: entry.term,
                index: entry.index,
            };
            let found = own.binary_search_by_key(&entry.group_id, |it| it.log.id());
            found.is_ok_and(|at| own[at].differs_from(position))
                || self.term_starts.contradict(entry.group_id, position)
        })
    }

    /// Records the first index of each term. Must be called often enough to run before the log is purged.
    pub fn remember_terms(&self) {
        self.term_starts.update(&self.logs().unwrap_or_default());
    }

    /// Returns the committed log of each group. Returns `None` while the node is still opening its log.
    fn logs(&self) -> Option<Vec<CommittedLog>> {
        match self.committed.get() {
            Some((_, read)) => Some(read()),
            None => self.gate.is_closed().then(Vec::new),
        }
    }

    /// Classifies another node. An older version sends no [`Presence`], so only its incarnation is checked.
    pub(crate) fn judge(
        &self,
        node: NodeId,
        incarnation: u64,
        presence: Option<&Presence>,
    ) -> Relation {
        let own_id = self.registry.members.cluster_id();
        if own_id == 0 {
            return Relation::Unknown;
        }
        if presence.is_some_and(|presence| self.is_of_other_cluster(presence)) {
            return Relation::OtherCluster;
        }
        if holdfast_planted::skips_data_loss_checks() {
            return Relation::Member;
        }
        let history = presence.and_then(|presence| presence.history.as_ref());
        let sessions =
            history.and_then(|it| Sessions::from_parts(it.session, it.session_nonces.clone()));
        let has_sessions = sessions.is_some();
        match self
            .data
            .check_peer(node, incarnation, sessions.unwrap_or_default())
        {
            Some(Contradiction::Incarnation { .. }) => return Relation::OldCopy,
            Some(_) if has_sessions => return Relation::OldCopy,
            _ if presence.is_none() => return Relation::Member,
            _ => {}
        }
        match history.zip(self.logs()) {
            Some((theirs, own)) if self.differs(&own, theirs) => Relation::OtherHistory,
            Some((theirs, _)) if has_sessions && !theirs.is_partial => Relation::Member,
            _ => Relation::Unknown,
        }
    }

    /// Returns whether both nodes have a cluster id, and the ids differ.
    pub(crate) fn is_of_other_cluster(&self, presence: &Presence) -> bool {
        let own_id = self.registry.members.cluster_id();
        own_id != 0 && presence.cluster_id != 0 && presence.cluster_id != own_id
    }

    /// Whether these peers and this node are a majority of the members other than readers, or a quorum of the voters of
    /// `system`.
    ///
    /// With the second rule, spare nodes that are down cannot block the voters.
    pub fn is_quorum(&self, peers: &BTreeSet<NodeId>) -> bool {
        let (me, roster) = (self.data.ids().1, self.registry.members.now());
        let counts = |id: NodeId| id == me || peers.contains(&id);
        let may_vote = || roster.nodes().filter(|member| !member.is_reader());
        let counted = may_vote().filter(|member| counts(member.id)).count();
        let system = self.registry.system();
        2 * counted > may_vote().count()
            || system.is_some_and(|system| system.raft().voters().is_quorum(counts))
    }

    fn could_serve(&self) -> bool {
        self.registry.members.cluster_id() != 0 && self.is_quorum(&self.contacts.members(|_| true))
    }

    /// Returns whether this node is in a working quorum. Any group counts, because a keyspace keeps working when
    /// `system` has lost its quorum.
    fn serves(&self) -> bool {
        if !self.gate.is_open() {
            return false;
        }
        let (me, peers) = (self.data.ids().1, self.contacts.members(|it| it.takes_part));
        let works = |id: NodeId| id == me || peers.contains(&id);
        self.is_quorum(&peers)
            || (self.keyspaces.all().iter()).any(|group| group.raft().voters().is_quorum(works))
    }

    /// Returns whether this node or a verified member is part of a working quorum.
    pub fn cluster_serves(&self) -> bool {
        self.serves() || self.contacts.has_serving_member()
    }

    /// Returns whether this node has waited long enough to hear from a conflicting cluster or from serving members.
    pub fn has_listened(&self) -> bool {
        let since = self.committed.get();
        since.is_some_and(|(since, _)| since.elapsed() >= limits::HELLO_GRACE)
    }

    /// Returns whether the node may begin to participate, assuming that enough members have confirmed its data.
    pub(crate) fn may_take_part(&self) -> bool {
        let has_listened = self.returns_to_serving_cluster() || self.has_listened();
        let is_up_to_date = self.cluster_serves() || self.contacts.newer_rosters().is_empty();
        has_listened && is_up_to_date && self.conflict().is_none()
    }

    /// Whether the node is at its recorded address, and its cluster serves.
    fn returns_to_serving_cluster(&self) -> bool {
        let roster = self.registry.members.now();
        let own = roster.member(self.data.ids().1);
        own.is_none_or(|member| member.is_at(&self.own.peer_url)) && self.cluster_serves()
    }

    /// Describes a conflict that an operator must resolve before this node participates, and the steps to resolve it.
    pub fn conflict(&self) -> Option<String> {
        self.misplaced().or_else(|| {
            let rival = self.rival()?;
            (!self.returns_to_serving_cluster()).then_some(rival)
        })
    }

    /// Returns an error text if the settings belong to one member and the data directory to another.
    fn misplaced(&self) -> Option<String> {
        let (me, roster) = (self.data.ids().1, self.registry.members.now());
        let own = roster
            .node(me)
            .filter(|own| !own.is_at(&self.own.peer_url))?;
        if self.has_configured_id || own.name == self.name {
            return None;
        }
        let mut others = roster.nodes().filter(|other| other.id != me);
        let other = others.find(|it| it.is_at(&self.own.peer_url) || it.name == self.name)?;
        Some(format!(
            "its data directory is that of {0}, but its name or peer URL is that of {1}. Nothing was changed. Put the \
             right data directory back. If {0} has really moved to this address, start it with --name {0}",
            own.name, other.name
        ))
    }

    /// Returns an error text if unverified nodes have a quorum of their own and use the addresses of this cluster.
    pub fn rival(&self) -> Option<String> {
        let (own_id, rival) = (self.registry.members.cluster_id(), self.contacts.rival()?);
        let found = if rival.cluster_id == own_id {
            format!(
                "the node at {} is also of cluster {own_id:016x}, but has another history: its data directory or this \
                 one comes from an old copy",
                rival.peer_url
            )
        } else {
            format!(
                "this data directory is of cluster {own_id:016x}, but the node at {} is of cluster {:016x}, and the two \
                 clusters share addresses",
                rival.peer_url, rival.cluster_id
            )
        };
        Some(format!(
            "{found}. Nothing was changed. If this directory holds the real data, stop all nodes of the other side, put \
             their real data directories back and start them. Otherwise stop this node. Put the right data directory \
             back; if it is lost, start with an empty one"
        ))
    }
}
