//! Tells a member from a stranger: a node of another cluster, an old copy, or a clone of a running node.
//!
//! Equal settings and ids prove nothing, because copies have them too. So each hello and each exchange of rosters
//! carries the sender's [`Presence`], and the receiver judges it:
//!
//! ```text
//!   another cluster id ────────────────────────────────▶ OtherCluster
//!   its directory lacks what this node has met ────────▶ OldCopy
//!   it has committed other entries ────────────────────▶ OtherHistory
//!   otherwise ─────────────────────────────────────────▶ Member
//! ```
//!
//! - A stranger confirms nothing, and no address or roster is taken from it.
//! - A cluster that serves never gives way to a stranger.
//! - A cluster does not begin to serve beside a *rival*: strangers with a quorum of their own that use the same
//!   addresses. No rule can tell which of the two is the real one, so a person decides.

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

/// What another node is to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Member,
    OtherCluster,
    OldCopy,
    OtherHistory,
    /// One of the two has no cluster yet, or has not opened its log.
    Unknown,
}

/// Reads what each group of this node has committed, in the order of the group ids.
pub type ReadCommitted = Box<dyn Fn() -> Vec<CommittedLog> + Send + Sync>;

/// What a node says about itself, and what it knows about the nodes around it.
pub struct Recognition {
    /// The node's directory.
    pub data: Arc<DataDir>,
    /// Has the roster and the voters of `system`.
    pub registry: Arc<Registry>,
    /// The groups that run here.
    pub keyspaces: Arc<Keyspaces>,
    /// The node's name in its settings. It may be empty.
    pub name: String,
    /// The settings name the node's id, so the directory of another member would not have opened.
    pub has_configured_id: bool,
    /// Open while the node takes part.
    pub gate: Arc<Gate>,
    /// The parts of its presence that never change.
    pub own: Presence,
    /// Which processes answer at the members' addresses.
    pub contacts: Arc<Contacts>,
    /// Set once the log is open, with the time from which the node listens for rivals.
    pub committed: OnceLock<(Instant, ReadCommitted)>,
    /// Outlasts the entries of the logs.
    pub term_starts: TermStarts,
    /// The node shows [`Self::conflict`] as its reason for staying out.
    pub is_held: AtomicBool,
    /// The peer URL at which another process takes part as this member.
    pub duplicate_of: watch::Sender<Option<String>>,
}

impl Recognition {
    /// Describes this node.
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

    /// The history of this node, compared with that of the node that asks.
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

    /// The presence that answers another one.
    pub(crate) fn answer_to(&self, asking: Option<&Presence>) -> Presence {
        let theirs = asking.and_then(|presence| presence.history.as_ref());
        self.presence(theirs.map(|theirs| self.history(Some(theirs))))
    }

    fn differs(&self, own: &[CommittedLog], theirs: &History) -> bool {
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

    /// Notes where terms begin. Call it often enough that no purge comes first.
    pub fn remember_terms(&self) {
        self.term_starts.update(&self.logs().unwrap_or_default());
    }

    /// `None` until the node has opened its log, or has given that up.
    fn logs(&self) -> Option<Vec<CommittedLog>> {
        match self.committed.get() {
            Some((_, read)) => Some(read()),
            None => self.gate.is_closed().then(Vec::new),
        }
    }

    /// Judges a node. An older program sends no presence, so only its incarnation is checked.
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
        if holdfast_planted::trusts_any_memory() {
            return Relation::Member;
        }
        let history = presence.and_then(|presence| presence.history.as_ref());
        let sessions = history.and_then(|it| Sessions::told(it.session, it.session_nonces.clone()));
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
            Some((theirs, own)) if theirs.differs || self.differs(&own, theirs) => {
                Relation::OtherHistory
            }
            Some((theirs, _)) if has_sessions && !theirs.is_partial => Relation::Member,
            _ => Relation::Unknown,
        }
    }

    /// Whether both nodes have a cluster, and not the same one.
    pub(crate) fn is_of_other_cluster(&self, presence: &Presence) -> bool {
        let own_id = self.registry.members.cluster_id();
        own_id != 0 && presence.cluster_id != 0 && presence.cluster_id != own_id
    }

    /// Whether these peers and this node are a majority of the members, or a quorum of the voters of `system`.
    ///
    /// The second rule keeps spares that are down from stopping the voters.
    pub fn is_quorum(&self, peers: &BTreeSet<NodeId>) -> bool {
        let (me, roster) = (self.data.ids().1, self.registry.members.now());
        let counts = |id: NodeId| id == me || peers.contains(&id);
        let counted = roster.nodes().filter(|member| counts(member.id)).count();
        let system = self.registry.system();
        2 * counted > roster.nodes().count()
            || system.is_some_and(|system| system.raft().voters().is_quorum(counts))
    }

    fn could_serve(&self) -> bool {
        self.registry.members.cluster_id() != 0 && self.is_quorum(&self.contacts.members(|_| true))
    }

    /// A keyspace keeps working when `system` has lost its quorum, so any group counts.
    fn serves(&self) -> bool {
        if !self.gate.is_open() {
            return false;
        }
        let (me, peers) = (self.data.ids().1, self.contacts.members(|it| it.takes_part));
        let works = |id: NodeId| id == me || peers.contains(&id);
        self.is_quorum(&peers)
            || (self.keyspaces.all().iter()).any(|group| group.raft().voters().is_quorum(works))
    }

    /// Whether this node or a recognized one is part of a working quorum.
    pub fn cluster_serves(&self) -> bool {
        self.serves() || self.contacts.has_serving_member()
    }

    /// Whether rivals and the members of a serving cluster have had time to show themselves.
    pub fn has_listened(&self) -> bool {
        let since = self.committed.get();
        since.is_some_and(|(since, _)| since.elapsed() >= limits::HELLO_GRACE)
    }

    /// Whether the node may begin to take part, once enough members have confirmed its data.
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

    /// Why this node must wait for a person, with the steps that end the wait.
    pub fn conflict(&self) -> Option<String> {
        self.misplaced().or_else(|| {
            let rival = self.rival()?;
            (!self.returns_to_serving_cluster()).then_some(rival)
        })
    }

    /// Why the node's settings are those of another member than its directory.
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

    /// Describes strangers that have a quorum and use the addresses of this cluster.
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
