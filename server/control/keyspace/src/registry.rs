//! The registry: all keyspaces of the cluster and their settings.
//!
//! It lives in the system keyspace, so it is replicated, versioned and read like any data. A node that can read
//! nothing else can still read it locally. A change is one transaction that compares the records it was based on. The
//! loser of a race reads again and retries.
//!
//! ```text
//!   operator ─ keyspace API ─▶ Registry::create ─▶ transaction in the system group
//!                                                      │ applied on every node
//!                             reconciler.rs ◀──────────┘ starts and drops groups of this node
//! ```
//!
//! - A group id is never reused. The transaction that takes an id also writes the next one.
//! - Dropping a keyspace leaves a record that its group must go. No node drops a group without that record, because a
//!   registry that lags, or was lost and not restored, also seems to have fewer keyspaces.
//! - The name of a keyspace is reused only when no quorum can serve the old keyspace (`deletion.rs`).

mod backup;
mod cluster;
mod error;
mod policy;
mod records;

use std::{sync::Arc, time::Instant};

use holdfast_proto::{
    command::{Command, answer::Result as Outcome, command::Op},
    etcdserverpb::TxnRequest,
    v1::{Keyspace, PlacementRecord},
};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::{
    error::{ChangeError, ReadError},
    records::Contents,
};
use holdfast_consensus::{group::Group, raft::NodeId};
use holdfast_planted::planted;
use holdfast_wal::DroppedGroups;

use super::{Deletion, Keyspaces, SYSTEM, SYSTEM_GROUP, events::Events, placement_spec};
use crate::{placement_history, roster::Members};

/// The registry as this node reaches it.
pub struct Registry {
    keyspaces: Arc<Keyspaces>,
    /// The members of the cluster.
    pub members: Arc<Members>,
    /// Where this node records what happened.
    pub events: Events,
    /// What was read last, for as long as its revision is the present one.
    last: Mutex<Option<Arc<Contents>>>,
}

impl Registry {
    /// The registry that `node` reaches through the system group among `keyspaces`.
    pub fn new(node: NodeId, keyspaces: Arc<Keyspaces>, members: Arc<Members>) -> Self {
        Self {
            keyspaces,
            members,
            events: Events::new(node),
            last: Mutex::default(),
        }
    }

    /// The group that holds it, once this node runs it.
    pub fn system(&self) -> Option<Arc<Group>> {
        self.keyspaces.by_id(SYSTEM_GROUP)
    }

    /// Told whenever a group of this node was added or taken away.
    pub(super) fn running(&self) -> watch::Receiver<u64> {
        self.keyspaces.changes()
    }

    /// What a node knows of it; it may be behind.
    pub fn local(&self, system: &Group) -> Result<Arc<Contents>, ReadError> {
        let (published, view, _pin) = system.read_pinned();
        let last = self.last.lock().clone();
        if let Some(last) = last.filter(|last| last.revision == published.revisions.current) {
            return Ok(last);
        }
        let contents = Contents::read(&view, published.revisions, &self.members.now().founders)?;
        if let Some((roster, _)) = &contents.roster {
            self.members.adopt(roster);
        }
        let contents = Arc::new(contents);
        *self.last.lock() = Some(contents.clone());
        Ok(contents)
    }

    /// Forgets what was read last, because the replica of the system keyspace may have been rebuilt.
    pub fn forget_cached(&self) {
        *self.last.lock() = None;
    }

    /// The registry as far as this node knows it, without a question to anybody; `None` if it cannot tell.
    pub fn known(&self) -> Option<Arc<Contents>> {
        let system = self.system()?;
        self.local(&system).ok()
    }

    /// Whether there is such a keyspace, as far as this node knows; `None` if it cannot tell.
    pub fn knows(&self, name: &str) -> Option<bool> {
        let contents = self.known()?;
        Some(contents.keyspaces.contains_key(name) || name == SYSTEM)
    }

    /// What it is now.
    pub async fn read(&self, deadline: Instant) -> Result<Arc<Contents>, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        system.linearizable(deadline).await?;
        Ok(self.local(&system)?)
    }

    /// One keyspace as it is now.
    pub async fn describe(&self, name: &str, deadline: Instant) -> Result<Keyspace, ChangeError> {
        let contents = self.read(deadline).await?;
        let found = contents.keyspaces.get(name).cloned();
        found.ok_or_else(|| ChangeError::Unknown(name.to_owned()))
    }

    /// Tells the group of a keyspace, if it runs here, in which order its voters should lead, and what it may use.
    pub(super) fn brief(&self, keyspace: &Keyspace) {
        if let Some(group) = self.keyspaces.by_id(keyspace.group_id) {
            self.tell(&group, keyspace);
        }
    }

    /// The same for a group that is about to run, as far as this node knows: its first leader is to be at home.
    pub fn brief_new(&self, group: &Group) {
        if group.id() == SYSTEM_GROUP {
            let system = Keyspace {
                voters: self.members.now().nodes().map(|member| member.id).collect(),
                ..self.system_keyspace()
            };
            group.set_election_order(&placement_spec::election_order(
                &system,
                &self.members.zones(),
            ));
            return;
        }
        let contents = self.known();
        let keyspace = contents
            .as_ref()
            .and_then(|c| c.keyspaces.get(group.keyspace()));
        if let Some(keyspace) = keyspace.filter(|keyspace| keyspace.group_id == group.id()) {
            self.tell(group, keyspace);
        }
    }

    fn tell(&self, group: &Group, keyspace: &Keyspace) {
        group.set_election_order(&placement_spec::election_order(
            keyspace,
            &self.members.zones(),
        ));
        group.set_limits(placement_spec::limits(keyspace));
    }

    /// Has clients reach the group of a keyspace on this node, `me`, if it is a full replica.
    pub(super) fn tell_whether_served(&self, keyspace: &Keyspace, me: NodeId) {
        planted!(OldVotersGoOn => return);
        let serves = keyspace.voters.contains(&me);
        self.keyspaces.serve(keyspace.group_id, serves);
    }

    /// What was decided about the placement of a keyspace, or of all, oldest first.
    pub async fn history(
        &self,
        keyspace: Option<&str>,
        deadline: Instant,
    ) -> Result<Vec<PlacementRecord>, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        system.linearizable(deadline).await?;
        Ok(placement_history::list(&system, keyspace)?)
    }

    /// Writes a new keyspace down. `found` says what it is like, given all others; it is asked again when
    /// somebody else was faster.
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
                ..found(&contents)?
            };
            let change = records::create(&contents, &keyspace);
            if self.changed(change, deadline).await? {
                return self.describe(name, deadline).await;
            }
        }
    }

    /// Writes a keyspace down as `alter` makes it.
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
            alter(&contents, &mut keyspace)?;
            let change = records::alter(&keyspace, contents.revision);
            if self.changed(change, deadline).await? {
                return self.describe(name, deadline).await;
            }
        }
    }

    /// Writes a keyspace down as it is given, if it was not changed since it was read; whether it was.
    pub async fn replace(
        &self,
        keyspace: &Keyspace,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        // It has a record, and that is compared.
        let change = records::alter(keyspace, keyspace.mod_revision);
        self.changed(change, deadline).await
    }

    /// Writes down the home that was found for a keyspace, if nobody has altered it since it was read; whether it did.
    pub async fn write_home(
        &self,
        keyspace: &Keyspace,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        let now = self.local(&system)?;
        let on_record = now.keyspaces.get(&keyspace.name);
        if on_record.is_none_or(|now| now.found_home == keyspace.found_home) {
            return Ok(false);
        }
        self.changed(records::found_home(keyspace), deadline).await
    }

    /// Strikes a keyspace. From then on every node drops its group.
    pub async fn drop_keyspace(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Keyspace, ChangeError> {
        loop {
            let contents = self.read(deadline).await?;
            let keyspace = contents.keyspaces.get(name);
            let keyspace = keyspace.ok_or_else(|| ChangeError::Unknown(name.to_owned()))?;
            let change = records::drop(&contents, keyspace);
            if self.changed(change, deadline).await? {
                return Ok(keyspace.clone());
            }
        }
    }

    /// Has the name of a keyspace free again, which is over.
    pub async fn free(
        &self,
        name: &str,
        over: &Deletion,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        // Somebody else was faster if it changes nothing.
        let change = records::free(name, over);
        self.changed(change, deadline).await.map(drop)
    }

    /// Says which groups were dropped, and are not on this node any more.
    pub(super) fn are_dropped_here(&self, groups: &DroppedGroups) {
        self.keyspaces.are_dropped(groups);
    }

    /// Whether a change took effect; if not, what it was made from has changed.
    async fn changed(&self, change: TxnRequest, deadline: Instant) -> Result<bool, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        let command = Command {
            op: Some(Op::Txn(change)),
            ..Default::default()
        };
        match system.propose(command, deadline).await?.answer.result {
            Some(Outcome::Txn(answer)) => Ok(answer.succeeded),
            other => Err(ChangeError::Answer(format!("{other:?}"))),
        }
    }
}
