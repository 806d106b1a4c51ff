//! Keeps a node's [`Records`] of its peers in `peers.json`. A change is on disk before its result is returned.

use std::path::Path;

use holdfast_consensus::raft::{GroupId, NodeId};

use super::{
    DataDir,
    boot::{Boot, Boots},
    files::{FORMAT, IdentityError, PEERS, read_json, write_json},
    records::{Contradiction, DataSummary, Recorded, Records},
};

pub(super) fn read(path: &Path) -> Result<Records, IdentityError> {
    Ok(read_json(path, FORMAT)?.unwrap_or_default())
}

impl DataDir {
    /// Changes the records of the peers, first on disk and then in memory. Readers do not wait for the disk.
    fn change_peers<T>(&self, change: impl FnOnce(&mut Records) -> T) -> Result<T, IdentityError> {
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

    /// Performs [`Records::record`]. Blocks on I/O unless this incarnation is already recorded.
    pub fn record_peer(&self, peer: NodeId, incarnation: u64) -> Result<u64, IdentityError> {
        if self.known_peer(peer) == Some(incarnation) {
            return Ok(incarnation);
        }
        self.change_peers(|peers| peers.record(&self.identity.lock(), peer, incarnation))
    }

    /// Performs [`Records::meet`]. Blocks on I/O.
    pub fn meet_peer(
        &self,
        peer: NodeId,
        memory: &DataSummary,
        takes_part: bool,
    ) -> Result<Recorded, IdentityError> {
        self.change_peers(|peers| {
            let own = (&*self.identity.lock(), &*self.acked);
            peers.meet(own, peer, memory, takes_part)
        })
    }

    /// Returns the recorded id of a peer's data directory (its incarnation).
    pub fn known_peer(&self, peer: NodeId) -> Option<u64> {
        self.peers.lock().incarnation(peer)
    }

    /// See [`Records::expected_incarnation`].
    pub fn expected_incarnation(&self, peer: NodeId) -> Option<u64> {
        let identity = self.identity.lock();
        self.peers.lock().expected_incarnation(&identity, peer)
    }

    /// See [`Records::last_boot`].
    pub fn last_boot(&self, member: NodeId) -> Option<Boot> {
        let identity = self.identity.lock();
        self.peers.lock().last_boot(&identity, member)
    }

    /// See [`Records::check`].
    pub fn check_peer(
        &self,
        peer: NodeId,
        incarnation: u64,
        boots: Boots,
    ) -> Option<Contradiction> {
        let identity = self.identity.lock();
        (self.peers.lock()).check(&identity, peer, incarnation, boots)
    }

    /// Removes the recorded acknowledgements of peers in dropped groups. Blocks on I/O.
    pub fn forget_groups(&self, groups: &[GroupId]) -> Result<(), IdentityError> {
        for group in groups {
            self.acked.forget(*group);
        }
        self.change_peers(|peers| peers.set_acked(&self.acked, groups))
    }

    /// Writes the latest known acknowledgements of peers to `peers.json`. Blocks on I/O.
    pub fn save_acked(&self) -> Result<(), IdentityError> {
        self.change_peers(|peers| peers.set_acked(&self.acked, &[]))
    }
}

#[cfg(test)]
mod tests;
