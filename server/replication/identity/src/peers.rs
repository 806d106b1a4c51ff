//! Records what a node knows about its peers, and detects that a peer has lost data.
//!
//! Each node keeps these records on disk. They reveal three kinds of loss when a peer introduces itself:
//!
//! - The peer has another incarnation: its directory is new.
//! - Its chain of sessions lacks the last session on record: its directory is an old copy.
//! - It has less than it acknowledged: the copy was made while it ran, or the end of its log was cut off.
//!
//! The peer receives the record, and checks itself with the same rule.

use std::{collections::BTreeMap, path::Path};

use holdfast_consensus::raft::{AckedStates, GroupId, NodeId, Reach};
use holdfast_wal::DroppedGroups;
use serde::{Deserialize, Serialize};

use super::{
    DataDir,
    files::{FORMAT, IdentityError, PEERS, read_json, write_json},
    session::{Session, Sessions},
};

/// The stored record of one peer, which is used to detect that the peer has lost data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    incarnation: u64,
    /// The last session (process start) in which the peer participated in the cluster.
    #[serde(default)]
    session: Option<Session>,
    /// The last session (process start) in which the peer introduced itself.
    #[serde(default)]
    asked: Option<Session>,
    /// The log positions that the peer had acknowledged before the process start in which it last introduced itself.
    #[serde(default)]
    promised_before: Vec<Promised>,
    /// The log positions that the peer had acknowledged when the record was last written.
    #[serde(default)]
    promised: Vec<Promised>,
}

impl Record {
    fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            session: None,
            asked: None,
            promised_before: Vec::new(),
            promised: Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Promised {
    group: GroupId,
    #[serde(flatten)]
    reach: Reach,
}

/// A peer's entry in `peers.json`. Older versions stored only the incarnation.
#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Incarnation(u64),
    Record(Record),
}

impl From<Stored> for Record {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Incarnation(incarnation) => Record::new(incarnation),
            Stored::Record(record) => record,
        }
    }
}

pub(super) fn read(path: &Path) -> Result<(BTreeMap<NodeId, Record>, AckedStates), IdentityError> {
    let stored: BTreeMap<NodeId, Stored> = read_json(path, FORMAT)?.unwrap_or_default();
    let acked = AckedStates::default();
    let records: BTreeMap<NodeId, Record> = stored
        .into_iter()
        .map(|(node, stored)| (node, stored.into()))
        .collect();
    for (node, record) in &records {
        for promised in record.promised_before.iter().chain(&record.promised) {
            acked.keep(*node, promised.group, promised.reach);
        }
    }
    Ok((records, acked))
}

/// The description of its data that a node sends when it introduces itself to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataSummary {
    /// The random id of the node's data directory.
    pub incarnation: u64,
    /// The node's recent starts. Empty if it has never had a log.
    pub sessions: Sessions,
    /// The node's term and last log position in each group.
    pub reaches: Vec<(GroupId, Reach)>,
    /// The groups that the node has dropped. Its earlier acknowledgements in them are not checked.
    pub dropped: DroppedGroups,
}

/// A peer's record of a node, against which the node's data is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recorded {
    /// The recorded id of the node's data directory.
    pub incarnation: u64,
    /// The node's last session (process start) that the peer has recorded.
    pub session: Option<Session>,
    /// The position that the node had acknowledged in each group before its current session.
    pub promised: Vec<(GroupId, Reach)>,
}

/// Evidence that a node has lost data: its data directory contradicts a peer's record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Contradiction {
    /// The node has a different data directory than the recorded one.
    #[error("another data directory (incarnation {recorded:016x}, this one is {own:016x})")]
    Incarnation {
        /// The incarnation that the peer has recorded.
        recorded: u64,
        /// The incarnation of the node's current data directory.
        own: u64,
    },
    /// The directory lacks a start that a peer has recorded, so it is an old copy.
    #[error(
        "a session {recorded} that this data directory does not hold (its last one is {own}): it \
         is an old copy"
    )]
    Session {
        /// The session number that the peer has recorded.
        recorded: u64,
        /// Number of the node's last session.
        own: u64,
    },
    /// The node's log ends before a vote or an entry that the node has acknowledged.
    #[error(
        "more of group {group} than its log holds: it had acknowledged {promised}, and has {own}; the \
         data directory is an old copy, or its log was cut"
    )]
    Promise {
        /// The Raft group in which data is missing.
        group: GroupId,
        /// The position that the node had acknowledged, according to the peer's record.
        promised: Reach,
        /// The position that the node has now.
        own: Reach,
    },
}

impl DataSummary {
    /// Returns how the node's data contradicts a peer's record, if it does. A group that the node does not list counts
    /// as empty, unless the node has dropped it.
    pub fn contradicts(&self, recorded: &Recorded) -> Option<Contradiction> {
        if recorded.incarnation != self.incarnation {
            holdfast_planted::planted!(WipedVoterVotes => return None);
            return Some(Contradiction::Incarnation {
                recorded: recorded.incarnation,
                own: self.incarnation,
            });
        }
        if let Some(met) = recorded.session
            && !self.sessions.follows(met)
        {
            return Some(Contradiction::Session {
                recorded: met.number,
                own: self.sessions.number(),
            });
        }
        let promised = recorded.promised.iter();
        let mut promised = promised.filter(|(group, _)| !self.dropped.contains(*group));
        promised.find_map(|(group, promised)| {
            let listed = self.reaches.iter().find(|(id, _)| id == group);
            let own = listed.map_or_else(Reach::default, |(_, reach)| *reach);
            (own < *promised).then_some(Contradiction::Promise {
                group: *group,
                promised: *promised,
                own,
            })
        })
    }
}

impl DataDir {
    /// Records the data directory id (incarnation) that a peer reports, if none is recorded. Returns the recorded id.
    ///
    /// A new incarnation replaces the record only while this node has not participated. Until then, no cluster exists
    /// in which the peer could have voted.
    pub fn record_peer(&self, peer: NodeId, incarnation: u64) -> Result<u64, IdentityError> {
        if self.known_peer(peer) == Some(incarnation) {
            return Ok(incarnation);
        }
        if let Some(registered) = self.registered_incarnation(peer) {
            return self.change_peers(|peers| {
                peers
                    .entry(peer)
                    .or_insert_with(|| Record::new(registered))
                    .incarnation
            });
        }
        let took_part = self.identity().took_part;
        self.change_peers(|peers| match peers.get(&peer) {
            Some(known) if took_part || known.incarnation == incarnation => known.incarnation,
            _ => {
                peers.insert(peer, Record::new(incarnation));
                incarnation
            }
        })
    }

    /// Returns the data directory id (incarnation) that the cluster has registered for a member. It exposes a wiped
    /// peer even if this node has never met that peer.
    fn registered_incarnation(&self, peer: NodeId) -> Option<u64> {
        let identity = self.identity.lock();
        let member = identity.roster.as_ref()?.member(peer)?;
        Some(member.incarnation).filter(|incarnation| *incarnation != 0)
    }

    /// Changes the records of the peers, first on disk and then in memory. Readers do not wait for the disk.
    fn change_peers<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<NodeId, Record>) -> T,
    ) -> Result<T, IdentityError> {
        let _changing = self.changing.lock();
        let known = self.peers.lock().clone();
        let mut updated = known.clone();
        let answer = change(&mut updated);
        if updated != known {
            write_json(&self.path, PEERS, &updated)?;
            *self.peers.lock() = updated;
        }
        Ok(answer)
    }

    /// Returns the record of a peer that introduces itself. If the peer participates and its data matches the record,
    /// its current session is recorded.
    ///
    /// A peer acknowledges nothing in a session before this call has answered for that session. So all acknowledgements
    /// known at that point are from earlier sessions.
    pub fn meet_peer(
        &self,
        peer: NodeId,
        memory: &DataSummary,
        takes_part: bool,
    ) -> Result<Recorded, IdentityError> {
        let incarnation = self.record_peer(peer, memory.incarnation)?;
        let inherited = self.identity.lock().inherited_sessions.get(&peer).copied();
        self.change_peers(|peers| {
            let record = peers
                .entry(peer)
                .or_insert_with(|| Record::new(incarnation));
            let current = memory.sessions.current();
            if current.is_some() && current != record.asked {
                record.asked = current;
                record.promised_before = promised(&self.acked, peer);
            }
            let before = record.promised_before.iter();
            let recorded = Recorded {
                incarnation,
                session: record.session.or(inherited),
                promised: before.map(|p| (p.group, p.reach)).collect(),
            };
            if takes_part && memory.contradicts(&recorded).is_none() {
                record.session = current;
            }
            recorded
        })
    }

    /// Returns the recorded id of a peer's data directory (its incarnation).
    pub fn known_peer(&self, peer: NodeId) -> Option<u64> {
        self.peers
            .lock()
            .get(&peer)
            .map(|record| record.incarnation)
    }

    /// Returns the id that a peer's data directory must have, from this node's record or else from the member list.
    pub fn expected_incarnation(&self, peer: NodeId) -> Option<u64> {
        self.known_peer(peer)
            .or_else(|| self.registered_incarnation(peer))
    }

    /// Returns the last known session (process start) of each member, including this node.
    pub fn last_sessions(&self) -> BTreeMap<NodeId, Session> {
        let identity = self.identity();
        let mut sessions = identity.inherited_sessions;
        sessions.extend(
            identity
                .sessions
                .current()
                .map(|own| (identity.node_id, own)),
        );
        let peers = self.peers.lock();
        sessions.extend(peers.iter().filter_map(|(id, it)| Some((*id, it.session?))));
        sessions
    }

    /// Returns why a peer's data directory is not the one that this node has met, or a later state of it. Records
    /// nothing.
    pub fn check_peer(
        &self,
        peer: NodeId,
        incarnation: u64,
        sessions: Sessions,
    ) -> Option<Contradiction> {
        let recorded = Recorded {
            incarnation: self.expected_incarnation(peer)?,
            session: self.last_sessions().remove(&peer),
            promised: Vec::new(),
        };
        let memory = DataSummary {
            incarnation,
            sessions,
            ..DataSummary::default()
        };
        memory.contradicts(&recorded)
    }

    /// Removes the recorded acknowledgements of peers in dropped groups. Blocks on I/O.
    pub fn forget_groups(&self, groups: &[GroupId]) -> Result<(), IdentityError> {
        for group in groups {
            self.acked.forget(*group);
        }
        self.change_peers(|peers| {
            for (node, record) in peers {
                record.promised = promised(&self.acked, *node);
                let before = &mut record.promised_before;
                before.retain(|promised| !groups.contains(&promised.group));
            }
        })
    }

    /// Writes the latest known acknowledgements of peers to `peers.json`. Blocks on I/O.
    pub fn save_acked(&self) -> Result<(), IdentityError> {
        self.change_peers(|peers| {
            for (node, record) in peers {
                record.promised = promised(&self.acked, *node);
            }
        })
    }
}

fn promised(acked: &AckedStates, node: NodeId) -> Vec<Promised> {
    let promised = acked.of(node).into_iter();
    promised
        .map(|(group, reach)| Promised { group, reach })
        .collect()
}

#[cfg(test)]
mod tests;
