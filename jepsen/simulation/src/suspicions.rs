//! Simulates the failure detector, and the periodic request to the leader by which a follower learns how stale it is.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::NodeId;
use holdfast_detector::{Evidence, Suspicion, Suspicions};
use tokio::sync::watch;

use crate::network::{Network, Process};

/// Tells a process about crashed nodes and cut links, after random delays. So nodes often disagree for a while.
pub async fn follow(network: Arc<Network>, me: Process, publish: watch::Sender<Arc<Suspicions>>) {
    let mut suspected = BTreeMap::<(NodeId, NodeId), Suspicion>::new();
    let mut sessions = BTreeMap::new();
    loop {
        let heard = |observer, node| {
            let is_cut = network.is_cut(observer, node) || network.is_cut(node, observer);
            network.process(node).filter(|_| !is_cut)
        };
        let (nodes, mut all) = (network.layout.nodes(), Suspicions::new(me.id.node));
        for peer in nodes.clone().filter_map(|node| heard(me.id.node, node)) {
            poll_leader(&me, &peer);
            let observer = peer.id.node;
            sessions.insert(observer, peer.id.session);
            all = all.with_report(observer, peer.id.session);
            for node in nodes.clone() {
                if heard(observer, node).is_some() {
                    suspected.remove(&(observer, node));
                    continue;
                }
                let suspicion = suspected.entry((observer, node)).or_insert(Suspicion {
                    evidence: Evidence::Silent,
                    session: sessions.get(&node).copied().unwrap_or(0),
                    since: Instant::now(),
                });
                all = all.with_suspicion(observer, node, *suspicion);
            }
        }
        if **publish.borrow() != all {
            publish.send_replace(Arc::new(all));
        }
        tokio::time::sleep(Duration::from_millis(rand::random_range(20..150))).await;
    }
}

fn poll_leader(me: &Process, peer: &Process) {
    let (raft, now) = (peer.group.raft(), Instant::now());
    if let Some(age) = raft.quorum_age() {
        me.group
            .led(peer.id.node, now - age, raft.committed_index());
    }
    if let Some(read) = raft.past_read_index() {
        me.group.learn_read_index(read.index, now - read.age);
    }
}
