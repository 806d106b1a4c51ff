//! The model of `holdfast-restore` plays its random sequences against real clusters, through `holdfastctl`.

#[path = "../../../../control/restore/tests/sequences/model/mod.rs"]
#[allow(dead_code, reason = "only the simulated sequences are counted")]
mod model;

use std::time::Duration;

use holdfast_backup::{
    archive::{Archive, catalog::Catalog, cluster_of, group_of},
    time,
};
use holdfast_client::{Client, Password};
use holdfast_restore::Request;
use holdfast_server::config::Config;
use holdfast_testing::wait::holds_in;
use rand::rngs::StdRng;
use serde_json::Value;
use tonic_health::pb::health_check_response::ServingStatus;

use self::model::system::{Change, State, Step, Store, System, Told, flags, roles_of_users};
use super::{store::Folder, tool::try_ctl};
use crate::{
    harness::{Cluster, PATIENCE, copy_dir, until},
    recovery::{CONFIRM, recover},
};

/// A restore by time must be right to this.
const PRECISION: Duration = Duration::from_millis(100);

struct Real<'a> {
    rng: &'a mut StdRng,
    folder: Folder,
    store: Store,
    clusters: Vec<Cluster>,
}

impl Real<'_> {
    async fn client(&self, cluster: usize) -> Client {
        self.clusters[cluster].client(1).await
    }

    /// Runs `holdfastctl restore` with the archive as it can be read now.
    async fn run(&self, cluster: usize, flags: &str) -> Result<Value, String> {
        let from = match self.store {
            Store::Full => self.folder.frozen_archive(),
            Store::Working | Store::Down => self.folder.archive(),
        };
        let line = format!("restore --from {} {flags}", from.display());
        try_ctl(&self.clusters[cluster], &line).await
    }

    async fn has_all_of(
        &self,
        client: &Client,
        state: &State,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let location = self.folder.archive().display().to_string().parse()?;
        let archive = Archive::open(&location, false).await?;
        for (name, keyspace) in state.keyspaces.iter().filter(|(_, it)| it.has_data()) {
            let mut archived = 0;
            for history in archive.histories(name).await? {
                if (cluster_of(history.id()), group_of(history.id())) == (&state.id, keyspace.group)
                {
                    archived =
                        archived.max(history.newest_object().await?.map_or(0, |it| it.through));
                }
            }
            holds_in(archived == keyspace.revision, (name, archived))?;
        }
        let live = Catalog {
            accounts: client.accounts().await?,
            keyspaces: Catalog::entries(client.keyspaces().await?.iter()),
        };
        let catalogs = archive.catalogs(&state.id);
        let version = catalogs.version_at(u64::MAX).await?.ok_or("no catalog")?;
        let catalog = catalogs.read(&version).await?;
        Ok(holds_in(catalog.is_up_to_date(&live), &catalog)?)
    }
}

/// Starts nodes, and waits until they serve.
async fn start(cluster: &mut Cluster, ids: &[u64]) {
    for id in ids {
        cluster.node_mut(*id).start();
    }
    for id in ids {
        until("a node serves", PATIENCE, async || {
            let health = cluster.node(*id).health("").await;
            holds_in(matches!(health, Ok(ServingStatus::Serving)), health)
        })
        .await;
    }
}

fn told(output: &Value) -> Told {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let texts = |value: &Value| value.as_array().unwrap().iter().filter_map(text).collect();
    let steps = output["plan"]["keyspaces"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| {
            let changes = step["settings"].as_array().unwrap().iter();
            Step {
                target: text(&step["keyspace"]).unwrap(),
                source: text(&step["backup_keyspace"]).unwrap(),
                history: text(&step["history"]),
                revision: step["backup_revision"].as_i64().unwrap(),
                note: text(&step["note"]),
                replaced_revision: step["replaced_revision"].as_i64(),
                kept_as: text(&step["kept_as"]),
                settings: changes
                    .filter_map(|it| text(&it["name"]).zip(text(&it["to"])))
                    .collect(),
            }
        });
    Told {
        steps: steps.collect(),
        already_restored: texts(&output["already_restored"]),
        users: texts(&output["plan"]["users"]),
    }
}

async fn make(client: &Client, change: Change) -> holdfast_client::Result<()> {
    match change {
        Change::Put(name, key, value) => drop(client.keyspace(&name)?.put(key, value).await?),
        Change::Delete(name, key) => drop(client.keyspace(&name)?.delete(key).await?),
        Change::Compact(name) => {
            let client = client.keyspace(&name)?;
            let revision = client.get("a").await?.header.unwrap().revision;
            // It may be compacted there already.
            let _ = client.compact(revision).await;
        }
        Change::Create(name) => drop(client.create_keyspace(&name, Default::default()).await?),
        Change::Alter(name, settings) => {
            client
                .alter_keyspace(&name, settings.into(), &["owner", "zones"])
                .await?;
        }
        Change::Drop(name) => drop(client.drop_keyspace(&name, &name, true).await?),
        Change::Grant(user, role) => {
            if !client.user_list().await?.contains(&user) {
                client.user_add(&user, Password::None).await?;
            }
            if !client.role_list().await?.contains(&role) {
                client.role_add(&role).await?;
            }
            client.user_grant_role(&user, &role).await?;
        }
        Change::Revoke(user, role) => client.user_revoke_role(&user, &role).await?,
        Change::Restart => unreachable!("no client restarts a cluster"),
    }
    Ok(())
}

impl System for Real<'_> {
    async fn found(&mut self) {
        let cluster = Cluster::start_with(self.rng, |it| self.folder.as_destination(it));
        self.clusters.push(cluster.await);
    }

    async fn start_copy(&mut self, of: usize, has_backups: bool) {
        let destination = |config: &mut Config| match has_backups {
            true => self.folder.as_destination(config),
            false => config.backup.to = "none".into(),
        };
        let (mut copy, original) = (Cluster::down(self.rng, destination), &mut self.clusters[of]);
        original.node_mut(1).stop().await;
        copy_dir(original.node(1).data_dir(), copy.node(1).data_dir());
        start(original, &[1]).await;
        let (is_recovered, said) = recover(&copy, &[1], &CONFIRM);
        assert!(is_recovered, "{said}");
        start(&mut copy, &[1]).await;
        self.clusters.push(copy);
    }

    async fn lose(&mut self, cluster: usize) {
        self.clusters[cluster].kill_all();
    }

    async fn change(&mut self, cluster: usize, change: Change) {
        if let Change::Restart = change {
            self.clusters[cluster].kill_all();
            return start(&mut self.clusters[cluster], &[1, 2, 3]).await;
        }
        make(&self.client(cluster).await, change).await.unwrap();
    }

    async fn set_store(&mut self, store: Store) {
        match store {
            Store::Working => self.folder.end_outage(),
            Store::Full | Store::Down => self.folder.begin_outage(),
        }
        self.store = store;
    }

    async fn until_archived(&mut self, cluster: usize) {
        let (client, state) = (self.client(cluster).await, self.look(cluster).await);
        until("the archive has all of a cluster", PATIENCE, async || {
            self.has_all_of(&client, &state)
                .await
                .map_err(|it| it.to_string())
        })
        .await;
    }

    async fn quiet_time_ms(&mut self) -> u64 {
        tokio::time::sleep(PRECISION).await;
        let now_ms = time::now_ms();
        tokio::time::sleep(PRECISION).await;
        now_ms
    }

    async fn look(&mut self, cluster: usize) -> State {
        let client = self.client(cluster).await;
        let mut state = State {
            id: client.archive_id().await.unwrap(),
            users: roles_of_users(&client.accounts().await.unwrap()),
            ..State::default()
        };
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        for record in client.keyspaces().await.unwrap() {
            let all = client
                .keyspace(&record.name)
                .unwrap()
                .get("")
                .prefix()
                .await
                .unwrap();
            let keys = all.kvs.iter().map(|kv| (text(&kv.key), text(&kv.value)));
            state.add(&record, all.header.unwrap().revision, keys.collect());
        }
        state
    }

    async fn restore(&mut self, cluster: usize, request: &Request) -> Result<Told, String> {
        Ok(told(&self.run(cluster, &flags(request)).await?))
    }

    async fn undo(&mut self, cluster: usize, kept: &[String]) -> Result<Told, String> {
        let line = format!("restore --undo {}", kept.join(","));
        Ok(told(&try_ctl(&self.clusters[cluster], &line).await?))
    }

    async fn undelete(
        &mut self,
        cluster: usize,
        request: &Request,
        old_values: bool,
    ) -> Result<(), String> {
        let values = if old_values { " --old-values" } else { "" };
        self.run(cluster, &format!("--undelete= {}{values}", flags(request)))
            .await
            .map(drop)
    }
}

mod slow {
    use super::*;
    use crate::harness::{run, run_sequences};

    /// `HOLDFAST_TEST_RESTORES=FIRST..END` selects the seeds.
    #[test]
    #[ignore = "slow"]
    fn random_restores_give_what_their_plans_name() {
        run_sequences("HOLDFAST_TEST_RESTORES", 0..1, |seed| {
            run(async |rng| {
                let mut system = Real {
                    rng,
                    folder: Folder::new(),
                    store: Store::Working,
                    clusters: Vec::new(),
                };
                let played = model::play(&mut system, seed).await;
                println!("{:?}", played.unwrap_or_else(|fault| panic!("{fault}")));
            });
        });
    }
}
