//! Simulated clusters around an archive in memory. The archive's format, the plan and the load are the real ones.

use futures_util::stream;
use holdfast_backup::{
    Source,
    archive::{Archive, cluster_of},
};
use holdfast_proto::v1::backup_accounts::{Role, User};
use holdfast_restore::{
    Addition, Live, LiveKeyspace, Plan, Request, Users, decide, load,
    survey::{self, Survey},
    undelete::{self, Span},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    cluster::{Cluster, Shared},
    model::system::{Change, State, Step, Store, System, Told, roles_of_users},
};

/// A safeguard that a test takes out, to show that the model notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Without {
    /// A time that the archive does not cover is not refused.
    Coverage,
    /// The cluster that has written last is chosen.
    ChoiceOfHistory,
    LimitOnZones,
    LimitOnRoles,
    /// Replaced data is deleted.
    WayBack,
    /// A write gets the time of its upload.
    TimesInLog,
}

pub struct Simulated {
    archive: Archive,
    store: Store,
    clusters: Vec<Shared>,
    now_ms: u64,
    rng: StdRng,
    without: Option<Without>,
}

impl Simulated {
    pub fn new(seed: u64, without: Option<Without>) -> Self {
        Self {
            archive: Archive::in_memory(),
            store: Store::Working,
            clusters: Vec::new(),
            now_ms: 1_000_000,
            rng: StdRng::seed_from_u64(!seed),
            without,
        }
    }

    fn start(&mut self, mut cluster: Cluster) {
        cluster.id = format!("{:016x}", self.rng.random::<u64>());
        self.clusters
            .push(Shared(parking_lot::Mutex::new(cluster).into()));
    }

    fn live(&self, cluster: usize) -> Live {
        let cluster = self.clusters[cluster].0.lock();
        let keyspaces = cluster.groups.iter().map(|(name, group)| {
            let keyspace = LiveKeyspace {
                record: group.record.clone(),
                revision: Some(group.revision),
                history: group.history(&cluster.id),
            };
            (name.clone(), keyspace)
        });
        Live {
            now_ms: self.now_ms,
            cluster: Some(cluster.id.clone()),
            keyspaces: keyspaces.collect(),
            accounts: cluster.accounts.clone(),
            has_always_been_open: true,
            can_keep_replaced: true,
        }
    }

    fn readable_archive(&self) -> Result<&Archive, String> {
        match self.store {
            Store::Down => Err("the store is down".into()),
            Store::Working | Store::Full => Ok(&self.archive),
        }
    }

    async fn weakened(&self, mut request: Request) -> Request {
        match self.without {
            Some(Without::Coverage) => request.allow_earlier = true,
            Some(Without::LimitOnZones) => request.lift_zones = true,
            Some(Without::LimitOnRoles) => request.grant_existing = true,
            Some(Without::WayBack) => request.no_undo = true,
            Some(Without::ChoiceOfHistory) if request.history.is_empty() => {
                let (name, mut ends) =
                    (request.keyspace.as_deref().unwrap_or("default"), Vec::new());
                for history in self.archive.histories(name).await.unwrap() {
                    let end = history.newest_object().await.unwrap().unwrap();
                    ends.push((end.time_ms, cluster_of(history.id()).to_owned()));
                }
                request
                    .history
                    .extend(ends.into_iter().max().map(|it| it.1));
            }
            _ => {}
        }
        request
    }

    async fn run(&self, cluster: usize, survey: Survey, request: &Request) -> Result<Told, String> {
        let plan =
            decide(&survey.backup, &self.live(cluster), request).map_err(|it| it.to_string())?;
        let cluster = &self.clusters[cluster];
        load::run(&plan, &survey.sources, cluster, &mut |_| {})
            .await
            .unwrap();
        for addition in &plan.import.additions {
            match addition {
                Addition::Role { role } => add_role(&mut cluster.0.lock(), role),
                Addition::User { user, .. } => drop(add_user(&mut cluster.0.lock(), user)),
                Addition::Grant { user, role } => add_user(&mut cluster.0.lock(), user)
                    .roles
                    .push(role.clone()),
                other => panic!("no user of the model has that: {other}"),
            }
        }
        Ok(told(plan))
    }
}

fn add_role(cluster: &mut Cluster, name: &str) {
    let roles = &mut cluster.accounts.roles;
    if !roles.iter().any(|it| it.name == name) {
        roles.push(Role {
            name: name.to_owned(),
            ..Role::default()
        });
    }
}

/// Adds a user if it is missing, and returns it.
fn add_user<'a>(cluster: &'a mut Cluster, name: &str) -> &'a mut User {
    let users = &mut cluster.accounts.users;
    if !users.iter().any(|it| it.name == name) {
        users.push(User {
            name: name.to_owned(),
            ..User::default()
        });
    }
    users.iter_mut().find(|it| it.name == name).unwrap()
}

fn told(plan: Plan) -> Told {
    let steps = plan.steps.into_iter().map(|step| Step {
        target: step.saved.target,
        source: step.saved.contents.header.name,
        history: step.saved.history,
        revision: step.saved.contents.header.revision,
        note: step.saved.remark,
        replaced_revision: step.replaced.as_ref().and_then(|it| it.revision),
        kept_as: step.replaced.and_then(|it| it.kept_as),
        settings: step
            .changes
            .into_iter()
            .map(|it| (it.name.to_owned(), it.to))
            .collect(),
    });
    Told {
        steps: steps.collect(),
        already_restored: plan.already_restored.into_iter().map(|it| it.0).collect(),
        users: plan
            .import
            .additions
            .iter()
            .map(ToString::to_string)
            .collect(),
    }
}

impl System for Simulated {
    async fn found(&mut self) {
        let mut cluster = Cluster::default();
        cluster.create("default");
        self.start(cluster);
    }

    async fn start_copy(&mut self, of: usize, _: bool) {
        let mut copy = self.clusters[of].0.lock().clone();
        copy.catalog = Default::default();
        for group in copy.groups.values_mut() {
            group.archived = None;
        }
        self.start(copy);
    }

    async fn lose(&mut self, _: usize) {}

    async fn change(&mut self, cluster: usize, change: Change) {
        let (cluster, now_ms) = (&mut *self.clusters[cluster].0.lock(), self.now_ms);
        match change {
            Change::Put(name, key, value) => cluster
                .group(&name)
                .write(vec![(key.into(), Some(value.into()))], now_ms),
            Change::Delete(name, key) => {
                cluster.group(&name).write(vec![(key.into(), None)], now_ms)
            }
            Change::Compact(name) => cluster.group(&name).compact(),
            Change::Create(name) => drop(cluster.create(&name)),
            Change::Alter(name, settings) => {
                cluster.group(&name).record.settings = Some(settings.into())
            }
            Change::Drop(name) => drop(cluster.groups.remove(&name)),
            Change::Grant(user, role) => {
                add_role(cluster, &role);
                add_user(cluster, &user).roles.push(role);
            }
            Change::Revoke(user, role) => add_user(cluster, &user).roles.retain(|it| *it != role),
            // A new leader writes the catalog again.
            Change::Restart => cluster.catalog.1 = None,
        }
    }

    async fn set_store(&mut self, store: Store) {
        self.store = store;
    }

    async fn until_archived(&mut self, cluster: usize) {
        let mut writer = std::mem::take(&mut *self.clusters[cluster].0.lock());
        if self.without == Some(Without::TimesInLog) {
            let unarchived = writer.groups.values_mut().flat_map(|it| &mut it.unarchived);
            unarchived.for_each(|(mark, _)| mark.time_ms = self.now_ms);
        }
        writer.archive(&self.archive, self.now_ms).await;
        *self.clusters[cluster].0.lock() = writer;
    }

    async fn quiet_time_ms(&mut self) -> u64 {
        // Some pauses are shorter than the skew of clocks that a restore allows, and some are longer.
        let pause_ms = 100 << self.rng.random_range(0..9);
        self.now_ms += 2 * pause_ms;
        self.now_ms - pause_ms
    }

    async fn look(&mut self, cluster: usize) -> State {
        let cluster = self.clusters[cluster].0.lock();
        let mut state = State {
            id: cluster.id.clone(),
            users: roles_of_users(&cluster.accounts),
            ..State::default()
        };
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        for group in cluster.groups.values() {
            let keys = group
                .keys
                .values()
                .map(|kv| (text(&kv.key), text(&kv.value)));
            state.add(&group.record, group.revision, keys.collect());
        }
        state
    }

    async fn restore(&mut self, cluster: usize, request: &Request) -> Result<Told, String> {
        let (request, live) = (self.weakened(request.clone()).await, self.live(cluster));
        let survey =
            survey::of_archive(self.readable_archive()?, &live, &request, &mut |_| {}).await;
        self.run(cluster, survey.map_err(|it| it.to_string())?, &request)
            .await
    }

    async fn undo(&mut self, cluster: usize, kept: &[String]) -> Result<Told, String> {
        let open = |name: &str| {
            let pieces = self.clusters[cluster]
                .0
                .lock()
                .group(name)
                .snapshot(self.now_ms);
            Source::streamed(move || stream::iter(pieces.clone().into_iter().map(Ok)))
        };
        let survey = survey::of_kept(kept, &self.live(cluster), open, &mut |_| {}).await;
        let request = Request {
            replace: true,
            users: Users::No,
            ..Request::default()
        };
        self.run(cluster, survey.map_err(|it| it.to_string())?, &request)
            .await
    }

    async fn undelete(
        &mut self,
        cluster: usize,
        request: &Request,
        old_values: bool,
    ) -> Result<(), String> {
        let span = Span {
            request,
            prefix: b"",
            until: Default::default(),
            old_values,
        };
        let plan = undelete::plan(
            self.readable_archive()?,
            &self.live(cluster),
            &span,
            &mut |_| {},
        )
        .await;
        let plan = plan.map_err(|it| it.to_string())?;
        let mut cluster = self.clusters[cluster].0.lock();
        let group = cluster.group(&plan.keyspace);
        let missing = plan
            .keys
            .into_iter()
            .filter(|kv| !group.keys.contains_key(&kv.key));
        let writes: Vec<_> = missing.map(|kv| (kv.key, Some(kv.value))).collect();
        if !writes.is_empty() {
            group.write(writes, self.now_ms);
        }
        Ok(())
    }
}
