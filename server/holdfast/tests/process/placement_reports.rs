//! Placement reports and predictions agree with what happens to real nodes.

use std::time::Duration;

use holdfast_client::{
    Client,
    proto::v1::{KeyspaceSettings, PlacedKeyspace, StaleRights, SurvivalGoal},
};
use holdfast_proto::v1::{ExplainRequest, Explanation, placement_client::PlacementClient};
use holdfast_testing::wait::holds_in;

use crate::{
    backup::tool::try_ctl,
    crashes::steps::ensure,
    harness::{Cluster, PATIENCE, channel, run, until},
    placement::{HOME_WITHIN, until_led_by},
    protocol::requests::assert_error,
};

/// Time until a report shows a lost zone, even on a busy machine.
const SHOWN_WITHIN: Duration = Duration::from_secs(20);

/// Returns the entry of a keyspace in the placement overview.
async fn overview_of(client: &Client, keyspace: &str) -> Result<PlacedKeyspace, String> {
    let reply = client.placement_overview().await;
    let mut keyspaces = reply.map_err(|e| e.to_string())?.keyspaces.into_iter();
    let found = keyspaces.find(|reply| reply.name == keyspace);
    found.ok_or_else(|| format!("there is no {keyspace}"))
}

/// Asks one node to explain the placement of a keyspace. That node need not run the placement controller.
async fn explained_by(cluster: &Cluster, node: u64, keyspace: &str) -> Result<Explanation, String> {
    let mut placement = PlacementClient::new(channel(&cluster.node(node).client_url()));
    let keyspace = keyspace.to_owned();
    let reply = placement.explain(ExplainRequest { keyspace }).await;
    let reply = reply.map_err(|status| status.to_string())?.into_inner();
    reply.explanation.ok_or_else(|| "no explanation".to_owned())
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn with_users_a_keyspace_is_predicted_to_stop_with_system_unless_it_serves_stale_rights() {
        run(async |rng| {
            let cluster = Cluster::start_of(rng, 6, |config| {
                config.auth.bcrypt_cost = 4;
                let zone = |id: u64| format!("zone-{}", id.div_ceil(2));
                config.node.zone = zone(config.node.id);
                for member in &mut config.cluster.members {
                    member.zone = zone(member.id);
                }
            })
            .await;
            let client = cluster.client(1).await;
            for (name, choice) in [
                ("refuses", StaleRights::Refuse),
                ("serves", StaleRights::Serve),
            ] {
                let settings = KeyspaceSettings {
                    home: "zone-3".into(),
                    survive: SurvivalGoal::Node.into(),
                    stale_rights: choice.into(),
                    ..Default::default()
                };
                client.create_keyspace(name, settings).await.unwrap();
            }
            until("one founder gives up its vote", PATIENCE, async || {
                let system = overview_of(&client, "system").await?;
                holds_in(system.voters.len() == 5, system)
            })
            .await;
            let until_left = async |client: &Client, wanted: &[&str]| {
                until("what-if names what is left", PATIENCE, async || {
                    let answer = client.what_if(vec!["zone-1".into(), "zone-2".into()]).await;
                    let mut left = answer.map_err(|it| it.to_string())?.keyspaces;
                    left.retain(|it| it.leader_then != 0);
                    holds_in(left.iter().map(|it| &it.name).eq(wanted), left)
                })
                .await;
            };
            until_left(&client, &["refuses", "serves"]).await;
            for line in ["user add root:secret", "auth enable"] {
                try_ctl(&cluster, line).await.unwrap();
            }
            let root = cluster.connect(1, |it| it.user("root", "secret")).await;
            until_left(&root, &["serves"]).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn an_automatically_chosen_home_survives_a_restart_of_all_nodes() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            let settings = KeyspaceSettings::default();
            let created = client.create_keyspace("orders", settings).await.unwrap();
            cluster.groups += 1;
            let found = created.keyspace.unwrap().found_home;
            let is_home = |id: &u64| cluster.node(*id).config.node.zone == found;
            let home = (1..=3).find(is_home).unwrap();
            let away = cluster.others(home);
            until_led_by(&cluster, "orders", home, away[0], HOME_WITHIN).await;
            cluster.kill_all();
            for id in &away {
                cluster.node_mut(*id).start();
            }
            until("it is led away from home", PATIENCE, async || {
                let reply = explained_by(&cluster, away[0], "orders").await?;
                ensure(away.contains(&reply.leader) && reply.home == found, &reply)
            })
            .await;
            cluster.node_mut(home).start();
            until_led_by(&cluster, "orders", home, away[0], HOME_WITHIN).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn the_prediction_for_a_lost_zone_comes_true_and_is_a_risk_until_the_zone_is_back() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(2).await;
            // Nodes 1, 2 and 3 are in zones a, b and c.
            let settings = KeyspaceSettings {
                home: "zone-a".into(),
                failover: vec!["zone-c".into()],
                owner: "shop@example.com".into(),
                rto_ms: 50,
                rpo_ms: Some(0),
                ..Default::default()
            };
            client.create_keyspace("orders", settings).await.unwrap();
            cluster.groups += 1;
            until_led_by(&cluster, "orders", 1, 2, HOME_WITHIN).await;
            until("no risks, and all distances", PATIENCE, async || {
                let reply = client.placement_overview().await;
                let reply = reply.map_err(|e| e.to_string())?;
                let is_well = reply.keyspaces.iter().all(|it| it.risks.is_empty());
                ensure(is_well && reply.distances.len() == 3, &reply)
            })
            .await;
            let then = client.what_if(vec!["zone-a".into()]).await.unwrap();
            assert_eq!(then.lost_nodes, [1]);
            let predicted = then.keyspaces.iter().find(|k| k.name == "orders").unwrap();
            assert_eq!((predicted.leader_now, predicted.leader_then), (1, 3));
            assert_eq!(predicted.voters_left, [2, 3]);
            assert_eq!(predicted.broken.len(), 1, "{predicted:?}");
            assert!(
                predicted.broken[0].starts_with("RTO 0.05 s"),
                "{predicted:?}"
            );
            assert_eq!(predicted.writes.len(), 3);
            assert!(predicted.writes.iter().all(|write| write.then_us.is_some()));
            let refused = client.what_if(vec!["zone-x".into()]).await;
            assert_error(refused, "zones are zone-a, zone-b, zone-c");

            cluster.node_mut(1).kill9();
            until_led_by(&cluster, "orders", predicted.leader_then, 2, PATIENCE).await;
            let what = "the lost zone is a risk";
            until(what, SHOWN_WITHIN, async || {
                let reply = overview_of(&client, "orders").await?;
                let mut risks = reply.risks.iter();
                let is_reported = risks.any(|risk| risk.contains("the loss of zone-b or zone-c"));
                ensure(is_reported && reply.owner == "shop@example.com", &reply)
            })
            .await;
            for node in [2, 3] {
                until("what the leader waits for", PATIENCE, async || {
                    let reply = explained_by(&cluster, node, "orders").await?;
                    let mut waits = reply.waits.iter();
                    let waits = waits.any(|wait| wait == "home zone-a (node 1) is down");
                    ensure(
                        waits && (reply.leader, reply.wanted_leader) == (3, 1),
                        &reply,
                    )
                })
                .await;
            }

            cluster.node_mut(1).start();
            until("home is watched for a while", PATIENCE, async || {
                let reply = explained_by(&cluster, 2, "orders").await?;
                let mut waits = reply.waits.iter();
                ensure(
                    waits.any(|wait| wait.contains("healthy and caught up for")),
                    &reply,
                )
            })
            .await;
            until_led_by(&cluster, "orders", 1, 2, HOME_WITHIN).await;
            until("nothing is at risk any more", PATIENCE, async || {
                let reply = overview_of(&client, "orders").await?;
                ensure(reply.risks.is_empty(), &reply)
            })
            .await;
        });
    }
}
