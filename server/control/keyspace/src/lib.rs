//! Maps the name of a keyspace to the Raft group that replicates it, and decides where the groups run.
//!
//! - [`Keyspaces`] holds the groups that run on this node.
//! - [`Registry`] records all keyspaces of the cluster in the system keyspace.
//! - [`Reconciler`] starts and drops this node's groups to match the registry.
//! - [`placement`] moves leaders and voters to where they should be.
//! - [`members`] knows the nodes of the cluster, and [`membership`] changes them.
//! - [`events`] is the history of what happened.
//! - [`AutoCompactor`] removes old history.
//! - [`backup`] makes snapshots and continuous backups, and restores them.
//!
//! The network is behind [`placement::PlacementPeers`]. The owner of the groups is behind [`Lifecycle`].

mod auto_compaction;
mod deletion;
mod event_recorder;
pub mod events;
mod forwarded_writes;
mod leader_cache;
mod lifecycle;
pub mod limits;
pub mod name;
pub mod peers;
pub mod placement_history;
pub mod placement_spec;
mod reconciler;
mod registry;
pub mod replacement;
pub mod revisions;
pub mod roster;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use parking_lot::RwLock;
use tokio::sync::watch;

pub use self::{
    auto_compaction::AutoCompactor,
    deletion::drop_query,
    event_recorder::EventRecorder,
    lifecycle::{Assignment, Lifecycle, LifecycleError},
    reconciler::Reconciler,
    registry::{ChangeError, Contents, Registry},
};
use self::{deletion::Deletion, forwarded_writes::ForwardedWrites, leader_cache::LeaderCache};
use holdfast_consensus::{group::Group, raft::GroupId};
use holdfast_wal::DroppedGroups;

/// Group that replicates what the cluster knows of itself.
pub const SYSTEM_GROUP: GroupId = 1;
/// Keyspace of that group.
pub const SYSTEM: &str = "system";
/// Group behind the keyspace that a stock etcd client reaches.
pub const DEFAULT_GROUP: GroupId = 2;
/// That keyspace.
pub const DEFAULT: &str = "default";

/// The keyspaces that run on this node.
///
/// Empty until the node takes part in its cluster. The locks are held for a look-up only, which takes
/// the same time however many there are.
#[derive(Default)]
pub struct Keyspaces {
    running: RwLock<Running>,
    /// Names of keyspaces whose groups are on their way. Never locked together with `running`.
    awaited: RwLock<HashSet<String>>,
    /// Names of keyspaces whose groups were stopped. Never locked together with the others.
    stopped: RwLock<HashSet<String>>,
    /// Groups that were dropped in the cluster, and do not run here any more.
    dropped: RwLock<DroppedGroups>,
    /// Counts what was added and taken away.
    changes: watch::Sender<u64>,
    /// Who leads which group, whether it runs here or not.
    pub led: LeaderCache,
    /// Writes that clients sent to this node for groups that run elsewhere.
    pub forwarded_writes: ForwardedWrites,
}

/// - Clients reach groups by name: those of which this node is a full replica. One that catches up is there by its
///   id, for its peers.
#[derive(Default)]
struct Running {
    by_id: HashMap<GroupId, Arc<Group>>,
    by_name: HashMap<String, Arc<Group>>,
    /// Groups that must not serve clients until they have started again.
    withdrawn: HashSet<GroupId>,
}

impl Keyspaces {
    /// Announces keyspaces whose groups come one by one, each as soon as it can run.
    pub fn expect<'a>(&self, names: impl IntoIterator<Item = &'a str>) {
        let names = names.into_iter().map(str::to_owned);
        self.awaited.write().extend(names);
    }

    /// Adds a group that runs on this node, and whether clients reach it here.
    pub fn add(&self, group: Arc<Group>, serves: bool) {
        let name = group.keyspace().to_owned();
        self.announce_end_of_restore(&group);
        let mut running = self.running.write();
        running.by_id.insert(group.id(), group.clone());
        running.withdrawn.remove(&group.id());
        if serves {
            running.by_name.insert(name.clone(), group);
        }
        drop(running);
        // Last, so that the keyspace is known all the time.
        self.awaited.write().remove(&name);
        self.stopped.write().remove(&name);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Wakes the requests that wait for a group when its restore ends.
    fn announce_end_of_restore(&self, group: &Group) {
        if group.raft().shared().awaits_restore() {
            let (mut published, changes) = (group.raft().shared().watch(), self.changes.clone());
            let end = group.raft().shared().expected_restore();
            tokio::spawn(async move {
                let _ = published.until(|now| now.revisions.current >= end).await;
                changes.send_modify(|changes| *changes += 1);
            });
        }
    }

    /// Gives a staged group its final name, if it runs. No other group on this node may have that name.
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
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Says whether clients reach a group here, if it runs.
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
        match serves {
            true => running.by_name.insert(group.keyspace().to_owned(), group),
            false => running.by_name.remove(group.keyspace()),
        };
        drop(running);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Hides a group from clients until it has started again. Their requests go to other nodes meanwhile.
    pub fn withdraw(&self, id: GroupId) {
        let Some(group) = self.by_id(id) else {
            return;
        };
        // First, so that the keyspace is known all the time.
        self.stopped.write().insert(group.keyspace().to_owned());
        self.running.write().withdrawn.insert(id);
        self.serve(id, false);
    }

    /// Takes a group away that is about to stop and is to start again.
    pub fn stop(&self, id: GroupId) -> Option<Arc<Group>> {
        let name = self.by_id(id)?.keyspace().to_owned();
        if self.by_name(&name).is_some() {
            // First, so that the keyspace is known all the time.
            self.stopped.write().insert(name);
        }
        self.remove(id)
    }

    /// Forgets a keyspace whose group was stopped, or still waited for its state, and will not start again.
    pub fn forget(&self, name: &str) {
        self.awaited.write().remove(name);
        self.stopped.write().remove(name);
    }

    /// Says which groups were dropped in the cluster. None of them runs here, or will.
    pub fn are_dropped(&self, groups: &DroppedGroups) {
        if *self.dropped.read() != *groups {
            self.dropped.write().clone_from(groups);
            self.forwarded_writes.forget(groups);
        }
    }

    /// Whether a group was dropped and does not run here any more, as far as this node has heard.
    pub fn has_dropped(&self, id: GroupId) -> bool {
        self.dropped.read().contains(id)
    }

    /// Takes a group away that is about to stop for good.
    pub fn remove(&self, id: GroupId) -> Option<Arc<Group>> {
        let mut running = self.running.write();
        let group = running.by_id.remove(&id)?;
        running.by_name.remove(group.keyspace());
        drop(running);
        self.changes.send_modify(|changes| *changes += 1);
        Some(group)
    }

    /// Told whenever a group was added or taken away.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether the group of a keyspace is on its way: it waits for its state.
    pub fn is_awaited(&self, name: &str) -> bool {
        self.awaited.read().contains(name)
    }

    /// Whether the group of a keyspace was stopped.
    pub fn is_stopped(&self, name: &str) -> bool {
        self.stopped.read().contains(name)
    }

    /// The group of a keyspace, if clients reach it here.
    pub fn by_name(&self, name: &str) -> Option<Arc<Group>> {
        let group = self.running.read().by_name.get(name).cloned();
        group.filter(|group| !group.raft().shared().awaits_restore())
    }

    /// A group by its id, as peers name it.
    pub fn by_id(&self, id: GroupId) -> Option<Arc<Group>> {
        self.running.read().by_id.get(&id).cloned()
    }

    /// Whether no group runs.
    pub fn is_empty(&self) -> bool {
        self.running.read().by_id.is_empty()
    }

    /// All groups, by id.
    pub fn all(&self) -> Vec<Arc<Group>> {
        let mut groups: Vec<_> = self.running.read().by_id.values().cloned().collect();
        groups.sort_unstable_by_key(|group| group.id());
        groups
    }

    /// The groups that clients reach here, by id.
    pub fn served(&self) -> Vec<Arc<Group>> {
        let mut groups: Vec<_> = self.running.read().by_name.values().cloned().collect();
        groups.retain(|group| !group.raft().shared().awaits_restore());
        groups.sort_unstable_by_key(|group| group.id());
        groups
    }

    /// Takes all groups away, for shutdown.
    pub fn take_all(&self) -> Vec<Arc<Group>> {
        let running = std::mem::take(&mut *self.running.write());
        running.by_id.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_that_goes_while_its_state_is_fetched_is_not_waited_for() {
        let keyspaces = Keyspaces::default();
        keyspaces.expect(["orders", "stock"]);
        keyspaces.forget("orders");
        assert!(!keyspaces.is_awaited("orders") && keyspaces.is_awaited("stock"));
    }
}
