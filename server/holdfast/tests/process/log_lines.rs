//! The lines that a node logs at the default level.

use crate::harness::{Cluster, run};

#[test]
fn the_log_reports_addresses_peers_and_leaders_and_a_stop_is_no_error() {
    run(async |rng| {
        let mut cluster = Cluster::start(rng).await;
        for node in &cluster.nodes {
            let at = node.config.node.client_addr.to_string();
            let peers_at = node.config.node.peer_addr.to_string();
            node.until_line(0, &["listening", &at, &peers_at]).await;
            node.until_line(0, &["this node", "zone=", "cluster_id="])
                .await;
            for other in cluster.others(node.id) {
                let peer = format!("peer={other} ");
                node.until_line(0, &["a peer is reached", &peer]).await;
            }
            for group in ["group=1 ", "group=2 "] {
                node.until_line(0, &["the group has a leader", group, "term="])
                    .await;
            }
        }

        let leader = cluster.leader().await;
        let others = cluster.others(leader);
        let skip: Vec<usize> = others
            .iter()
            .map(|id| cluster.node(*id).log().len())
            .collect();
        cluster.node_mut(leader).kill9();
        let url = cluster.node(leader).peer_url();
        let (peer, before) = (format!("peer={leader} "), format!("before=Some({leader})"));
        for (id, skip) in others.iter().zip(&skip) {
            let node = cluster.node(*id);
            let unreachable = ["WARN", "a peer cannot be reached", &peer, &url];
            node.until_line(*skip, &unreachable).await;
            let elected = ["the group has a leader", "group=2 ", &before];
            node.until_line(*skip, &elected).await;
        }
        cluster.node_mut(leader).start();
        for (id, skip) in others.iter().zip(&skip) {
            let node = cluster.node(*id);
            let reachable = ["a peer can be reached again", &peer, "after="];
            node.until_line(*skip, &reachable).await;
            let log = node.log().split_off(*skip);
            let warnings = log.matches("a peer cannot be reached").count();
            assert_eq!(warnings, 1, "{log}");
        }
        cluster.until_leaders().await;

        for id in [1, 2, 3] {
            cluster.node_mut(id).stop().await;
        }
        for node in &cluster.nodes {
            let log = node.log();
            assert!(!log.contains(" ERROR "), "node {}: {log}", node.id);
        }
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn both_sides_log_that_a_node_listens_on_ports_that_it_does_not_advertise() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let moved = cluster.follower().await;
            let own = cluster.node(moved).config.clone();
            cluster.node_mut(moved).term().await;
            // The node misses these writes, so it cannot serve from its own state.
            let written = cluster.write(4, 20).await;
            written.assert_no_failures();
            let member = own.this_member().unwrap();
            let mut elsewhere = cluster.node(moved).on_other_ports();
            let skip = elsewhere.log().len();
            elsewhere.start();
            let (peer, url) = (format!("peer={moved} "), member.peer_url.as_str());
            for id in cluster.others(moved) {
                let parts = ["a peer calls this node but cannot be reached", &peer, url];
                cluster.node(id).until_line(0, &parts).await;
            }
            let listens_on = format!("listens_on={}", elsewhere.config.node.peer_addr);
            let parts = ["WARN", "the group has no leader", &listens_on, url];
            elsewhere.until_line(skip, &parts).await;
        });
    }
}
