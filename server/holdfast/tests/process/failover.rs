//! A leader that dies, hangs or restarts is replaced long before an election timeout. A healthy leader is never
//! replaced.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::{
    crashes::steps::under_load,
    harness::{Cluster, default_group, run_alone, until},
};

const WRITERS: usize = 16;
const SOME: u64 = 200;
/// The time limit for a failover. No Raft timer starts an election this early: the leader's lease is longer, and an
/// election timeout follows the lease.
const TIMERS: Duration = Duration::from_secs(5);

#[test]
fn a_leader_that_is_killed_is_replaced_at_once() {
    run_alone(async |rng| {
        let (mut cluster, load, leader) = under_load(rng, WRITERS, SOME).await;
        let others = cluster.others(leader);
        let before = cluster.node(others[0]).raft_term().await;
        let killed = Instant::now();
        cluster.node_mut(leader).kill9();
        let next = cluster.leader_among(&others).await;
        let took = killed.elapsed();
        println!("node {leader} killed: node {next} leads after {took:?}");
        assert!(took < TIMERS, "{took:?}");
        assert_eq!(
            cluster.node(next).raft_term().await,
            before + 1,
            "one election"
        );
        load.until_more(SOME).await;
        let history = load.stop().await;
        history.assert_no_failures();
        cluster.verify_on(&others, &history).await;
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_leader_that_hangs_is_replaced_soon_and_leads_no_more_when_it_comes_back() {
        run_alone(async |rng| {
            let (cluster, load, leader) = under_load(rng, WRITERS, SOME).await;
            let others = cluster.others(leader);
            let hung = Instant::now();
            cluster.node(leader).pause();
            let next = cluster.leader_among(&others).await;
            let took = hung.elapsed();
            println!("node {leader} hangs: node {next} leads after {took:?}");
            assert!(took < TIMERS, "{took:?}");
            load.until_more(SOME).await;
            let back = Instant::now();
            cluster.node(leader).resume();
            until("the old leader follows", TIMERS, async || {
                let reply = cluster.node(leader).groups().await?;
                match default_group(&reply)?.leader {
                    again if again == next => Ok(()),
                    other => Err(format!("it sees node {other}")),
                }
            })
            .await;
            println!("it follows after {:?}", back.elapsed());
            load.until_more(SOME).await;
            cluster.stop_and_verify(load).await;
        });
    }

    /// After the restart, each node has a stored vote for a leader that no longer leads.
    #[test]
    #[ignore = "slow"]
    fn a_cluster_that_starts_again_elects_before_any_timer_does() {
        run_alone(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let history = cluster.write(WRITERS, SOME).await;
            cluster.kill_all();
            cluster.start_all();
            for node in &cluster.nodes {
                node.until_group("default", |_| true).await;
            }
            let running = Instant::now();
            cluster.until_leaders().await;
            let took = running.elapsed();
            println!("all run, and {took:?} later all groups are led");
            assert!(took < TIMERS, "{took:?}");
            cluster.verify(&history).await;
        });
    }

    /// An idle group holds no election, and serves the first write after the idle time.
    #[test]
    #[ignore = "slow"]
    fn a_quiet_group_keeps_its_leader_and_serves_its_first_write() {
        run_alone(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let leader = cluster.leader().await;
            let before = cluster.node(leader).raft_term().await;
            sleep(2 * TIMERS).await;
            let begun = Instant::now();
            let history = cluster.write(1, 1).await;
            println!("the first write took {:?} at most", begun.elapsed());
            history.assert_no_failures();
            assert_eq!(cluster.leader().await, leader);
            assert_eq!(cluster.node(leader).raft_term().await, before);
            cluster.verify(&history).await;
        });
    }
}
