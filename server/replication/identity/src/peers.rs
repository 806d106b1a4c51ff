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

/// What is on record of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    incarnation: u64,
    /// The last one in which it took part.
    #[serde(default)]
    session: Option<Session>,
    /// The last one in which it introduced itself.
    #[serde(default)]
    asked: Option<Session>,
    /// What it had promised before that.
    #[serde(default)]
    promised_before: Vec<Promised>,
    /// What it had promised when the record was last written.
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

/// A record as stored; versions before sessions wrote nothing but the incarnation.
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
    let promises = AckedStates::default();
    let records: BTreeMap<NodeId, Record> = stored
        .into_iter()
        .map(|(node, stored)| (node, stored.into()))
        .collect();
    for (node, record) in &records {
        for promised in record.promised_before.iter().chain(&record.promised) {
            promises.keep(*node, promised.group, promised.reach);
        }
    }
    Ok((records, promises))
}

/// What a node says of its memory when it introduces itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Incarnation of its directory.
    pub incarnation: u64,
    /// Its sessions; none while it has not had a log.
    pub sessions: Sessions,
    /// How far its memory goes, by group.
    pub reaches: Vec<(GroupId, Reach)>,
    /// Groups that it dropped: it promises nothing there any more, whatever it had promised.
    pub dropped: DroppedGroups,
}

/// What a peer has on record of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recorded {
    /// Its incarnation.
    pub incarnation: u64,
    /// The last session of it that was met.
    pub session: Option<Session>,
    /// What it had promised before the session in which it introduces itself, by group.
    pub promised: Vec<(GroupId, Reach)>,
}

/// Why a node's memory is not the one that is on record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Contradiction {
    /// The data directory is another one.
    #[error("another data directory (incarnation {recorded:016x}, this one is {own:016x})")]
    Incarnation {
        /// On record.
        recorded: u64,
        /// Of the node.
        own: u64,
    },
    /// The directory is a copy from before, or its original went on without it.
    #[error(
        "a session {recorded} that this data directory does not hold (its last one is {own}): it \
         is an old copy"
    )]
    Session {
        /// Number on record.
        recorded: u64,
        /// Number of the node's last session.
        own: u64,
    },
    /// The log ends before what the node had voted or acknowledged.
    #[error(
        "more of group {group} than its log holds: it had promised {promised}, and has {own}; the \
         data directory is an old copy, or its log was cut"
    )]
    Promise {
        /// The group.
        group: GroupId,
        /// On record.
        promised: Reach,
        /// Of the node.
        own: Reach,
    },
}

impl Memory {
    /// What of it contradicts a record. A group that the node does not tell of has no reach, unless it
    /// has dropped the group.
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
            let told = self.reaches.iter().find(|(id, _)| id == group);
            let own = told.map_or_else(Reach::default, |(_, reach)| *reach);
            (own < *promised).then_some(Contradiction::Promise {
                group: *group,
                promised: *promised,
                own,
            })
        })
    }
}

impl DataDir {
    /// The incarnation on record for a peer, after it said that it has `incarnation`.
    ///
    /// The first one stays on record. Only while this node has not taken part itself may a newer
    /// one replace it: then no cluster exists yet in which the peer could have voted.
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

    /// The incarnation that the roster has for a member. It also exposes a wiped peer that this node has never met.
    fn registered_incarnation(&self, peer: NodeId) -> Option<u64> {
        let identity = self.identity.lock();
        let member = identity.roster.as_ref()?.member(peer)?;
        Some(member.incarnation).filter(|incarnation| *incarnation != 0)
    }

    /// Changes what is on record, on disk first. Nobody who looks at it waits for the disk.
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

    /// What is on record for a peer that introduces itself. If it takes part, with the memory that
    /// is on record, its present session is on record from now on.
    ///
    /// Nothing is promised in a session before this has answered for it, so all that is promised by
    /// then was promised before.
    pub fn meet_peer(
        &self,
        peer: NodeId,
        memory: &Memory,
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
                record.promised_before = promised(&self.promises, peer);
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

    /// The incarnation on record for a peer.
    pub fn known_peer(&self, peer: NodeId) -> Option<u64> {
        self.peers
            .lock()
            .get(&peer)
            .map(|record| record.incarnation)
    }

    /// The incarnation that a peer must have, by this node's record or else by its roster.
    pub fn expected_incarnation(&self, peer: NodeId) -> Option<u64> {
        self.known_peer(peer)
            .or_else(|| self.registered_incarnation(peer))
    }

    /// The last session that this node knows of each member, itself included.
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

    /// Why a peer's directory is not the one that this node has met, or a continuation of it. Records nothing.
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
        let memory = Memory {
            incarnation,
            sessions,
            ..Memory::default()
        };
        memory.contradicts(&recorded)
    }

    /// Forgets what peers have promised in groups that are no more. Blocks.
    pub fn forget_groups(&self, groups: &[GroupId]) -> Result<(), IdentityError> {
        for group in groups {
            self.promises.forget(*group);
        }
        self.change_peers(|peers| {
            for (node, record) in peers {
                record.promised = promised(&self.promises, *node);
                let before = &mut record.promised_before;
                before.retain(|promised| !groups.contains(&promised.group));
            }
        })
    }

    /// Writes down what peers have promised since the last time. Blocks.
    pub fn save_promises(&self) -> Result<(), IdentityError> {
        self.change_peers(|peers| {
            for (node, record) in peers {
                record.promised = promised(&self.promises, *node);
            }
        })
    }
}

fn promised(promises: &AckedStates, node: NodeId) -> Vec<Promised> {
    let promised = promises.of(node).into_iter();
    promised
        .map(|(group, reach)| Promised { group, reach })
        .collect()
}

#[cfg(test)]
mod tests;
