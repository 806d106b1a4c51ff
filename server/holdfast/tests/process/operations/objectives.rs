//! Error budgets of a real cluster.

use std::time::Duration;

use holdfast_client::Client;
use holdfast_testing::wait::holds_in;

use super::dev::{command, output};
use crate::{
    harness::{Cluster, PATIENCE, run, until},
    http::client::Http,
};

async fn until_counted(client: &Client, requests: u64, bad: u64) {
    until("the budget", PATIENCE, async || {
        let budgets = client.budgets().await.map_err(|it| it.to_string())?.budgets;
        let counts = budgets.first().map(|it| (it.requests, it.bad_requests));
        holds_in(counts == Some((requests, bad)), budgets)
    })
    .await;
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn failures_spend_a_budget_that_outlives_its_node_and_stops_a_rolling_restart() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let urls: Vec<_> = cluster.nodes.iter().map(|it| it.client_url()).collect();
            let dir = cluster.dir().to_owned();
            let ctl = async |line: &str| {
                output(command(&dir, &urls, &format!("holdfastctl {line}"))).await
            };
            assert_eq!(ctl("keyspace alter default --availability 90").await.0, 0);
            let (refused, why) = ctl("keyspace alter default --availability 100").await;
            assert!(refused == 2 && why.contains("below 100"), "{why}");
            let only = |node: usize| {
                Client::builder()
                    .endpoints([&urls[node]])
                    .discover(false)
                    .max_attempts(1)
            };
            let (first, second) = (
                only(0).connect().await.unwrap(),
                only(1).connect_lazy().unwrap(),
            );
            // These reads need no quorum, so none can fail.
            for _ in 0..8 {
                first.get("key").serializable().await.unwrap();
            }
            cluster.node_mut(2).kill9();
            cluster.node_mut(3).kill9();
            let impatient = first.with_timeout(Duration::from_secs(1));
            let fail = async |_| impatient.get("key").await.unwrap_err();
            futures_util::future::join_all((0..110).map(fail)).await;
            cluster.node_mut(2).start();
            cluster.node_mut(3).start();
            until_counted(&second, 118, 110).await;

            cluster.node_mut(1).kill9();
            cluster.node_mut(1).start();
            cluster.until_leaders().await;
            let restarted = only(0).connect().await.unwrap();
            restarted.get("key").serializable().await.unwrap();
            until_counted(&second, 119, 110).await;
            let (_, metrics) = Http::connect(cluster.node(2)).await.get("/metrics").await;
            let remaining = r#"holdfast_objective_budget_remaining{keyspace="default",objective="availability"} -0.1"#;
            assert!(metrics.contains(remaining), "{metrics}");
            let (code, table) = ctl("slo --check").await;
            assert!(code == 6 && table.contains("spent"), "{table}");
            let (code, why) = ctl("rolling-restart --command false").await;
            assert!(code == 6 && why.contains("--ignore-budget"), "{why}");
            let (code, why) = ctl("rolling-restart --command false --ignore-budget").await;
            assert!(code == 1 && why.contains("restarting"), "{why}");
        });
    }
}
