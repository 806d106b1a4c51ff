//! The transactions that a recovery appends to the log of the system group. No other change races with them.

use holdfast_consensus::raft::GroupId;
use holdfast_proto::{
    etcdserverpb::TxnRequest,
    v1::{Keyspace, Roster},
};
use prost::Message;

use super::{Contents, NEXT_GROUP, ROSTER, alter, drop, put, unconditional};

impl Contents {
    /// Returns the roster in the registry, if the feature `members` is enabled.
    pub fn recorded_roster(&self) -> Option<&Roster> {
        self.roster.as_ref().map(|(roster, _)| roster)
    }

    /// Returns a transaction that unconditionally writes the record of a keyspace.
    pub fn recover_keyspace(&self, keyspace: &Keyspace) -> TxnRequest {
        // The surviving replica may lack a part of a load, so the nodes must not finish it.
        let keyspace = Keyspace {
            succession: None,
            ..keyspace.clone()
        };
        unconditional(alter(&keyspace, self.revision).success)
    }

    /// Returns a transaction that unconditionally drops a keyspace.
    pub fn abandon_keyspace(&self, keyspace: &Keyspace) -> TxnRequest {
        unconditional(drop(self, keyspace).success)
    }

    /// Returns a transaction that writes the roster, and prevents the reuse of group ids up to `last_group`.
    pub fn recover_cluster(&self, roster: &Roster, last_group: GroupId) -> TxnRequest {
        let next_group = self.next_group().max(last_group + 1);
        unconditional(vec![
            put(ROSTER, roster.encode_to_vec()),
            put(NEXT_GROUP, next_group.to_string()),
        ])
    }
}
