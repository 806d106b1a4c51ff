//! Remembers which process has answered at each member's address, and which unverified nodes are running.
//!
//! Nothing here is written to disk. An entry about a running node expires unless a roster exchange renews it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use holdfast_consensus::raft::NodeId;
use holdfast_detector::PeerTrust;
use holdfast_proto::peer::Presence;
use holdfast_tls::{Certificate, Dialer, Revocation, rustls::Connection};
use parking_lot::Mutex;

use super::Relation;
use crate::{limits, trust::Trust};

/// The last answer at a member's address.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    /// The member id of the answering process. It is not the dialed id if another node has taken the address.
    pub node: NodeId,
    /// The process's self-description, without its history. Older versions have the process id 0.
    pub presence: Presence,
    pub relation: Relation,
}

impl Answer {
    /// Returns whether the answering process is `member`, as far as this node can tell.
    pub fn is_from(&self, member: NodeId) -> bool {
        self.node == member
            && !self.presence.stays_out
            && matches!(self.relation, Relation::Member | Relation::Unknown)
    }
}

/// The processes that this node has recently been in contact with.
#[derive(Debug, Default)]
pub struct Contacts(Mutex<Tables>);

#[derive(Debug, Default)]
struct Tables {
    /// The last answer from each member's address, keyed by the member that was dialed.
    answers: BTreeMap<NodeId, (Instant, Answer)>,
    /// For each member, the id of the last process whose startup handshake was accepted.
    introduced: BTreeMap<NodeId, u64>,
    /// Possible new peer URLs of members, not verified yet.
    moves: BTreeMap<NodeId, String>,
    /// Unverified nodes with a quorum of their own that use this cluster's addresses, by process id.
    rivals: BTreeMap<u64, (Instant, Presence)>,
    /// The peer URLs of unknown nodes that have a quorum and a newer roster of this cluster.
    newer_rosters: BTreeMap<String, Instant>,
    /// The nonces of the sessions that have shown another history, oldest first.
    other_histories: VecDeque<u64>,
}

impl Contacts {
    fn current(&self) -> parking_lot::MutexGuard<'_, Tables> {
        let mut tables = self.0.lock();
        let is_recent = |at: &Instant| at.elapsed() < limits::STRANGER_REMEMBERED_FOR;
        (tables.answers).retain(|_, (at, _)| at.elapsed() < limits::ANSWER_REMEMBERED_FOR);
        tables.rivals.retain(|_, (at, _)| is_recent(at));
        tables.newer_rosters.retain(|_, at| is_recent(at));
        tables
    }

    pub(crate) fn answer(&self, member: NodeId) -> Option<Answer> {
        let tables = self.current();
        tables.answers.get(&member).map(|(_, it)| it.clone())
    }

    /// Records the outcome of an exchange with a member's address.
    pub(crate) fn set_answer(&self, member: NodeId, answer: Option<Answer>) {
        let mut tables = self.current();
        match answer {
            Some(answer) => tables.answers.insert(member, (Instant::now(), answer)),
            None => tables.answers.remove(&member),
        };
    }

    /// Updates a member's stored self-description if it comes from the verified process at the member's address.
    /// Returns whether it does.
    pub(crate) fn refresh(&self, node: NodeId, presence: &Presence) -> bool {
        let mut tables = self.current();
        let known = tables.answers.get_mut(&node).map(|(_, answer)| answer);
        let known = known.filter(|known| {
            known.relation == Relation::Member && known.presence.process_id == presence.process_id
        });
        known
            .map(|known| known.presence = presence.clone())
            .is_some()
    }

    /// Returns the verified members that pass a filter. A member that waits because of a conflict still counts, because
    /// it has its data.
    pub(crate) fn members(&self, counts: impl Fn(&Presence) -> bool) -> BTreeSet<NodeId> {
        let tables = self.current();
        let answers = tables.answers.iter().filter(|(member, (_, answer))| {
            let presence = &answer.presence;
            let is_member = answer.node == **member && answer.relation == Relation::Member;
            is_member && presence.may_take_part && counts(presence)
        });
        answers.map(|(member, _)| *member).collect()
    }

    pub(crate) fn has_serving_member(&self) -> bool {
        let tables = self.current();
        let mut answers = tables.answers.values();
        answers.any(|(_, it)| it.relation == Relation::Member && it.presence.serves)
    }

    /// Whether the member answers at its known address.
    pub fn is_answering(&self, member: NodeId) -> bool {
        self.answer(member).is_some_and(|it| it.is_from(member))
    }

    /// Whether this process answers at the member's address.
    pub fn answers_for(&self, process_id: u64, member: NodeId) -> bool {
        let answer = self.answer(member);
        answer.is_some_and(|answer| answer.presence.process_id == process_id)
    }

    pub(crate) fn set_introduced(&self, member: NodeId, process_id: u64) {
        self.0.lock().introduced.insert(member, process_id);
    }

    pub(crate) fn is_introduced(&self, member: NodeId, process_id: u64) -> bool {
        self.0.lock().introduced.get(&member) == Some(&process_id)
    }

    /// Returns whether `member` is known to run as a process other than `process_id`.
    pub(crate) fn knows_other_process(&self, member: NodeId, process_id: u64) -> bool {
        let tables = self.current();
        let answer = tables.answers.get(&member).map(|(_, answer)| answer);
        let answering = answer.filter(|it| it.node == member && it.relation == Relation::Member);
        let known = [
            answering.map(|it| it.presence.process_id),
            tables.introduced.get(&member).copied(),
        ];
        known.iter().any(Option::is_some) && !known.contains(&Some(process_id))
    }

    /// Records a possible new peer URL of a member, to be verified later.
    pub(crate) fn note_move(&self, member: NodeId, peer_url: &str) {
        let mut tables = self.0.lock();
        if tables.moves.len() < limits::STRANGERS_REMEMBERED_MAX {
            tables.moves.insert(member, peer_url.to_owned());
        }
    }

    /// Removes and returns the unverified new peer URLs of members.
    pub fn take_moves(&self) -> Vec<String> {
        let moves = std::mem::take(&mut self.0.lock().moves);
        moves.into_values().collect()
    }

    /// Records an unverified node that uses this cluster's addresses. It counts as a conflicting cluster while it has a
    /// quorum.
    pub(crate) fn note_unverified(&self, presence: &Presence) {
        let mut tables = self.current();
        tables.rivals.remove(&presence.process_id);
        if presence.has_quorum && tables.rivals.len() < limits::STRANGERS_REMEMBERED_MAX {
            let entry = (Instant::now(), presence.clone());
            tables.rivals.insert(presence.process_id, entry);
        }
    }

    /// Records that a session of another node has shown another history.
    pub(crate) fn note_other_history(&self, session_nonce: u64) {
        let known = &mut self.0.lock().other_histories;
        if known.contains(&session_nonce) {
            return;
        }
        if known.len() == limits::OTHER_HISTORIES_REMEMBERED_MAX {
            known.pop_front();
        }
        known.push_back(session_nonce);
    }

    /// Returns whether one of these sessions has shown another history.
    pub(crate) fn has_other_history(&self, session_nonces: &[u64]) -> bool {
        let known = &self.0.lock().other_histories;
        known.iter().any(|nonce| session_nonces.contains(nonce))
    }

    pub(crate) fn rival(&self) -> Option<Presence> {
        let tables = self.current();
        tables.rivals.values().next().map(|(_, it)| it.clone())
    }

    pub(crate) fn note_newer_roster(&self, peer_url: &str) {
        let mut tables = self.current();
        if tables.newer_rosters.len() < limits::STRANGERS_REMEMBERED_MAX {
            (tables.newer_rosters).insert(peer_url.to_owned(), Instant::now());
        }
    }

    /// Returns the peer URLs of nodes that claim to have a newer roster.
    pub fn newer_rosters(&self) -> Vec<String> {
        self.current().newer_rosters.keys().cloned().collect()
    }
}

/// Rejects failure detector connections from a clone, which would look like a restart of the original node.
#[derive(Debug)]
pub struct DetectorTrust(pub Trust, pub Arc<Contacts>);

impl PeerTrust for DetectorTrust {
    fn dialer(&self, peer: NodeId, url: &str) -> Dialer {
        self.0.dialer(peer, url)
    }

    fn is_of(&self, certificate: &Certificate, peer: NodeId) -> bool {
        self.0.is_of(certificate, peer)
    }

    fn revocation(&self, session: &Connection) -> Revocation {
        self.0.revocation(session)
    }

    fn may_speak_for(&self, session: u64, peer: NodeId) -> bool {
        let original = self.1.answer(peer).filter(|answer| answer.is_from(peer));
        original.is_none_or(|it| [0, session].contains(&it.presence.process_id))
    }
}
