//! Starts and drops this node's groups to match the registry. It runs after each change, and retries until it
//! succeeds.
//!
//! ```text
//!   system group applies ─▶ compare(registry, groups of this node) ─▶ drop, then create ─▶ wait for a change
//!                                        ▲                                  │ failed
//!                                        └──────── a moment later ◀─────────┘
//! ```
//!
//! The reconciler reads this node's replica of the registry, which may lag. A group then starts late, or starts and
//! is dropped again. Nothing is dropped unless the registry says so.
//!
//! After a pass that left nothing to do, a new or altered keyspace is handled alone (`shortcut`).
//!
//! A node leaves a group that continues without it. A lagging registry can wrongly suggest this, and entries that a
//! voter has acknowledged must not be lost. So leaving has three steps:
//!
//! - The node reads the current registry.
//! - It stops the group. From then on it acknowledges nothing, so it cannot become a voter.
//! - It asks the group's leader, which a quorum has just confirmed, whether it is still a member.
//!
//! After a drop, a restore or a change of members, the reconciler looks at all keyspaces.

mod shortcut;
mod starts;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::{BoxFuture, join_all};
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::{GroupId, NodeId},
};
use holdfast_planted::planted;
use holdfast_proto::v1::Keyspace;

use self::{shortcut::Settled, starts::Starts};
use super::{Assignment, Lifecycle, LifecycleError, peers::PlacementPeers, registry::Registry};
use crate::{
    error::{ChangeError, ReadError},
    limits,
    records::Contents,
    replacement,
};

/// Pause before a failed reconciliation is repeated.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Interval between two warnings about the same error.
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// Why the groups of a node do not match the registry.
#[derive(Debug, thiserror::Error)]
enum ReconcileError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Lifecycle(#[from] LifecycleError),
    #[error(transparent)]
    Registry(#[from] ChangeError),
    #[error(
        "the registry has removed this node from keyspace {0:?}, but no leader has confirmed that yet"
    )]
    Unconfirmed(String),
    #[error("a restored keyspace cannot begin to serve: {0}")]
    Restore(#[from] GroupError),
}

/// The changes that make a node's groups match the registry.
#[derive(Debug, Default, PartialEq, Eq)]
struct Work {
    drop: Vec<GroupId>,
    create: Vec<Assignment>,
    /// Keyspaces that run here, although the registry no longer lists this node for them.
    leave: Vec<Keyspace>,
}

/// Compares the groups `assigned` to node `me` with the registry, and returns the needed changes.
fn compare(contents: &Contents, me: NodeId, assigned: &[Assignment]) -> Work {
    let here: BTreeSet<GroupId> = assigned.iter().map(|group| group.id).collect();
    let drop = here.iter().copied();
    let drop = drop.filter(|id| contents.dropped.contains(*id)).collect();
    let wanted = contents.keyspaces.values();
    let wanted =
        wanted.filter(|keyspace| keyspace.has_replica_on(me) && !here.contains(&keyspace.group_id));
    let create = wanted.map(replacement::assignment);
    let left = contents.keyspaces.values();
    let left =
        left.filter(|keyspace| !keyspace.has_replica_on(me) && here.contains(&keyspace.group_id));
    Work {
        drop,
        create: create.collect(),
        leave: left.cloned().collect(),
    }
}

/// Limits the rate of warnings: the last error, when it first occurred and when it was last logged.
struct ErrorLog {
    error: String,
    since: Instant,
    logged_at: Option<Instant>,
}

impl ErrorLog {
    fn new(error: String) -> Self {
        Self {
            error,
            since: Instant::now(),
            logged_at: None,
        }
    }

    fn warn(&mut self, error: &ReconcileError) {
        let text = error.to_string();
        if self.error != text {
            *self = Self::new(text);
        }
        // A leaving node stays a member at first: the controller removes it only after it has stopped the group.
        let is_new = self.since.elapsed() < limits::MEMBERS_CHANGE_MAX;
        let is_expected = matches!(error, ReconcileError::Unconfirmed(_)) && is_new;
        if is_expected
            || self
                .logged_at
                .is_some_and(|at| at.elapsed() < WARN_AGAIN_AFTER)
        {
            return;
        }
        let error = &self.error;
        tracing::warn!(error, "the groups on this node do not match the registry");
        self.logged_at = Some(Instant::now());
    }
}

/// Starts and drops the groups of a node so that they match the registry.
pub struct Reconciler {
    node: NodeId,
    registry: Arc<Registry>,
    lifecycle: Arc<dyn Lifecycle>,
    peers: Arc<dyn PlacementPeers>,
    starts: Starts,
    /// The state after the last pass that left nothing to do. `None` if the next pass must look at all keyspaces.
    settled: Option<Settled>,
}

impl Reconciler {
    /// Creates the reconciler of `node`. It changes groups through `lifecycle`, and asks `peers` for a group's members.
    pub fn new(
        node: NodeId,
        registry: Arc<Registry>,
        lifecycle: Arc<dyn Lifecycle>,
        peers: Arc<dyn PlacementPeers>,
    ) -> Self {
        Self {
            node,
            registry,
            starts: Starts::new(lifecycle.clone()),
            settled: None,
            lifecycle,
            peers,
        }
    }

    /// Runs until the future is dropped. A change that has started still runs to its end.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut errors = ErrorLog::new(String::new());
            let mut running = self.registry.keyspaces.changes();
            loop {
                let Some(system) = self.registry.system() else {
                    // This cannot fail, because the registry keeps the sender alive.
                    let _ = running.changed().await;
                    continue;
                };
                let mut published = system.raft().shared().watch();
                let mut leadership = system.leadership();
                loop {
                    running.borrow_and_update();
                    let revision = published.now().revisions.current;
                    let done = self.pass(&system).await;
                    let changed = published.until(|now| now.revisions.current != revision);
                    let stopped = async {
                        let _ = leadership.wait_for(|now| now.stopped.is_some()).await;
                    };
                    let again = async {
                        match done {
                            Ok(()) => std::future::pending().await,
                            Err(e) => {
                                errors.warn(&e);
                                tokio::time::sleep(AGAIN_AFTER).await;
                            }
                        }
                    };
                    tokio::select! {
                        changed = changed => if changed.is_err() { break },
                        () = stopped => break,
                        // A group that has just started needs its election order.
                        _ = running.changed() => {}
                        () = again => {}
                        started = self.starts.next() => if let Err(e) = started {
                            errors.warn(&e.into());
                            tokio::time::sleep(AGAIN_AFTER).await;
                        }
                    }
                }
                drop(system);
                tokio::time::sleep(AGAIN_AFTER).await;
            }
        })
    }

    async fn pass(&mut self, system: &Group) -> Result<(), ReconcileError> {
        let settled = self.settled.take();
        let (changed, contents) = self.registry.take_changes(system)?;
        let roster = self.registry.members.now();
        self.registry.configure_new(system);
        let groups = if let Some(settled) = settled
            && let Some(keyspaces) = settled.shortcut(&changed, &contents, &roster, self.node)
        {
            // Release the reference to the shared registry before groups start. Otherwise the next change would have to
            // copy it.
            drop(contents);
            self.reconcile_only(&keyspaces, settled.groups).await?
        } else {
            self.reconcile_all(&contents).await?;
            if self.registry.awaits_restore() {
                return Ok(());
            }
            let assigned = self.lifecycle.assigned().await?;
            let groups: BTreeSet<GroupId> = assigned.iter().map(|group| group.id).collect();
            // A group creation that began before the keyspace was dropped may have ended during this pass.
            if groups.iter().any(|id| contents.dropped.contains(*id)) {
                return Ok(());
            }
            groups
        };
        self.settled = self.starts.are_over().then_some(Settled { groups, roster });
        Ok(())
    }

    /// Configures these keyspaces, and creates their groups unless they are in `here`. Returns `here` plus the new
    /// groups.
    async fn reconcile_only(
        &mut self,
        keyspaces: &[Keyspace],
        mut here: BTreeSet<GroupId>,
    ) -> Result<BTreeSet<GroupId>, LifecycleError> {
        let mut new = Vec::new();
        for keyspace in keyspaces {
            self.registry.configure_group(keyspace);
            self.registry.update_serving(keyspace, self.node);
            if keyspace.has_replica_on(self.node) && here.insert(keyspace.group_id) {
                new.push(replacement::assignment(keyspace));
            }
        }
        self.starts.create(new);
        self.starts.awaited().await?;
        Ok(here)
    }

    async fn reconcile_all(&mut self, contents: &Contents) -> Result<(), ReconcileError> {
        for keyspace in contents.keyspaces.values() {
            self.registry.configure_group(keyspace);
            self.registry.update_serving(keyspace, self.node);
        }
        let assigned = self.lifecycle.assigned().await?;
        let left = self.lifecycle.left().await?;
        let mut work = compare(contents, self.node, &assigned);
        let dropped = |id: &GroupId| contents.dropped.contains(*id);
        work.drop.extend(left.into_iter().filter(dropped));
        let dropped = if work.drop.is_empty() {
            Ok(())
        } else {
            self.lifecycle.drop_groups(work.drop).await
        };
        if dropped.is_ok() {
            self.record_drops(contents);
        }
        // Seal (end all writes of) a replaced group first. A rename restarts the group, so a later seal would wait for
        // an election.
        let sealed = replacement::seal(contents, &self.registry.keyspaces).await;
        // The locks are read before that restart too.
        let running = &self.registry.keyspaces;
        let loaded =
            replacement::locks::take_over(contents, self.node, running, &*self.peers).await;
        let mut renamed = Ok(());
        for group in replacement::renamed(contents, self.node, &assigned) {
            renamed = renamed.and(self.lifecycle.rename(group).await);
        }
        let here: BTreeSet<GroupId> = assigned.iter().map(|group| group.id).collect();
        let leaves = work.leave.iter().map(|keyspace| keyspace.group_id);
        let stays = &here - &leaves.collect();
        self.starts.start_idle(&stays, &here);
        self.starts.create(work.create);
        let started = self.starts.awaited().await;
        if dropped.is_ok() {
            // Record the dropped groups again: a group start that a drop has aborted may have ended only now.
            self.record_drops(contents);
        }
        let mut left = Ok(());
        for keyspace in work.leave {
            left = left.and(self.leave(&keyspace).await);
        }
        let completed = replacement::complete(contents, &self.registry.keyspaces).await;
        // Errors are returned last, so that one failed step does not block the others.
        dropped.and(renamed).and(started)?;
        left?;
        sealed.and(loaded).and(completed)?;
        let deadline = Instant::now() + limits::RESTORE_START_WAIT_MAX;
        Ok(replacement::drop_replaced(&self.registry, deadline).await?)
    }

    /// Records that the dropped groups no longer run here, unless one of them is still being created.
    fn record_drops(&self, contents: &Contents) {
        if !self.starts.creates_any_of(&contents.dropped) {
            self.registry.keyspaces.are_dropped(&contents.dropped);
        }
    }

    /// Stops a group that no longer includes this node, and deletes its data once its leader confirms the removal.
    async fn leave(&mut self, keyspace: &Keyspace) -> Result<(), ReconcileError> {
        planted!(OldVotersGoOn => return Ok(()));
        let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
        let (name, group) = (&keyspace.name, keyspace.group_id);
        let now = self.registry.read(deadline).await?;
        let now = now.keyspaces.get(name).filter(|now| now.group_id == group);
        let Some(now) = now.filter(|now| !now.has_replica_on(self.node)) else {
            return Ok(());
        };
        self.starts.mark_idle(group);
        self.lifecycle.stop(vec![group]).await?;
        let voters = now.voters.iter().filter(|voter| **voter != self.node);
        let answers = join_all(voters.map(|voter| self.peers.members(*voter, group))).await;
        let mut answers = answers.into_iter().filter_map(Result::ok);
        match answers.find(|answer| answer.is_known) {
            Some(answer) if !answer.node_ids.contains(&self.node) => {
                Ok(self.lifecycle.leave(vec![group]).await?)
            }
            _ => Err(ReconcileError::Unconfirmed(name.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents(keyspaces: &[(&str, GroupId, &[NodeId])], dropped: &[GroupId]) -> Contents {
        let keyspaces = keyspaces.iter().map(|(name, id, voters)| {
            let keyspace = Keyspace {
                name: (*name).to_owned(),
                group_id: *id,
                voters: voters.to_vec(),
                founders: voters.to_vec(),
                ..Default::default()
            };
            ((*name).to_owned(), keyspace)
        });
        Contents {
            keyspaces: keyspaces.collect(),
            dropped: dropped.iter().map(|id| (*id, *id)).collect(),
            ..Default::default()
        }
    }

    fn assigned(id: GroupId) -> Assignment {
        Assignment {
            id,
            keyspace: format!("k{id}"),
            voters: vec![1, 2, 3],
            restored_revision: 0,
            is_kept: false,
        }
    }

    #[test]
    fn missing_groups_are_created_and_dropped_groups_are_removed() {
        let registry = contents(
            &[
                ("k3", 3, &[1, 2, 3]),
                ("k4", 4, &[1, 2, 3]),
                ("elsewhere", 5, &[2, 3, 4]),
            ],
            &[6, 7],
        );
        let work = compare(&registry, 1, &[assigned(3), assigned(6)]);
        assert_eq!(work.drop, [6]);
        assert_eq!(work.create, [assigned(4)]);
    }

    #[test]
    fn a_learner_starts_with_the_initial_voters_and_a_removed_node_leaves() {
        let mut registry = contents(&[("k3", 3, &[1, 2, 3])], &[]);
        let k3 = registry.keyspaces.get_mut("k3").expect("it is there");
        k3.learners = vec![4];
        let joins = compare(&registry, 4, &[]);
        assert_eq!(
            joins.create,
            [assigned(3)],
            "with the first voters, 4 not among them"
        );
        let k3 = registry.keyspaces.get_mut("k3").expect("it is there");
        (k3.voters, k3.learners) = (vec![1, 2, 4], vec![]);
        assert_eq!(compare(&registry, 4, &[assigned(3)]), Work::default());
        let leaves = compare(&registry, 3, &[assigned(3)]).leave;
        assert_eq!(leaves[0].name, "k3");
        assert_eq!(compare(&registry, 3, &[]), Work::default());
    }

    #[test]
    fn a_registry_that_lacks_a_group_drops_nothing() {
        let here = [assigned(3), assigned(4)];
        assert_eq!(compare(&Contents::default(), 1, &here), Work::default());
        let behind = contents(&[("k3", 3, &[1, 2, 3])], &[]);
        assert_eq!(compare(&behind, 1, &here), Work::default());
    }

    #[test]
    fn a_reused_name_is_another_group() {
        let registry = contents(&[("k3", 9, &[1, 2, 3])], &[3]);
        let work = compare(&registry, 1, &[assigned(3)]);
        assert_eq!(work.drop, [3]);
        assert_eq!(work.create[0].id, 9);
        assert_eq!(work.create[0].keyspace, "k3");
    }
}
