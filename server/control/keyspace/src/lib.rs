//! Stores the cluster's own records in `system`, and runs the Raft groups that these records assign to a node.
//!
//! ```text
//!   admin API, controller, archiver ─▶ Registry ─▶ system keyspace ─▶ Reconciler ─▶ Keyspaces ◀─ client requests
//!                                                  (on every node)    starts, drops   name → group
//! ```
//!
//! # The records
//!
//! [`Registry`] reads and changes them. It does not decide placement: `holdfast-controller` does.
//!
//! | record | modules |
//! | --- | --- |
//! | keyspaces | [`name`] and [`placement_spec`] check them; `deletion` frees a dropped name |
//! | members | [`roster`] |
//! | kill switches | [`switches`] |
//! | logs for operators | [`events`], [`EventRecorder`], [`placement_decisions`] |
//!
//! # The groups of a node
//!
//! [`Reconciler`] makes them match the records. It reaches the node through [`Lifecycle`], and other nodes through
//! [`peers::PlacementPeers`].
//!
//! | task | modules |
//! | --- | --- |
//! | find a keyspace's group | [`Keyspaces`]; `leader_cache` and `forwarded_writes` if it runs elsewhere |
//! | apply its retention setting | [`AutoCompactor`] |
//! | switch to a restored group | [`replacement`]; [`revisions`] chooses where it continues |

mod auto_compaction;
mod changed;
mod command;
mod deletion;
mod error;
mod event_recorder;
pub mod events;
mod forwarded_writes;
mod leader_cache;
mod lifecycle;
pub mod limits;
pub mod name;
pub mod peers;
pub mod placement_decisions;
pub mod placement_spec;
mod reconciler;
mod records;
mod registry;
pub mod replacement;
pub mod revisions;
pub mod roster;
pub mod stale_rights;
pub mod switches;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

pub use self::{
    auto_compaction::AutoCompactor,
    command::propose,
    deletion::drop_query,
    error::ChangeError,
    event_recorder::EventRecorder,
    lifecycle::{Assignment, Lifecycle, LifecycleError},
    reconciler::Reconciler,
    records::{Contents, delete, put},
    registry::{PolicyChanges, Registry},
};
use self::{
    changed::Changed, deletion::Deletion, forwarded_writes::ForwardedWrites,
    leader_cache::LeaderCache,
};
use holdfast_consensus::{group::Group, raft::GroupId};
use holdfast_wal::DroppedGroups;

/// The id of the Raft group that replicates the cluster's own records.
pub const SYSTEM_GROUP: GroupId = 1;
/// The name of the keyspace that holds the cluster's own records.
pub const SYSTEM: &str = "system";
/// The id of the Raft group of the keyspace `default`.
pub const DEFAULT_GROUP: GroupId = 2;
/// The name of the keyspace that serves requests without a keyspace, such as those of an unmodified etcd client.
pub const DEFAULT: &str = "default";

/// The keyspaces that run on this node.
///
/// Empty until the node takes part in its cluster. The locks are held only for a constant-time look-up.
#[derive(Default)]
pub struct Keyspaces {
    running: RwLock<Running>,
    /// Names of keyspaces whose groups are starting or fetching their state. Never locked together with `running`.
    awaited: RwLock<HashSet<String>>,
    /// Names of keyspaces whose groups were stopped. Never locked together with another lock of this struct.
    stopped: RwLock<HashSet<String>>,
    /// Groups that were dropped in the cluster and no longer run here.
    dropped: RwLock<DroppedGroups>,
    /// Groups that a restore has replaced, once this node knows that the command that ends their writes (the seal) is
    /// committed.
    sealed: RwLock<HashSet<GroupId>>,
    /// Incremented whenever a group is added or removed, or starts or stops serving clients.
    changes: watch::Sender<u64>,
    /// The changes that the reconciler has not seen yet. No other lock is taken while this one is held.
    unreconciled: Mutex<Changed>,
    /// The leader of each group, including groups that have no replica here.
    pub led: LeaderCache,
    /// Writes that clients sent to this node for groups that run elsewhere.
    pub forwarded_writes: ForwardedWrites,
}

/// The running groups. `by_name` has only those that serve clients. A learner is only in `by_id`, where peers find it.
#[derive(Default)]
struct Running {
    by_id: HashMap<GroupId, Arc<Group>>,
    by_name: HashMap<String, Arc<Group>>,
    /// Groups that must not serve clients until they have restarted.
    withdrawn: HashSet<GroupId>,
    /// Why no keyspace serves clients, while a new cluster waits for its first restore.
    held_because: Option<String>,
    /// Restored groups whose backup had authentication on. They serve only while `is_authenticating`.
    protected: BTreeSet<GroupId>,
    /// Whether this node checks the permissions of its clients.
    is_authenticating: bool,
}

impl Running {
    fn awaits_authentication(&self, id: GroupId) -> bool {
        !self.is_authenticating && self.protected.contains(&id)
    }

    fn may_serve(&self, group: &Group) -> bool {
        let shared = group.raft().shared();
        let is_held = self.held_because.is_some() && group.id() != SYSTEM_GROUP;
        let is_closed = is_held || self.awaits_authentication(group.id());
        !is_closed && !shared.awaits_restore() && !shared.has_lost_its_name()
    }
}

impl Keyspaces {
    /// Marks keyspaces as starting. Each stays marked until its group is added.
    pub fn expect<'a>(&self, names: impl IntoIterator<Item = &'a str>) {
        let names = names.into_iter().map(str::to_owned);
        self.awaited.write().extend(names);
    }

    /// Adds a running group. `serves` says whether it answers clients on this node.
    pub fn add(&self, group: Arc<Group>, serves: bool) {
        let name = group.keyspace().to_owned();
        let changed = Changed::one(&name, group.id());
        self.announce_end_of_restore(&group);
        let mut running = self.running.write();
        running.by_id.insert(group.id(), group.clone());
        running.withdrawn.remove(&group.id());
        if serves {
            running.by_name.insert(name.clone(), group);
        }
        drop(running);
        // Clear "starting" and "stopped" only after the group is added, so that the keyspace never appears to be
        // unknown.
        self.awaited.write().remove(&name);
        self.stopped.write().remove(&name);
        self.announce(changed);
    }

    fn announce(&self, changed: Changed) {
        self.unreconciled.lock().add(changed);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// When the restore of a group ends, wakes the requests that wait for that group.
    fn announce_end_of_restore(&self, group: &Group) {
        if group.raft().shared().awaits_restore() {
            let (mut published, changes) = (group.raft().shared().watch(), self.changes.clone());
            let end = group.raft().shared().expected_restore();
            holdfast_host::task::spawn(async move {
                let _ = published.until(|now| now.revisions.current >= end).await;
                changes.send_modify(|changes| *changes += 1);
            });
        }
    }

    /// Renames a group that a restore has loaded under a temporary name, if it runs. No other group on this node may
    /// have the new name.
    pub fn rename(&self, to: &Assignment) {
        let mut running = self.running.write();
        let Some(group) = running.by_id.get(&to.id).cloned() else {
            return;
        };
        if let Some(served) = running.by_name.remove(group.keyspace()) {
            running.by_name.insert(to.keyspace.clone(), served);
        }
        group.rename(&to.keyspace);
        group.raft().shared().expect_restore(to.restored_revision);
        drop(running);
        self.announce_end_of_restore(&group);
        self.announce(Changed::All);
    }

    /// Sets whether a running group answers clients on this node.
    pub fn serve(&self, id: GroupId, serves: bool) {
        let now = |running: &Running| {
            let name = running.by_id.get(&id)?.keyspace();
            Some(running.by_name.contains_key(name))
        };
        if now(&self.running.read()).is_none_or(|now| now == serves) {
            return;
        }
        let mut running = self.running.write();
        let Some(group) = running.by_id.get(&id).cloned() else {
            return;
        };
        if serves && running.withdrawn.contains(&id) {
            return;
        }
        if serves {
            running.by_name.insert(group.keyspace().to_owned(), group);
        } else {
            running.by_name.remove(group.keyspace());
        }
        drop(running);
        self.announce(Changed::All);
    }

    /// Hides a group from clients until it has restarted. Client requests go to other nodes meanwhile.
    pub fn withdraw(&self, id: GroupId) {
        let Some(group) = self.by_id(id) else {
            return;
        };
        // Mark the keyspace as stopped before it is hidden, so that it never appears to be unknown.
        self.stopped.write().insert(group.keyspace().to_owned());
        self.running.write().withdrawn.insert(id);
        self.serve(id, false);
    }

    /// Removes and returns a group that is about to be restarted. Its keyspace is marked as stopped.
    pub fn stop(&self, id: GroupId) -> Option<Arc<Group>> {
        let name = self.by_id(id)?.keyspace().to_owned();
        if self.by_name(&name).is_some() {
            // Mark the keyspace as stopped before it is removed, so that it never appears to be unknown.
            self.stopped.write().insert(name);
        }
        self.remove(id)
    }

    /// Clears the marks "starting" and "stopped" of a keyspace whose group will not start again.
    pub fn forget(&self, name: &str) {
        self.awaited.write().remove(name);
        self.stopped.write().remove(name);
    }

    /// Records the groups that were dropped in the cluster. None of them may still run or be starting here.
    pub fn are_dropped(&self, groups: &DroppedGroups) {
        if *self.dropped.read() != *groups {
            self.dropped.write().clone_from(groups);
            self.forwarded_writes.forget(groups);
        }
    }

    fn note_sealed(&self, id: GroupId) {
        self.sealed.write().insert(id);
    }

    /// Returns whether a group can no longer serve under its former name here: it is dropped, or a restore has sealed
    /// it.
    pub fn has_dropped(&self, id: GroupId) -> bool {
        self.dropped.read().contains(id) || self.sealed.read().contains(&id)
    }

    /// Hides all keyspaces from clients for the reason `why`. `None` shows them again.
    pub fn hold(&self, why: Option<String>) {
        self.running.write().held_because = why;
        self.announce(Changed::All);
    }

    /// Returns why all keyspaces are hidden from clients, if they are.
    pub fn held_because(&self) -> Option<String> {
        self.running.read().held_because.clone()
    }

    fn protect(&self, groups: &BTreeSet<GroupId>) {
        if self.running.read().protected != *groups {
            self.running.write().protected.clone_from(groups);
            self.announce(Changed::All);
        }
    }

    fn set_authenticating(&self, is_on: bool) {
        if std::mem::replace(&mut self.running.write().is_authenticating, is_on) != is_on {
            self.announce(Changed::All);
        }
    }

    /// Returns whether a restored group is hidden from clients, because its backup had authentication on and this node
    /// has it off.
    pub fn awaits_authentication(&self, id: GroupId) -> bool {
        self.running.read().awaits_authentication(id)
    }

    /// Removes and returns a group that is about to stop permanently.
    pub fn remove(&self, id: GroupId) -> Option<Arc<Group>> {
        let mut running = self.running.write();
        let group = running.by_id.remove(&id)?;
        running.by_name.remove(group.keyspace());
        drop(running);
        self.announce(Changed::All);
        Some(group)
    }

    /// Returns a receiver that is notified whenever a group is added or removed, or starts or stops serving clients.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns whether the group of a keyspace is still starting or fetching its state.
    pub fn is_awaited(&self, name: &str) -> bool {
        self.awaited.read().contains(name)
    }

    /// Returns whether the group of a keyspace is stopped or withdrawn until a restart.
    pub fn is_stopped(&self, name: &str) -> bool {
        self.stopped.read().contains(name)
    }

    /// Returns the group of a keyspace, if it serves clients on this node.
    pub fn by_name(&self, name: &str) -> Option<Arc<Group>> {
        let running = self.running.read();
        let group = running.by_name.get(name);
        group.filter(|group| running.may_serve(group)).cloned()
    }

    /// Returns a running group, whether or not it serves clients.
    pub fn by_id(&self, id: GroupId) -> Option<Arc<Group>> {
        self.running.read().by_id.get(&id).cloned()
    }

    /// Returns whether no group runs on this node.
    pub fn is_empty(&self) -> bool {
        self.running.read().by_id.is_empty()
    }

    /// Returns all running groups, sorted by id.
    pub fn all(&self) -> Vec<Arc<Group>> {
        let mut groups: Vec<_> = self.running.read().by_id.values().cloned().collect();
        groups.sort_unstable_by_key(|group| group.id());
        groups
    }

    /// Returns the groups that serve clients on this node, sorted by id.
    pub fn served(&self) -> Vec<Arc<Group>> {
        let running = self.running.read();
        let served = running.by_name.values().filter(|it| running.may_serve(it));
        let mut groups: Vec<_> = served.cloned().collect();
        groups.sort_unstable_by_key(|group| group.id());
        groups
    }

    /// Removes and returns all groups, for shutdown.
    pub fn take_all(&self) -> Vec<Arc<Group>> {
        let running = std::mem::take(&mut *self.running.write());
        running.by_id.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_that_is_dropped_while_starting_is_no_longer_awaited() {
        let keyspaces = Keyspaces::default();
        keyspaces.expect(["orders", "stock"]);
        keyspaces.forget("orders");
        assert!(!keyspaces.is_awaited("orders") && keyspaces.is_awaited("stock"));
    }
}
