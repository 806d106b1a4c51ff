//! The failure detector, seen through logs and the admin API, when a node is killed, paused or stopped.

use std::time::Instant;

use holdfast_proto::v1::{PeerState, PeersRequest};

use crate::{
    crashes::steps::ensure,
    harness::{Cluster, PATIENCE, run_alone, until},
};

/// Waits until each node in `skip` has logged `line` about the peer `subject`, after the given offset in its log.
async fn all_log(cluster: &Cluster, skip: &[(u64, usize)], subject: u64, line: &str) {
    let peer = format!("peer={subject}");
    for (id, skip) in skip {
        let what = format!("node {id} says {line:?} of {subject}");
        until(&what, PATIENCE, async || {
            let log = cluster.node(*id).log().split_off(*skip);
            let says = |said: &str| {
                said.contains(line) && said.split_whitespace().any(|word| word == peer)
            };
            log.lines().any(says).then_some(()).ok_or(log)
        })
        .await;
    }
}

/// Waits until the admin API of every other node reports `subject` in this state.
async fn all_report(cluster: &Cluster, subject: u64, state: PeerState) {
    for id in cluster.others(subject) {
        let what = format!("node {id} reports that node {subject} is {state:?}");
        until(&what, PATIENCE, async || {
            let mut admin = cluster.node(id).admin();
            let reply = admin.peers(PeersRequest {}).await;
            let reply = reply.map_err(|status| status.to_string())?.into_inner();
            let peer = reply.peers.iter().find(|peer| peer.node_id == subject);
            let is_right = peer.is_some_and(|it| it.state() == state && it.patience_ms > 0);
            ensure(reply.node_id == id && is_right, &reply)
        })
        .await;
    }
}

fn lengths(cluster: &Cluster, ids: &[u64]) -> Vec<(u64, usize)> {
    let ids = ids.iter();
    ids.map(|id| (*id, cluster.node(*id).log().len())).collect()
}

#[test]
fn peers_distinguish_a_killed_a_paused_and_a_stopped_node() {
    run_alone(async |rng| {
        let mut cluster = Cluster::start(rng).await;

        let killed = cluster.leader().await;
        let others = cluster.others(killed);
        let skip = lengths(&cluster, &others);
        cluster.node_mut(killed).kill9();
        let since = Instant::now();
        all_log(&cluster, &skip, killed, "the process of a peer is gone").await;
        println!("killed: all others know after {:?}", since.elapsed());
        all_report(&cluster, killed, PeerState::Gone).await;
        cluster.node_mut(killed).start();
        all_log(&cluster, &skip, killed, "a peer gives signs of life again").await;
        cluster.until_leaders().await;

        let hung = cluster.leader().await;
        let others = cluster.others(hung);
        let skip = lengths(&cluster, &others);
        cluster.node(hung).pause();
        let since = Instant::now();
        all_log(&cluster, &skip, hung, "a peer is silent").await;
        println!("stopped: all others know after {:?}", since.elapsed());
        all_report(&cluster, hung, PeerState::Silent).await;
        let own = lengths(&cluster, &[hung]);
        cluster.node(hung).resume();
        all_log(&cluster, &skip, hung, "a peer gives signs of life again").await;
        cluster.until_leaders().await;
        all_report(&cluster, hung, PeerState::Alive).await;
        let log = cluster.node(hung).log().split_off(own[0].1);
        assert!(
            !log.contains("a peer is silent"),
            "a node that was paused suspects no peer: {log}"
        );

        let leaves = cluster.leader().await;
        let skip = lengths(&cluster, &cluster.others(leaves));
        cluster.node_mut(leaves).stop().await;
        all_log(&cluster, &skip, leaves, "a peer has stopped").await;
    });
}
