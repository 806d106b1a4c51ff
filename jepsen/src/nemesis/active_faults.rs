//! What is broken at the moment, and by how many.
//!
//! Several nemeses work on one cluster. Each takes claims here: a node is down, a node is paused, a
//! link is bad. What is claimed twice is whole only when both claims are given back. One lock makes
//! one caller at a time of all of them, which is what a [`Cluster`] asks for. Under the same lock it is
//! decided whether a claim stays within the blast radius; one that does not is skipped.

mod ended;
mod spares;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use rand::{Rng, seq::SliceRandom};
use tokio::{
    sync::Mutex,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    BlastRadius, Fault, Observer,
    claims::{Claims, give_back},
    target::Target,
};
use crate::{
    checker::healing::HealingLog,
    cluster::{Cluster, FaultError, Link, LinkFault},
    history::NodeId,
};

/// Time between two looks at a node that may end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster and the claims on it. Clones share them.
#[derive(Clone)]
pub struct ActiveFaults {
    cluster: Arc<dyn Cluster>,
    observer: Observer,
    claims: Arc<Mutex<Claims>>,
    /// What goes on while a fault lasts, such as connections that are held open. Dropping it ends it.
    tasks: Arc<Mutex<BTreeMap<u64, JoinSet<()>>>>,
    /// Blast radius of the run, or of a fault that states a larger one by its name.
    radius: BlastRadius,
    /// Nodes that are no members at the moment.
    spares: Arc<parking_lot::Mutex<BTreeSet<NodeId>>>,
    healing: Arc<parking_lot::Mutex<HealingLog>>,
}

impl ActiveFaults {
    /// A cluster on which nothing is broken.
    pub fn new(cluster: Arc<dyn Cluster>, observer: Observer) -> Self {
        Self {
            spares: Arc::new(cluster.spares().into_iter().collect::<BTreeSet<_>>().into()),
            cluster,
            observer,
            claims: Arc::default(),
            tasks: Arc::default(),
            radius: BlastRadius::default(),
            healing: Arc::default(),
        }
    }

    /// The same cluster and claims, with another blast radius.
    pub fn within(mut self, radius: BlastRadius) -> Self {
        self.radius = radius;
        self
    }

    /// The cluster as a fault may use it: what the fault takes by its name it may.
    pub(super) fn of(&self, fault: Fault) -> Self {
        let count = self.ids().len();
        let own = fault.own_radius().unwrap_or(self.radius);
        let larger = own.nodes(count) > self.radius.nodes(count);
        self.clone().within(if larger { own } else { self.radius })
    }

    /// Waits until a fault may take a node, at most so long: where nemeses have to share a blast radius,
    /// they take turns. Returns whether it had to wait.
    pub(super) async fn room(&self, patience: Duration) -> bool {
        let mut has_waited = false;
        let all = self.ids();
        let most = self.radius.nodes(all.len());
        let deadline = Instant::now() + patience;
        while most < all.len() && Instant::now() < deadline {
            if self.claims.lock().await.taken(&all).len() < most {
                break;
            }
            has_waited = true;
            sleep(POLL_INTERVAL).await;
        }
        has_waited
    }

    /// Refuses a claim that takes more nodes than the blast radius has.
    fn check(&self, claims: &Claims, claim: impl FnOnce(&mut Claims)) -> Result<(), FaultError> {
        let all = self.ids();
        let mut after = claims.clone();
        claim(&mut after);
        let taken = after.taken(&all);
        let most = self.radius.nodes(all.len());
        if taken.len() <= most || taken.len() <= claims.taken(&all).len() {
            return Ok(());
        }
        let taken: Vec<String> = taken.iter().map(ToString::to_string).collect();
        Err(FaultError::Skipped(format!(
            "it would take nodes {} at the same time, and the blast radius is {most} of {} nodes \
             (--blast-radius)",
            taken.join(", "),
            all.len()
        )))
    }

    /// The cluster.
    pub fn cluster(&self) -> &dyn Cluster {
        &*self.cluster
    }

    /// Asks the cluster about itself.
    pub fn observer(&self) -> &Observer {
        &self.observer
    }

    /// Ids of all nodes but the spares.
    pub fn ids(&self) -> Vec<NodeId> {
        let spares = self.spares.lock();
        let ids = self.cluster.nodes().iter().map(|node| node.id);
        ids.filter(|id| !spares.contains(id)).collect()
    }

    /// The nodes that no fault has taken.
    pub async fn working(&self) -> Vec<NodeId> {
        let mut nodes = self.ids();
        let taken = self.claims.lock().await.taken(&nodes);
        nodes.retain(|node| !taken.contains(node));
        nodes
    }

    /// What was seen of changes of members.
    pub fn healing(&self) -> parking_lot::MutexGuard<'_, HealingLog> {
        self.healing.lock()
    }

    /// Nodes that cannot take part any more, and why.
    pub async fn out(&self) -> BTreeMap<NodeId, String> {
        self.claims.lock().await.out.clone()
    }

    /// Gives a node up for this run.
    pub(super) async fn give_up(&self, node: NodeId, why: &str) {
        self.claims.lock().await.out.insert(node, why.to_owned());
    }

    /// Says that a node may end by itself from now on.
    pub(super) async fn may_end(&self, node: NodeId) {
        self.claims.lock().await.may_end.insert(node);
    }

    /// Says that a node has no reason to end any more.
    pub(super) async fn must_run(&self, node: NodeId) {
        self.claims.lock().await.may_end.remove(&node);
    }

    /// Does something to a node over which it may end, or stop taking part.
    pub(super) async fn risking(
        &self,
        node: NodeId,
        how: impl Future<Output = Result<(), FaultError>>,
    ) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        self.check(&claims, |claims| {
            claims.at_risk.insert(node);
        })?;
        claims.may_end.insert(node);
        let done = how.await;
        if done.is_ok() {
            claims.at_risk.insert(node);
        }
        done
    }

    /// Says that nodes are at no risk any more.
    pub(super) async fn no_risk(&self, nodes: &[NodeId]) {
        let mut claims = self.claims.lock().await;
        claims.at_risk.retain(|node| !nodes.contains(node));
    }

    /// Nodes to hit, drawn from those that nobody holds.
    pub(super) async fn choose(
        &self,
        target: Target,
        rng: &mut impl Rng,
    ) -> Result<Vec<NodeId>, FaultError> {
        let mut leaders = match target {
            Target::Leader => self.observer.leaders().await,
            _ => Vec::new(),
        };
        if leaders.len() > 1 {
            leaders.shuffle(rng);
        }
        let leader = leaders.first().copied();
        let claims = self.claims.lock().await;
        let free = |node: &NodeId| {
            !claims.down.contains_key(node)
                && !claims.paused.contains_key(node)
                && !claims.out.contains_key(node)
        };
        let all = self.ids();
        let mut there: Vec<NodeId> = all.iter().copied().filter(free).collect();
        there.shuffle(rng);
        let majority = all.len() / 2 + 1;
        let skipped = |why: &str| Err(FaultError::Skipped(why.to_owned()));
        match target {
            Target::One => there.truncate(1),
            Target::Minority => there.truncate((all.len() - majority).max(1)),
            Target::Majority => there.truncate(majority),
            Target::All => {}
            Target::Leader => match leader {
                Some(leader) if there.contains(&leader) => there = vec![leader],
                Some(_) => return skipped("the leader is held by another fault"),
                None => return skipped("there is no leader at the moment"),
            },
            Target::Zone => {
                let Some(first) = there.first() else {
                    return skipped("no node is free");
                };
                let zone = self.zone(*first).to_owned();
                there.retain(|node| self.zone(*node) == zone);
            }
        }
        if there.is_empty() {
            return skipped("no node is free");
        }
        there.sort_unstable();
        Ok(there)
    }

    fn zone(&self, id: NodeId) -> &str {
        let node = self.cluster.nodes().iter().find(|node| node.id == id);
        node.map_or("", |node| &node.zone)
    }

    /// SIGKILL to all of them, as close together as can be.
    pub(super) async fn kill(&self, nodes: &[NodeId]) -> Result<(), FaultError> {
        let kills = async {
            let kills = nodes.iter().map(|node| self.cluster.kill(*node));
            let killed = futures_util::future::join_all(kills).await;
            killed.into_iter().collect()
        };
        self.bring_down(nodes, kills).await
    }

    /// A power cut of all of them at once.
    pub(super) async fn cut_power(&self, nodes: &[NodeId]) -> Result<(), FaultError> {
        self.bring_down(nodes, self.cluster.cut_power(nodes)).await
    }

    /// Asks one node to stop.
    pub(super) async fn stop(&self, node: NodeId) -> Result<(), FaultError> {
        self.bring_down(&[node], self.cluster.stop(node)).await
    }

    /// Takes nodes down, all of them or none: where that fails, those that are down are started again,
    /// as nobody would give them back.
    async fn bring_down(
        &self,
        nodes: &[NodeId],
        how: impl Future<Output = Result<(), FaultError>>,
    ) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        self.check(&claims, |claims| claims.take_down(nodes))?;
        let done = how.await;
        self.note_crashes(&mut claims, nodes).await;
        if done.is_ok() {
            claims.take_down(nodes);
            return done;
        }
        for node in nodes {
            if !claims.down.contains_key(node) && !self.cluster.is_running(*node).await {
                // A node that does not start is told by the end of the run.
                let _ = self.cluster.start(*node).await;
            }
        }
        done
    }

    /// Gives back that these nodes are down; those that nobody else holds are started.
    pub(super) async fn start(&self, nodes: &[NodeId]) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        for node in nodes {
            if give_back(&mut claims.down, *node) {
                self.cluster.start(*node).await?;
            }
        }
        Ok(())
    }

    /// SIGSTOP to all of them, or to none.
    pub(super) async fn pause(&self, nodes: &[NodeId]) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        self.check(&claims, |claims| {
            claims.paused.extend(nodes.iter().map(|node| (*node, 1)));
        })?;
        for (done, node) in nodes.iter().enumerate() {
            if let Err(error) = self.cluster.pause(*node).await {
                // Nobody would give back those before it.
                for node in &nodes[..done] {
                    if give_back(&mut claims.paused, *node) {
                        self.cluster.resume(*node).await?;
                    }
                }
                return Err(error);
            }
            *claims.paused.entry(*node).or_default() += 1;
        }
        Ok(())
    }

    /// SIGCONT, where nobody else holds the node.
    pub(super) async fn resume(&self, nodes: &[NodeId]) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        for node in nodes {
            if give_back(&mut claims.paused, *node) {
                self.cluster.resume(*node).await?;
            }
        }
        Ok(())
    }

    /// Makes links bad on behalf of a fault.
    pub(super) async fn break_links(
        &self,
        fault: u64,
        links: Vec<(Link, LinkFault)>,
    ) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        self.check(&claims, |claims| {
            claims.links.insert(fault, links.clone());
        })?;
        claims.links.insert(fault, links.clone());
        let merged = claims.merged(links.iter().map(|(link, _)| *link));
        let done = self.cluster.set_links(&merged).await;
        if done.is_err() {
            claims.links.remove(&fault);
        }
        done
    }

    /// Gives the links of a fault back.
    pub(super) async fn heal_links(&self, fault: u64) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        let Some(links) = claims.links.remove(&fault) else {
            return Ok(());
        };
        let merged = claims.merged(links.iter().map(|(link, _)| *link));
        // Where the task that heals is aborted half way, whoever heals next has to do it.
        claims.links.insert(fault, links);
        let done = self.cluster.set_links(&merged).await;
        claims.links.remove(&fault);
        done
    }

    /// Goes on with these tasks on behalf of a fault.
    pub(super) async fn go_on(&self, fault: u64, tasks: JoinSet<()>) {
        self.tasks.lock().await.insert(fault, tasks);
    }

    /// Ends the tasks of a fault. Nothing of them goes on when this returns.
    pub(super) async fn end_tasks(&self, fault: u64) {
        let tasks = self.tasks.lock().await.remove(&fault);
        if let Some(mut tasks) = tasks {
            tasks.shutdown().await;
        }
    }

    /// Holds one node down while `work` is done on its files, then starts it.
    pub(super) async fn while_down<T>(
        &self,
        node: NodeId,
        work: impl AsyncFnOnce() -> Result<T, FaultError>,
    ) -> Result<T, FaultError> {
        self.kill(&[node]).await?;
        let done = work().await;
        self.start(&[node]).await?;
        done
    }

    /// Makes everything whole, whoever broke it: links, syncs, clocks, disks, then processes.
    ///
    /// # Errors
    ///
    /// What could not be healed; the rest is healed all the same.
    pub async fn heal_all(&self) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        let mut failed = Vec::new();
        let mut note = |done: Result<(), FaultError>| {
            if let Err(FaultError::Failed(why)) = done {
                failed.push(why);
            }
        };
        claims.links.clear();
        note(self.cluster.heal_links().await);
        self.tasks.lock().await.clear();
        for node in self.ids() {
            note(self.cluster.set_syncs(node, Default::default()).await);
            note(self.cluster.set_clock(node, Default::default()).await);
            note(self.cluster.fill_disk(node, false).await);
            note(self.cluster.fill_output(node, false).await);
            if claims.paused.remove(&node).is_some() {
                note(self.cluster.resume(node).await);
            }
            let held = claims.down.remove(&node).is_some();
            let ended = claims.may_end.remove(&node);
            claims.at_risk.remove(&node);
            if claims.out.contains_key(&node) {
                continue;
            }
            if held {
                note(self.cluster.start(node).await);
            } else if ended {
                note(self.restart_if_ended(node, false).await.map(drop));
            }
        }
        if failed.is_empty() {
            Ok(())
        } else {
            Err(FaultError::Failed(failed.join("; ")))
        }
    }

    /// Waits until a node serves again, as it says itself.
    pub(super) async fn wait_until_serving(
        &self,
        node: NodeId,
        patience: Duration,
    ) -> Result<(), String> {
        let nodes = self.cluster.nodes();
        let endpoint = nodes.iter().find(|n| n.id == node).map(|n| &n.direct);
        let endpoint = endpoint.ok_or_else(|| format!("there is no node {node}"))?;
        self.observer.until_serving(endpoint, patience).await
    }
}
