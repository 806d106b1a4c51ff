//! The registry: all keyspaces of the cluster and their settings.
//!
//! It is stored in the system keyspace, so it is replicated and versioned like any data. A node without a quorum can
//! still read its local copy. A change is one transaction that compares the records it was based on. The loser of a
//! race reads again and retries.
//!
//! ```text
//!   operator ─ keyspace API ─▶ Registry::create ─▶ transaction in the system group
//!                                                      │ applied on every node
//!                             reconciler.rs ◀──────────┘ starts and drops groups of this node
//! ```
//!
//! - A group id is never reused. The transaction that takes an id also writes the next one.
//! - Dropping a keyspace leaves a record that its group must be deleted. No node drops a group without that record,
//!   because a registry that lags, or was lost and not restored, also seems to have fewer keyspaces.
//! - The name of a keyspace is reused only when no quorum can serve the old keyspace (`deletion.rs`).

mod alarms;
mod backup;
mod cluster;
mod policy;
mod revocations;

use std::{
    sync::{Arc, Weak},
    time::Instant,
};

use holdfast_consensus::{
    group::Group,
    raft::{NodeId, SharedState},
};
use holdfast_planted::planted;
use holdfast_proto::{
    command::{answer::Result as Outcome, command::Op},
    etcdserverpb::{RequestOp, TxnRequest},
    v1::{Keyspace, MemberRole, PlacementRecord},
};
use parking_lot::Mutex;

use super::{Deletion, Keyspaces, SYSTEM, SYSTEM_GROUP, events::Events, placement_spec};
use crate::{
    changed::Changed,
    error::{ChangeError, ReadError},
    placement_decisions, propose,
    records::{self, Contents, backup::confined_copies},
    roster::Members,
    switches::Switches,
};

pub use self::policy::PolicyChanges;

/// Reads and changes the cluster's records through this node's replica of `system`.
pub struct Registry {
    node: NodeId,
    pub(crate) keyspaces: Arc<Keyspaces>,
    /// The members of the cluster.
    pub members: Arc<Members>,
    /// This node's queue of cluster events.
    pub events: Events,
    /// The kill switches that apply to this node.
    pub switches: Switches,
    /// The registry as it was last read. Stays locked during a read, so that each change is read once.
    last: Mutex<Option<LastRead>>,
}

/// The registry as it was last read. The next read adds only the changes.
struct LastRead {
    /// The replica that `contents` was read from. After its restart the registry is read in full, as it may be rebuilt.
    replica: Weak<SharedState>,
    contents: Arc<Contents>,
}

impl Registry {
    /// Creates the registry of `node`. It finds the system group in `keyspaces`.
    pub fn new(node: NodeId, keyspaces: Arc<Keyspaces>, members: Arc<Members>) -> Self {
        Self {
            node,
            keyspaces,
            members,
            events: Events::new(node),
            switches: Switches::default(),
            last: Mutex::default(),
        }
    }

    /// Returns the system group, or `None` if it does not run on this node yet.
    pub fn system(&self) -> Option<Arc<Group>> {
        self.keyspaces.by_id(SYSTEM_GROUP)
    }

    /// Reads the registry from the local replica, which may be stale.
    pub fn local(&self, system: &Group) -> Result<Arc<Contents>, ReadError> {
        let (published, view, _pin) = system.read_pinned();
        let replica = Arc::downgrade(system.raft().shared());
        let mut last = self.last.lock();
        if let Some(known) = last.as_mut().filter(|it| it.replica.ptr_eq(&replica)) {
            if known.contents.revision >= published.revisions.current {
                return Ok(known.contents.clone());
            }
            // `make_mut` copies the registry only if a caller still holds a reference to it.
            let contents = Arc::make_mut(&mut known.contents);
            if let Some(changed) = contents.update(&view, published.revisions) {
                self.keyspaces.unreconciled.lock().add(changed);
                return Ok(known.contents.clone());
            }
        }
        *last = None;
        let contents = Contents::read(&view, published.revisions, &self.members.now().founders)?;
        if let Some((roster, _)) = &contents.roster {
            self.members.adopt(roster);
        }
        // Not left to the reconciler: a client that has waited for this read must already find them closed.
        self.keyspaces.protect(&contents.protected);
        self.keyspaces.unreconciled.lock().add(Changed::All);
        let contents = Arc::new(contents);
        Ok(last.insert(LastRead { replica, contents }).contents.clone())
    }

    /// Returns what has changed since the last call, and a local registry that has all of these changes.
    pub(super) fn take_changes(
        &self,
        system: &Group,
    ) -> Result<(Changed, Arc<Contents>), ReadError> {
        // The first read records the registry changes that it finds. Another task may record later ones, so read again.
        self.local(system)?;
        let changed = self.keyspaces.unreconciled.lock().take();
        Ok((changed, self.local(system)?))
    }

    /// Returns whether a group on this node waits for the end of its restore.
    pub(super) fn awaits_restore(&self) -> bool {
        let groups = self.keyspaces.all();
        groups
            .iter()
            .any(|group| group.raft().shared().awaits_restore())
    }

    /// Returns the local, possibly stale registry, or `None` if it cannot be read.
    pub fn known(&self) -> Option<Arc<Contents>> {
        let system = self.system()?;
        self.local(&system).ok()
    }

    /// Returns whether the local registry has this keyspace, or `None` if it cannot be read.
    pub fn knows(&self, name: &str) -> Option<bool> {
        let contents = self.known()?;
        Some(contents.keyspaces.contains_key(name) || name == SYSTEM)
    }

    /// Returns whether the local registry says that a keyspace was created under the name of a dropped one.
    pub fn reuses_name(&self, name: &str) -> bool {
        let contents = self.known().unwrap_or_default();
        let keyspace = contents.keyspaces.get(name);
        keyspace.is_some_and(|it| it.first_revision > 0)
    }

    /// Reads the registry linearizably.
    pub async fn read(&self, deadline: Instant) -> Result<Arc<Contents>, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        system.linearizable(deadline).await?;
        Ok(self.local(&system)?)
    }

    /// Like [`Self::read`], for a caller that can fall back to the local registry. Returns `None` at once if this node
    /// is cut off from `system`, so that such callers do not each wait until their deadline.
    pub async fn read_if_connected(&self, deadline: Instant) -> Option<Arc<Contents>> {
        if self.system()?.reads().leader_stays_lost() {
            return None;
        }
        self.read(deadline).await.ok()
    }

    /// Reads the record of one keyspace linearizably.
    pub async fn describe(&self, name: &str, deadline: Instant) -> Result<Keyspace, ChangeError> {
        let contents = self.read(deadline).await?;
        let found = contents.keyspaces.get(name).cloned();
        found.ok_or_else(|| ChangeError::Unknown(name.to_owned()))
    }

    /// Passes a keyspace's election order and limits to its group, if that runs on this node.
    pub(super) fn configure_group(&self, keyspace: &Keyspace) {
        if let Some(group) = self.keyspaces.by_id(keyspace.group_id) {
            self.configure(&group, keyspace);
        }
    }

    /// Sets the election order and limits of a starting group from the local registry, so that its first leader is in
    /// the home zone.
    pub fn configure_new(&self, group: &Group) {
        if group.id() == SYSTEM_GROUP {
            let system = Keyspace {
                voters: self.members.now().nodes().map(|member| member.id).collect(),
                ..self.system_keyspace()
            };
            self.rank_leaders(group, &system);
            self.follow_switches(group);
            return;
        }
        let contents = self.known();
        let keyspace = contents
            .as_ref()
            .and_then(|c| c.keyspaces.get(group.keyspace()));
        if let Some(keyspace) = keyspace.filter(|keyspace| keyspace.group_id == group.id()) {
            self.configure(group, keyspace);
        }
    }

    fn rank_leaders(&self, group: &Group, keyspace: &Keyspace) {
        let arbiters = Vec::from_iter(self.members.now().with_role(MemberRole::Arbiter));
        let order = placement_spec::election_order(keyspace, &self.members.zones());
        group.elector().set_preferences(order, arbiters);
    }

    fn configure(&self, group: &Group, keyspace: &Keyspace) {
        self.rank_leaders(group, keyspace);
        self.follow_switches(group);
        group.quota().set_limits(placement_spec::limits(keyspace));
        group
            .quota()
            .set_alarms(self.raised_alarms(keyspace.group_id));
    }

    /// Lets the local group of a keyspace serve clients only while the registry lists node `me` as a voter or a reader.
    pub(super) fn update_serving(&self, keyspace: &Keyspace, me: NodeId) {
        planted!(OldVotersGoOn => return);
        self.keyspaces
            .serve(keyspace.group_id, keyspace.is_served_by(me));
    }

    /// Returns the placement decisions for one keyspace or for all, oldest first. The read is linearizable.
    pub async fn placement_decisions(
        &self,
        keyspace: Option<&str>,
        deadline: Instant,
    ) -> Result<Vec<PlacementRecord>, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        system.linearizable(deadline).await?;
        Ok(placement_decisions::list(&system, keyspace)?)
    }

    /// Creates a keyspace. The function `found` builds the keyspace's record from the current registry, and runs again
    /// after a conflict.
    pub async fn create(
        &self,
        name: &str,
        found: impl Fn(&Contents) -> Result<Keyspace, ChangeError>,
        deadline: Instant,
    ) -> Result<Keyspace, ChangeError> {
        loop {
            let contents = self.read(deadline).await?;
            if contents.keyspaces.contains_key(name) {
                return Err(ChangeError::Exists(name.to_owned()));
            }
            if contents.ending.contains_key(name) {
                return Err(ChangeError::Deletion(name.to_owned()));
            }
            let keyspace = Keyspace {
                name: name.to_owned(),
                group_id: contents.next_group(),
                first_revision: self.first_revision(name)?,
                ..found(&contents)?
            };
            let change = records::create(&contents, &keyspace);
            // Release the reference to the shared registry. Otherwise the next read would have to copy it to apply this
            // change.
            drop(contents);
            if self.changed(change, deadline).await? {
                return self.describe(name, deadline).await;
            }
        }
    }

    /// Returns a revision higher than any that a former keyspace of this name can have reached, or 0 if there was none.
    pub fn first_revision(&self, name: &str) -> Result<i64, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        let Some(used) = records::stored(&system, &records::used_name(name), "", false)?.pop()
        else {
            return Ok(0);
        };
        let began_at = String::from_utf8_lossy(&used.value).parse().unwrap_or(0);
        let clock = crate::revisions::Clock::now();
        Ok(clock.above_lost(began_at, 0, crate::limits::RESTORE_REVISION_MARGIN))
    }

    /// Applies `alter` to the record of a keyspace and writes it. A changed `zones` limit is also applied to its kept
    /// copies, in the same transaction. Retries after a concurrent change.
    pub async fn alter(
        &self,
        name: &str,
        alter: impl Fn(&Contents, &mut Keyspace) -> Result<(), ChangeError>,
        deadline: Instant,
    ) -> Result<Keyspace, ChangeError> {
        loop {
            let contents = self.read(deadline).await?;
            let found = contents.keyspaces.get(name).cloned();
            let mut keyspace = found.ok_or_else(|| ChangeError::Unknown(name.to_owned()))?;
            let serves = |it: &Keyspace| {
                it.settings
                    .as_ref()
                    .is_some_and(|it| it.serves_stale_rights())
            };
            let served = serves(&keyspace);
            alter(&contents, &mut keyspace)?;
            let mut change = records::alter(&keyspace, contents.revision);
            if served && !serves(&keyspace) {
                // Record this change as a revocation of access rights, because a node that has not seen it continues to
                // serve.
                change.success.extend(self.revocation());
            }
            for copy in confined_copies(&contents, &keyspace) {
                let of_copy = records::alter(&copy, contents.revision);
                change.compare.extend(of_copy.compare);
                change.success.extend(of_copy.success);
            }
            if self.changed(change, deadline).await? {
                return self.describe(name, deadline).await;
            }
        }
    }

    /// Writes the record of a keyspace, unless it has changed since it was read. Returns whether it was written.
    pub async fn replace(
        &self,
        keyspace: &Keyspace,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        // The keyspace already has a record, so its `mod_revision` is all that must be compared.
        let change = records::alter(keyspace, keyspace.mod_revision);
        self.changed(change, deadline).await
    }

    /// Writes the automatic home zone of a keyspace, unless the keyspace has changed since it was read. Returns whether
    /// it was written.
    pub async fn write_home(
        &self,
        keyspace: &Keyspace,
        is_settled: bool,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        let now = self.local(&system)?;
        if !now.lacks_home(&keyspace.name, &keyspace.found_home, is_settled) {
            return Ok(false);
        }
        self.changed(records::found_home(keyspace), deadline).await
    }

    /// Removes a keyspace from the registry. Each node drops the group when it applies this change.
    pub async fn drop_keyspace(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Keyspace, ChangeError> {
        loop {
            let contents = self.read(deadline).await?;
            let keyspace = contents.keyspaces.get(name);
            let keyspace = keyspace.ok_or_else(|| ChangeError::Unknown(name.to_owned()))?;
            if self
                .drop_if_unchanged(&contents, keyspace, deadline)
                .await?
            {
                return Ok(keyspace.clone());
            }
        }
    }

    /// Like [`Self::drop_keyspace`], but returns false if the keyspace has changed since `contents` was read.
    pub async fn drop_if_unchanged(
        &self,
        contents: &Contents,
        keyspace: &Keyspace,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        self.changed(records::drop(contents, keyspace), deadline)
            .await
    }

    /// Frees the name of a dropped keyspace. The caller must have checked that its group has no quorum left.
    pub async fn free(
        &self,
        name: &str,
        over: &Deletion,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        // If the comparison fails, another node has already freed the name.
        let change = records::free(name, over);
        self.changed(change, deadline).await.map(drop)
    }

    /// Writes a value unless its key was written after revision `read_at`. Returns whether it did.
    async fn write_record(
        &self,
        key: &str,
        value: Vec<u8>,
        read_at: i64,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let compare = vec![records::unchanged(key.to_owned(), read_at)];
        let success = vec![records::put(key.to_owned(), value)];
        self.changed(records::conditional(compare, success), deadline)
            .await
    }

    /// Runs `operations` in one transaction of `system`, without conditions.
    pub async fn write(
        &self,
        operations: Vec<RequestOp>,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        let change = records::unconditional(operations);
        self.changed(change, deadline).await.map(drop)
    }

    /// Proposes a transaction. Returns false if its comparisons failed because the records have changed.
    async fn changed(&self, change: TxnRequest, deadline: Instant) -> Result<bool, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        match propose(&system, Op::Txn(change), deadline).await? {
            Some(Outcome::Txn(answer)) => Ok(answer.succeeded),
            other => Err(ChangeError::Answer(format!("{other:?}"))),
        }
    }
}
