//! Read indexes as the leader gives them: once a quorum has vouched that there is no later leader.
//!
//! ```text
//!   reads here ─────────▶ index rounds ─▶ all voters are asked ─▶ the nearest answer, and the index counts
//!   another voter asks ─▶ vouches for itself ─┬─ that makes a quorum of three: the index counts
//!                                             └─ more voters: the others are asked as well
//! ```
//!
//! A voter that does not know the question, or does not answer soon, has heartbeats as another way to vouch.

use std::{pin::pin, sync::Arc};

use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_planted::planted;
use holdfast_proto::peer::{self, forward, forward_reply::Reply};

use super::{Group, read_batcher::JoinError};
use crate::{
    limits,
    raft::{NodeId, PeerTransport, RaftGroup, ReadClaim, ReadIndexAck, ReadIndexError},
};

/// Asks the voters of a group.
#[derive(Clone)]
pub(super) struct ReadConfirmation {
    raft: RaftGroup,
    transport: Arc<dyn PeerTransport>,
}

impl ReadConfirmation {
    pub(super) fn new(raft: RaftGroup, transport: Arc<dyn PeerTransport>) -> Self {
        Self { raft, transport }
    }

    /// The read index, if this node leads, for a read that arrived before this call and before the witness spoke.
    pub(super) async fn read_index(
        &self,
        witness: Option<ReadIndexAck>,
    ) -> Result<u64, ReadIndexError> {
        planted!(DeposedLeaderReads => return self.raft.read_index().await);
        let mut vouched = pin!(self.vouched(witness));
        match tokio::time::timeout(limits::READ_BEAT_EVERY, &mut vouched).await {
            Ok(Some(index)) => Ok(index),
            Ok(None) => self.raft.read_index().await,
            Err(_) => tokio::select! {
                Some(index) = vouched => Ok(index),
                index = self.raft.read_index() => index,
            },
        }
    }

    /// The read index as soon as a quorum has vouched for it; none if there is none to vouch for, or too few did.
    async fn vouched(&self, witness: Option<ReadIndexAck>) -> Option<u64> {
        let mut claim = self.raft.claim_read_index().await?;
        if let Some(witness) = witness {
            claim.vouch(witness);
        }
        if let Some(index) = claim.confirmed() {
            return Some(index);
        }
        self.ask(claim).await
    }

    async fn ask(&self, mut claim: ReadClaim) -> Option<u64> {
        let silent = claim.silent().into_iter();
        let mut answers: FuturesUnordered<_> = silent.map(|voter| self.witness(voter)).collect();
        while let Some(answer) = answers.next().await {
            if let Some(witness) = answer {
                claim.vouch(witness);
            }
            if let Some(index) = claim.confirmed() {
                return Some(index);
            }
        }
        None
    }

    async fn witness(&self, voter: NodeId) -> Option<ReadIndexAck> {
        let question = peer::Forward {
            id: 0,
            group_id: self.raft.id(),
            request: Some(forward::Request::Vouch(peer::Vouch {})),
        };
        match self.transport.forward(voter, question).await.ok()?.reply {
            Some(Reply::Vouched(peer::Vouched { term })) => Some(ReadIndexAck { voter, term }),
            _ => None,
        }
    }
}

impl Group {
    /// The read index for another node, if this one leads.
    pub(super) async fn index_for(&self, question: peer::ReadIndex) -> Result<u64, ReadIndexError> {
        let peer::ReadIndex { voter, term } = question;
        if voter == 0 || self.is_powerless() {
            return self.leader_index().await;
        }
        self.vouching
            .read_index(Some(ReadIndexAck { voter, term }))
            .await
    }

    /// The read index, if this node leads; shared with all who ask at the same time.
    pub(super) async fn leader_index(&self) -> Result<u64, ReadIndexError> {
        if self.is_powerless() {
            return Err(ReadIndexError::NoQuorum);
        }
        match self.index_rounds.join().await {
            Ok(index) => index,
            Err(JoinError::Full) => Err(ReadIndexError::Overloaded),
            Err(JoinError::Ended) => Err(ReadIndexError::NoQuorum),
        }
    }
}
