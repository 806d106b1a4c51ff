//! What operators are told of placement, held against what happens to real nodes.

use std::time::Duration;

use holdfast_client::{
    Client,
    proto::v1::{KeyspaceSettings, PlacedKeyspace},
};
use holdfast_proto::v1::{ExplainRequest, Explanation, placement_client::PlacementClient};

use crate::{
    harness::{Cluster, PATIENCE, channel, run, until},
    placement::{HOME_WITHIN, until_led_by},
};

/// A zone that is lost shows so soon, even on a busy machine.
const SHOWN_WITHIN: Duration = Duration::from_secs(20);

/// A keyspace as the overview of a node tells of it.
async fn told_of(client: &Client, keyspace: &str) -> Result<PlacedKeyspace, String> {
    let told = client.placement_overview().await;
    let mut keyspaces = told.map_err(|e| e.to_string())?.keyspaces.into_iter();
    let found = keyspaces.find(|told| told.name == keyspace);
    found.ok_or_else(|| format!("there is no {keyspace}"))
}

/// Asks one node, whoever decides.
async fn explained_by(cluster: &Cluster, node: u64, keyspace: &str) -> Result<Explanation, String> {
    let mut placement = PlacementClient::new(channel(&cluster.node(node).client_url()));
    let keyspace = keyspace.to_owned();
    let told = placement.explain(ExplainRequest { keyspace }).await;
    let told = told.map_err(|status| status.to_string())?.into_inner();
    told.explanation.ok_or_else(|| "no explanation".to_owned())
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_home_that_was_found_outlives_everybody_who_knew_it() {
        run(async |rng| {
            let mut cluster = Cluster::start(rng).await;
            let client = cluster.client(1).await;
            let settings = KeyspaceSettings::default();
            let created = client.create_keyspace("orders", settings).await.unwrap();
            cluster.groups += 1;
            let found = created.keyspace.unwrap().found_home;
            let mut nodes = cluster.nodes.iter();
            let home = nodes
                .find(|node| node.config.node.zone == found)
                .unwrap()
                .id;
            let away = cluster.others(home);
            until_led_by(&cluster, "orders", home, away[0], HOME_WITHIN).await;
            for id in 1..=3 {
                cluster.node_mut(id).kill9();
            }
            for id in &away {
                cluster.node_mut(*id).start();
            }
            until("it is led away from home", PATIENCE, async || {
                let told = explained_by(&cluster, away[0], "orders").await?;
                match away.contains(&told.leader) && told.home == found {
                    true => Ok(()),
                    false => Err(format!("{told:?}")),
                }
            })
            .await;
            cluster.node_mut(home).start();
            until_led_by(&cluster, "orders", home, away[0], HOME_WITHIN).await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn what_was_predicted_of_a_lost_zone_comes_true_and_is_a_risk_until_the_zone_is_back() {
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
            until(
                "nothing is at risk, and all distances are known",
                PATIENCE,
                async || {
                    let told = client
                        .placement_overview()
                        .await
                        .map_err(|e| e.to_string())?;
                    let is_well = told
                        .keyspaces
                        .iter()
                        .all(|keyspace| keyspace.risks.is_empty());
                    match is_well && told.distances.len() == 3 {
                        true => Ok(()),
                        false => Err(format!("{told:?}")),
                    }
                },
            )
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
            let refused = client.what_if(vec!["zone-x".into()]).await.unwrap_err();
            assert!(
                refused
                    .to_string()
                    .contains("zones are zone-a, zone-b, zone-c"),
                "{refused}"
            );

            cluster.node_mut(1).kill9();
            until_led_by(&cluster, "orders", predicted.leader_then, 2, PATIENCE).await;
            let what = "the lost zone is a risk";
            until(what, SHOWN_WITHIN, async || {
                let told = told_of(&client, "orders").await?;
                let is_told = told
                    .risks
                    .iter()
                    .any(|risk| risk.contains("the loss of zone-b or zone-c"));
                match is_told && told.owner == "shop@example.com" {
                    true => Ok(()),
                    false => Err(format!("{told:?}")),
                }
            })
            .await;
            for node in [2, 3] {
                until("what the leader waits for", PATIENCE, async || {
                    let told = explained_by(&cluster, node, "orders").await?;
                    let waits = told
                        .waits
                        .iter()
                        .any(|wait| wait == "home zone-a (node 1) is down");
                    match waits && (told.leader, told.wanted_leader) == (3, 1) {
                        true => Ok(()),
                        false => Err(format!("{told:?}")),
                    }
                })
                .await;
            }

            cluster.node_mut(1).start();
            until("home is watched for a while", PATIENCE, async || {
                let told = explained_by(&cluster, 2, "orders").await?;
                let mut waits = told.waits.iter();
                match waits.any(|wait| wait.contains("healthy and caught up for")) {
                    true => Ok(()),
                    false => Err(format!("{told:?}")),
                }
            })
            .await;
            until_led_by(&cluster, "orders", 1, 2, HOME_WITHIN).await;
            until("nothing is at risk any more", PATIENCE, async || {
                let told = told_of(&client, "orders").await?;
                match told.risks.is_empty() {
                    true => Ok(()),
                    false => Err(format!("{told:?}")),
                }
            })
            .await;
        });
    }
}
