//! Founds a group whose first election has a high term.
//!
//! openraft founds a group only in term 0. So this module writes the same first entry before the group starts, and
//! then a vote of the node for itself in a later term. That is the state of a founder that has lost many elections.

use std::{collections::BTreeMap, io};

use holdfast_store::state::StateStore;
use holdfast_wal::GroupLog;
use openraft::{
    EntryPayload,
    storage::{RaftLogStorage, RaftLogStorageExt},
};

use super::{
    RaftGroup, StartError,
    codec::{log_id, vote_from_bytes},
    log_store::LogStore,
    state_machine::applied_in,
    type_config::{Entry, Membership, NodeId, Vote, Voter},
};

/// Prepares the log of the founder `me`, so that each leader of its group has a term above `term`. Returns whether it
/// did. A log that has taken part in an election stays unchanged.
pub async fn found_after(
    term: u64,
    log: &GroupLog,
    store: &StateStore,
    me: NodeId,
    voters: BTreeMap<NodeId, Voter>,
) -> Result<bool, StartError> {
    let found = async {
        let state = log.state();
        let vote = state.vote.map(|it| vote_from_bytes(&it)).transpose()?;
        let has_voted = vote.is_some_and(|it| it.leader_id.term > 0);
        if has_voted || state.purged.is_some() || applied_in(store)?.is_some() {
            return Ok(false);
        }
        let mut log_store = LogStore::new(log.clone());
        // The entry comes first. After a crash, a log with only the vote could never be founded.
        if state.last.is_none() {
            let ids = voters.keys().copied().collect();
            let membership = Membership::new(vec![ids], voters).map_err(io::Error::other)?;
            let first = Entry {
                log_id: log_id(0, 0),
                payload: EntryPayload::Membership(membership),
            };
            let appended = log_store.blocking_append(vec![first]).await;
            appended.map_err(io::Error::other)?;
        }
        log_store.save_vote(&Vote::new(term, me)).await?;
        Ok::<_, io::Error>(true)
    };
    Ok(found.await?)
}

impl RaftGroup {
    /// Begins the first election after [`found_after`], as [`Self::initialize`] does for an empty log.
    pub async fn begin_first_election(&self) -> Result<(), StartError> {
        let begun = self.raft.trigger().elect(false).await;
        begun.map_err(|e| StartError::Raft(e.to_string()))
    }
}
