//! Checks that a log belongs to this node, with a file in the log's directory.
//!
//! The log may be on its own disk. That disk may be missing, swapped, or restored from a copy. The segments carry an
//! id that the identity records. This file adds which node writes them, and in which boot it last did.
//!
//! A start writes the new boot to this file first, and then to the identity. After a crash between the two writes,
//! this file has the boot that directly follows the identity's.

use std::path::Path;

use holdfast_consensus::raft::NodeId;
use serde::{Deserialize, Serialize};

use super::{
    boot::{Boot, Boots},
    files::{FORMAT, Identity, IdentityError, read_json, write_json},
};

pub(super) const OWNER: &str = "owner.json";

/// The contents of `owner.json`: the node that writes this log, and the process start in which it last did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogOwner {
    node_id: NodeId,
    pub(super) incarnation: u64,
    log_id: u64,
    #[serde(rename = "session")]
    boot: Boot,
    predecessor: Option<Boot>,
}

impl LogOwner {
    pub(super) fn read(log_dir: &Path) -> Result<Option<Self>, IdentityError> {
        read_json(&log_dir.join(OWNER), FORMAT)
    }

    /// Writes `owner.json` durably.
    pub(super) fn write(
        log_dir: &Path,
        identity: &Identity,
        log_id: u64,
        boot: Boot,
    ) -> Result<(), IdentityError> {
        let owner = Self {
            node_id: identity.node_id,
            incarnation: identity.incarnation,
            log_id,
            boot,
            predecessor: identity.boots.current(),
        };
        write_json(log_dir, OWNER, &owner)
    }

    /// Returns what this file shows of the node's identity. The name of the cluster and its members are not known.
    pub(super) fn identity(&self, founding_id: u64) -> Identity {
        let boots = Boots::from_parts(self.boot.number, vec![self.boot.nonce]);
        Identity {
            incarnation: self.incarnation,
            took_part: true,
            log_id: Some(self.log_id),
            boots: boots.unwrap_or_default(),
            ..Identity::new("", founding_id, self.node_id)
        }
    }

    fn is(&self, identity: &Identity) -> bool {
        (self.node_id, self.incarnation) == (identity.node_id, identity.incarnation)
    }

    /// Returns whether the log was last used in the latest process start that the identity records, or in the start
    /// that directly followed it.
    fn is_of_the_last_boot(&self, identity: &Identity) -> bool {
        let last = identity.boots.current();
        Some(self.boot) == last || self.predecessor == last
    }
}

/// Returns why the log in `log_dir` is not the log that the node with this identity has used, or `None` if it may be.
/// `stored` is the id in the log's segments.
pub(super) fn mismatch(
    identity: &Identity,
    log_dir: &Path,
    stored: Option<u64>,
    owner: Option<LogOwner>,
) -> Option<String> {
    let dir = log_dir.display();
    let Some(stored) = stored else {
        // A node that has never participated may start without a log.
        return identity
            .took_part
            .then(|| format!("its log is gone: there is none in {dir}"));
    };
    if let Some(owner) = owner.filter(|owner| !owner.is(identity)) {
        return Some(format!(
            "{dir} holds another log, of node {} with the incarnation {:016x}",
            owner.node_id, owner.incarnation
        ));
    }
    let known = identity.log_id?;
    if known != stored {
        return Some(format!(
            "{dir} holds another log: its id is {stored:016x}, the one of this node is {known:016x}"
        ));
    }
    if owner.is_none() {
        return Some(format!(
            "{dir}/{OWNER} is missing: it was deleted, or the log is an old copy"
        ));
    }
    let current =
        owner.is_some_and(|owner| owner.log_id == stored && owner.is_of_the_last_boot(identity));
    (!current).then(|| {
        format!("{dir} holds an old copy of its log, or identity.json is an old copy: they are from different starts")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        let mut identity = Identity::new("c", 7, 1);
        identity.took_part = true;
        identity.log_id = Some(100);
        identity.boots = identity.boots.next(1).next(2);
        identity
    }

    fn check(identity: &Identity, dir: &Path, stored: Option<u64>) -> Option<String> {
        mismatch(identity, dir, stored, LogOwner::read(dir).unwrap())
    }

    #[test]
    fn a_log_and_its_identity_belong_together_across_a_crash_between_their_writes() {
        let dir = tempfile::tempdir().unwrap();
        let mut identity = identity();
        // Simulate three starts that crash before the identity is written.
        for nonce in [30, 31, 32] {
            let boot = identity.boots.next(nonce).current().unwrap();
            LogOwner::write(dir.path(), &identity, 100, boot).unwrap();
            assert_eq!(check(&identity, dir.path(), Some(100)), None);
        }
        identity.boots = identity.boots.next(32);
        assert_eq!(check(&identity, dir.path(), Some(100)), None);
    }

    #[test]
    fn a_log_that_does_not_match_the_identity_is_refused_with_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let owned = identity();
        let boot = owned.boots.next(3).current().unwrap();
        LogOwner::write(dir.path(), &owned, 100, boot).unwrap();
        let mut now = owned.clone();
        now.boots = now.boots.next(3);
        let why = |identity: &Identity, stored| check(identity, dir.path(), stored).unwrap();
        assert!(why(&now, None).contains("its log is gone"));
        assert!(why(&now, Some(101)).contains("another log: its id"));
        let mut other = now.clone();
        other.incarnation ^= 1;
        assert!(why(&other, Some(100)).contains("another log, of node 1"));
        let mut later = now.clone();
        later.boots = later.boots.next(4);
        assert!(
            why(&later, Some(100)).contains("old copy"),
            "a log left behind"
        );
        let mut earlier = owned.clone();
        earlier.boots = earlier.boots.next(9);
        assert!(why(&earlier, Some(100)).contains("old copy"), "a fork");
    }

    /// Older versions did not record the id of the log in the data directory.
    #[test]
    fn a_log_without_an_owner_is_adopted_if_it_is_there() {
        let dir = tempfile::tempdir().unwrap();
        let mut old = Identity::new("c", 7, 1);
        assert_eq!(
            check(&old, dir.path(), None),
            None,
            "the node has not participated yet"
        );
        old.took_part = true;
        assert_eq!(check(&old, dir.path(), Some(100)), None);
        assert!(check(&old, dir.path(), None).unwrap().contains("is gone"));
        // Once the identity has a log id, a log without `owner.json` is an old copy.
        old.log_id = Some(100);
        let why = check(&old, dir.path(), Some(100)).unwrap();
        assert!(why.contains("old copy"), "{why}");
    }
}
