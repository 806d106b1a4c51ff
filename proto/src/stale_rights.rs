//! The choice of a keyspace for the time in which a node cannot confirm its users and roles.

use crate::v1::{KeyspaceSettings, StaleRights};

impl KeyspaceSettings {
    /// Returns whether a node that is cut off from `system` serves the keyspace with the rights that it last knew.
    pub fn serves_stale_rights(&self) -> bool {
        self.stale_rights() == StaleRights::Serve
    }
}
