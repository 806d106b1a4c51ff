//! What nodes and restoring programs must read alike in the records of restores.

use crate::v1::{RestoreLog, RestoreRecord, restore_record::State};

impl RestoreLog {
    /// Returns the restores that run, or were interrupted.
    pub fn unfinished(&self) -> impl Iterator<Item = &RestoreRecord> {
        self.restores.iter().filter(|it| it.is_unfinished())
    }
}

impl RestoreRecord {
    /// Returns whether this restore is neither done nor given up.
    pub fn is_unfinished(&self) -> bool {
        matches!(
            self.state(),
            State::Unfinished | State::AwaitsAuthentication
        )
    }
}
