//! The transactions that a recovery appends to the log of the system group. No other change races with them.

use holdfast_consensus::raft::GroupId;
use holdfast_proto::{
    etcdserverpb::{RequestOp, TxnRequest},
    v1::{Keyspace, Roster},
};
use prost::Message;

use super::{Contents, NEXT_GROUP, ROSTER, alter, drop, put};

fn unconditional(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        success,
        ..Default::default()
    }
}

impl Contents {
    /// The recorded members, if the feature `members` is enabled.
    pub fn recorded_roster(&self) -> Option<&Roster> {
        self.roster.as_ref().map(|(roster, _)| roster)
    }

    /// Writes the record of a keyspace, whether it has one or not.
    pub fn recover_keyspace(&self, keyspace: &Keyspace) -> TxnRequest {
        unconditional(alter(keyspace, self.revision).success)
    }

    /// Drops a keyspace of this registry.
    pub fn abandon_keyspace(&self, keyspace: &Keyspace) -> TxnRequest {
        unconditional(drop(self, keyspace).success)
    }

    /// Writes the roster, and makes sure that no group id up to `last_group` is given out again.
    pub fn recover_cluster(&self, roster: &Roster, last_group: GroupId) -> TxnRequest {
        let next_group = self.next_group().max(last_group + 1);
        unconditional(vec![
            put(ROSTER, roster.encode_to_vec()),
            put(NEXT_GROUP, next_group.to_string()),
        ])
    }
}
