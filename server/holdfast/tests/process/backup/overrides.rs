//! A restore changes only what the operator asked for, and reports each setting that it does not restore.

use holdfast_testing::wait::holds_in;
use serde_json::{Value, json};

use super::{
    store::Folder,
    tool::{ctl, pairs, put, refused, try_ctl, until_archived, warnings},
};
use crate::harness::{Cluster, PATIENCE, run, until};

#[test]
fn undelete_writes_under_a_living_lease_only_on_request() {
    run(async |rng| {
        let folder = Folder::new();
        let cluster = Cluster::start_of(rng, 1, |it| folder.as_destination(it)).await;
        let client = cluster.client(1).await;
        let start = put(&client, "app/config", "1").await;
        until_archived(&cluster, start).await;
        let lease = client.lease_grant(600).await.unwrap().id;
        client.put("app/lock", "1").lease(lease).await.unwrap();
        client.delete("app/").prefix().await.unwrap();

        let line = format!("restore --undelete app/ --at {start}");
        let done = try_ctl(&cluster, &line).await.unwrap();
        assert_eq!(pairs(&client).await, ["app/config=1"]);
        assert!(
            done["lease_lives"] == 1 && done["written_since"] == 0,
            "{done}"
        );
        let done = try_ctl(&cluster, &format!("{line} --keep-leases"))
            .await
            .unwrap();
        assert_eq!(done["lease_lives"], 0);
        assert_eq!(client.get("app/lock").await.unwrap().kvs[0].lease, lease);
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow: three clusters"]
    fn an_override_spares_what_is_not_refused_and_the_plan_names_each_difference() {
        run(async |rng| {
            let old = Cluster::start_of(rng, 4, |_| {}).await;
            for line in [
                "keyspace create near --zones zone-a,zone-b,zone-c --home zone-a --survive zone",
                "keyspace create wide --zones zone-a,zone-b,zone-c,zone-d --home zone-d --survive zone --owner shop",
                "keyspace alter default --owner shop",
                "snapshot save --all all",
            ] {
                try_ctl(&old, line).await.unwrap();
            }
            let snapshot = std::fs::read(old.dir().join("all")).unwrap();
            drop(old);
            let new = Cluster::start(rng).await;
            std::fs::write(new.dir().join("all"), &snapshot).unwrap();
            try_ctl(&new, "keyspace alter default --owner other")
                .await
                .unwrap();
            refused(&new, "snapshot restore all", 1, "--default-settings").await;

            let line = "snapshot restore all --default-settings --lift-zones";
            let plan = warnings(&new, &format!("{line} --dry-run")).await;
            assert!(
                plan.contains("owner is other, and shop in the backup"),
                "{plan}"
            );
            let done = try_ctl(&new, line).await.unwrap();
            let names = |step: &Value| {
                let differences = step["differs_from_backup"].as_array().unwrap();
                Value::from_iter(differences.iter().map(|it| it["name"].clone()))
            };
            let named = Value::from_iter(done["keyspaces"].as_array().unwrap().iter().map(names));
            assert_eq!(named, json!([["owner"], [], ["home", "zones"]]));
            let client = new.client(1).await;
            for (name, home, owner) in [("near", "zone-a", ""), ("wide", "", "shop")] {
                let settings = client
                    .describe_keyspace(name)
                    .await
                    .unwrap()
                    .0
                    .settings
                    .unwrap();
                assert_eq!(settings.zones, ["zone-a", "zone-b", "zone-c"]);
                assert_eq!([settings.home, settings.owner], [home, owner]);
            }
            drop(new);

            // A cluster of one node accepts all placement settings except a list of allowed zones.
            let one = Cluster::start_of(rng, 1, |_| {}).await;
            std::fs::write(one.dir().join("all"), snapshot).unwrap();
            let done = try_ctl(&one, line).await.unwrap();
            let named = Value::from_iter(done["keyspaces"].as_array().unwrap().iter().map(names));
            assert_eq!(
                named,
                json!([[], ["zones", "survive"], ["home", "zones", "survive"]])
            );
            until("the rehearsal is healthy", PATIENCE, async || {
                try_ctl(&one, "status --check").await
            })
            .await;
        });
    }

    #[test]
    #[ignore = "slow: replicas move"]
    fn a_kept_copy_leaves_the_zones_that_its_keyspace_excludes_later() {
        run(async |rng| {
            let cluster = Cluster::start_of(rng, 4, |_| {}).await;
            let client = cluster.client(1).await;
            for line in [
                "keyspace create orders --home zone-d",
                "--keyspace orders put a 1",
                "--keyspace orders snapshot save one",
            ] {
                try_ctl(&cluster, line).await.unwrap();
            }
            let done = ctl(&cluster, "snapshot restore one --replace").await;
            let name = done["kept_as"].as_str().unwrap();
            let kept = async || client.describe_keyspace(name).await.unwrap().0;
            assert!(kept().await.has_replica_on(4));

            let alter = "keyspace alter orders --home zone-a --zones zone-a,zone-b,zone-c";
            try_ctl(&cluster, alter).await.unwrap();
            until("the kept copy has left zone-d", PATIENCE, async || {
                let kept = kept().await;
                holds_in(!kept.has_replica_on(4), kept)
            })
            .await;
            // Allowing more zones for `orders` does not allow them for the copy that the restore has kept for an undo.
            try_ctl(&cluster, &format!("{alter},zone-d")).await.unwrap();
            assert_eq!(kept().await.settings.unwrap().zones.len(), 3);
            ctl(&cluster, &format!("restore --undo {name}")).await;
        });
    }
}
