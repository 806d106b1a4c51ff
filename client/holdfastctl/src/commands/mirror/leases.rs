//! The leases of mirrored keys.
//!
//! A copied lease has the id and the time to live of the original. The mirror renews the copy while the original
//! exists. When the lease's owner moves to the destination, it can renew the copy there. Otherwise the copy expires.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use holdfast_client::{Client, ErrorKind, LeaseKeeper, Result};

/// The time to live, in seconds, of a lease that the mirror creates in the destination although it has already ended in
/// the source. Later events delete or rewrite its keys.
const ENDED_LEASE_TTL: i64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum LeaseMode {
    /// Create the same lease in the destination, and renew it while the original exists
    Copy,
    /// Copy the keys without their leases
    Detach,
    /// Leave these keys out
    Skip,
}

pub(super) struct Leases {
    mode: LeaseMode,
    source: Client,
    destination: Client,
    keepers: BTreeMap<i64, LeaseKeeper>,
}

impl Leases {
    pub(super) fn new(mode: LeaseMode, source: Client, destination: Client) -> Self {
        Self {
            mode,
            source,
            destination,
            keepers: BTreeMap::new(),
        }
    }

    /// Returns whether the source has leases that may have to be copied.
    pub(super) async fn are_needed(&self) -> Result<bool> {
        Ok(self.mode == LeaseMode::Copy && !self.source.leases().await?.leases.is_empty())
    }

    /// Returns the destination's lease id for a key with the source lease `id`: 0 for no lease, `None` to skip the key.
    pub(super) async fn translate(&mut self, id: i64) -> Result<Option<i64>> {
        match self.mode {
            _ if id == 0 => return Ok(Some(0)),
            LeaseMode::Skip => return Ok(None),
            LeaseMode::Detach => return Ok(Some(0)),
            LeaseMode::Copy if self.keepers.contains_key(&id) => return Ok(Some(id)),
            LeaseMode::Copy => {}
        }
        let keeper = match self.destination.lease_keep_alive(id).await {
            Err(error) if matches!(error.kind(), ErrorKind::LeaseNotFound) => {
                self.grant(id).await?
            }
            other => other?,
        };
        self.keepers.insert(id, keeper);
        Ok(Some(id))
    }

    async fn grant(&self, id: i64) -> Result<LeaseKeeper> {
        let granted_ttl = self.source.lease_time_to_live(id).await?.granted_ttl;
        let ttl = if granted_ttl > 0 {
            granted_ttl
        } else {
            ENDED_LEASE_TTL
        };
        let granted = self.destination.lease_grant(ttl).id(id).await;
        // A retried grant can fail although it created the lease, so try to renew the lease in any case.
        let keeper = self.destination.lease_keep_alive(id).await;
        keeper.map_err(|error| granted.err().unwrap_or(error))
    }

    /// Stops renewing the copies of leases that have ended in the source. Fails if the copy of a live lease is lost.
    pub(super) async fn check(&mut self) -> Result<()> {
        if self.keepers.is_empty() {
            return Ok(());
        }
        let alive = self.source.leases().await?.leases;
        let alive: BTreeSet<i64> = alive.iter().map(|lease| lease.id).collect();
        self.keepers.retain(|id, _| alive.contains(id));
        match self.keepers.values().find(|keeper| keeper.is_lost()) {
            Some(keeper) => Err(keeper.lost().await),
            None => Ok(()),
        }
    }

    pub(super) fn clear(&mut self) {
        self.keepers.clear();
    }
}
