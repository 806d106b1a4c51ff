//! The rules of a restore. The judge knows the state of each cluster at each moment, and nothing of the archive.

use std::collections::BTreeSet;

use holdfast_backup::archive::{At, cluster_of, group_of};
use holdfast_restore::{Request, Users};

use super::system::{Keys, Keyspace, Settings, State, Step, Store, Told};

type Verdict = Result<(), String>;

/// The state of all clusters between two moves.
pub struct Moment {
    pub time_ms: u64,
    pub clusters: Vec<Seen>,
}

/// The state of a cluster. A lost one keeps its last state.
#[derive(Clone, Default)]
pub struct Seen {
    pub state: State,
    pub is_alive: bool,
    pub has_backups: bool,
    /// Whether the archive is known to have this state.
    pub is_archived: bool,
    /// Whether it has ever compacted a revision that the archive may have lacked.
    pub may_have_gap: bool,
}

impl Moment {
    pub fn keyspace(&self, cluster: usize, name: &str) -> Option<&Keyspace> {
        self.clusters.get(cluster)?.state.keyspaces.get(name)
    }

    /// Returns a keyspace if it has data, and the archive is known to have that data.
    fn archived(&self, cluster: usize, name: &str) -> Option<&Keyspace> {
        let keyspace = self.keyspace(cluster, name)?;
        (self.clusters[cluster].is_archived && keyspace.has_data()).then_some(keyspace)
    }
}

fn require(holds: bool, fault: &str) -> Verdict {
    holds.then_some(()).ok_or_else(|| fault.to_owned())
}

fn require_state(expected: &State, found: &State, fault: &str) -> Verdict {
    if expected == found {
        return Ok(());
    }
    Err(format!(
        "{fault}\n  expected {expected:?}\n  found    {found:?}"
    ))
}

/// Judges one command that was sent to `cluster`.
pub struct Judge<'a> {
    pub moments: &'a [Moment],
    /// All clusters, just before the command.
    pub now: &'a [Seen],
    pub cluster: usize,
    pub store: Store,
}

impl Judge<'_> {
    fn before(&self) -> &State {
        &self.now[self.cluster].state
    }

    fn moment(&self, at: At) -> Option<&Moment> {
        self.moments.iter().find(|it| at == At::Time(it.time_ms))
    }

    fn cluster_with(&self, id: &str) -> Option<usize> {
        self.now.iter().position(|it| it.state.id == cluster_of(id))
    }

    pub fn refusal(&self, after: &State) -> Verdict {
        require_state(
            self.before(),
            after,
            "a refused restore has changed the cluster",
        )
    }

    pub fn restore(
        &self,
        request: &Request,
        told: &Result<Told, String>,
        after: &State,
    ) -> Verdict {
        let Ok(told) = told else {
            require(!self.must_work(request), "a plain restore was refused")?;
            return self.refusal(after);
        };
        let mut expected = self.before().clone();
        for step in &told.steps {
            let keys = match &step.history {
                Some(history) => self.keys_of(step, history, request, after)?,
                None => Keys::new(),
            };
            let wanted = request.name.as_ref().unwrap_or(&step.source);
            let is_wanted = request
                .keyspace
                .as_ref()
                .is_none_or(|it| *it == step.source);
            require(
                is_wanted && step.target == *wanted,
                "another keyspace was restored",
            )?;
            self.apply(step, keys, request, after, &mut expected)?;
        }
        self.check_is_complete(request, told)?;
        self.check_users(request, told, after)?;
        expected.users.clone_from(&after.users);
        require_state(&expected, after, "the cluster differs from the plan")
    }

    pub fn undo(&self, kept: &[String], told: &Told, after: &State) -> Verdict {
        require(
            told.steps.len() == kept.len(),
            "an undo has left out a keyspace",
        )?;
        let request = Request {
            replace: true,
            ..Request::default()
        };
        let mut expected = self.before().clone();
        for (name, step) in kept.iter().zip(&told.steps) {
            let (former_name, keys, settings) = &self.before().kept[name];
            require(
                step.target == *former_name,
                "an undo has gone to another keyspace",
            )?;
            self.apply(step, keys.clone(), &request, after, &mut expected)?;
            let now = &expected.keyspaces[former_name].settings;
            let is_back = now.owner == settings.owner && now.is_limited >= settings.is_limited;
            require(is_back, "an undo has not brought the settings back")?;
        }
        require_state(&expected, after, "the cluster differs from the plan")
    }

    pub fn undeletion(
        &self,
        name: &str,
        since_ms: u64,
        old_values: bool,
        after: &State,
    ) -> Verdict {
        let span = self.moments.iter().filter(|it| it.time_ms >= since_ms);
        let span = span.take(if old_values { 1 } else { usize::MAX });
        let states = span.filter_map(|it| it.keyspace(self.cluster, name));
        let mut keys: Keys = states.flat_map(|it| it.keys.clone()).collect();
        let mut expected = self.before().clone();
        let keyspace = expected.keyspaces.get_mut(name).unwrap();
        keys.append(&mut keyspace.keys);
        (keyspace.keys, keyspace.revision) = (keys, after.keyspaces[name].revision);
        require_state(&expected, after, "the deleted keys are not back")
    }

    /// Returns whether nothing stands in the way of a request: it names an archived moment of a keyspace that the cluster
    /// still has, and it allows each change.
    fn must_work(&self, request: &Request) -> bool {
        let (Some(name), Some(moment)) = (&request.keyspace, self.moment(request.at)) else {
            return false;
        };
        let groups = [
            moment.archived(self.cluster, name),
            self.before().keyspaces.get(name),
        ];
        let is_same = matches!(groups, [Some(then), Some(now)] if then.group == now.group);
        let is_clear = match &request.history[..] {
            [] => self.now.iter().filter(|it| it.has_backups).count() == 1,
            ids => ids == [self.before().id.clone()],
        };
        let seen = &self.now[self.cluster];
        // A later write in the archive proves a moment. Else the leader must, after it has compared the archive.
        let is_proven = match groups {
            [Some(then), Some(now)] if then.revision == now.revision => {
                self.store == Store::Working
            }
            _ => self.store != Store::Down && seen.is_archived && !seen.may_have_gap,
        };
        let is_allowed = request.replace
            && request.users != Users::Also
            && (request.name.is_none() || request.lift_zones);
        is_same && is_clear && is_proven && is_allowed
    }

    /// Checks that a step reads what was asked for. Returns the keys that its source had at its revision.
    fn keys_of(
        &self,
        step: &Step,
        history: &str,
        request: &Request,
        after: &State,
    ) -> Result<Keys, String> {
        let source = self
            .cluster_with(history)
            .ok_or("the history is of no cluster")?;
        require(
            self.now[source].has_backups,
            "a cluster without backups has written one",
        )?;
        self.check_cluster(step, source, request)?;
        let point = (group_of(history), step.revision);
        self.check_point(step, source, point, request)?;
        let settings = after.keyspaces.get(&step.target).map(|it| &it.settings);
        self.check_settings(
            step,
            source,
            point.0,
            request,
            settings.ok_or("a keyspace is missing")?,
        )?;
        let mut states = self
            .moments
            .iter()
            .filter_map(|it| it.keyspace(source, &step.source));
        let state = states.find(|it| (it.group, it.revision) == point);
        Ok(state
            .ok_or("the keyspace never had that revision")?
            .keys
            .clone())
    }

    /// Another cluster's data is restored only if it is named, or if no other can be meant.
    fn check_cluster(&self, step: &Step, source: usize, request: &Request) -> Verdict {
        if let Some(named) = request.history.first() {
            return require(
                self.cluster_with(named) == Some(source),
                "--history was ignored",
            );
        }
        let can_be_meant = |cluster: usize| match self.moment(request.at) {
            Some(moment) => {
                moment.archived(cluster, &step.source).is_some()
                    && moment.clusters[cluster].is_alive
            }
            None => self
                .moments
                .iter()
                .filter_map(|it| it.archived(cluster, &step.source))
                .any(|it| request.at == At::Latest || request.at == At::Revision(it.revision)),
        };
        let mut others = (0..self.now.len()).filter(|it| *it != source);
        let is_clear = source == self.cluster || !others.any(can_be_meant);
        require(
            is_clear,
            "the restore has guessed among the histories of several clusters",
        )
    }

    fn check_point(
        &self,
        step: &Step,
        source: usize,
        point: (u64, i64),
        request: &Request,
    ) -> Verdict {
        let point_of = |it: &Keyspace| (it.group, it.revision);
        let is_reached = match (request.at, self.moment(request.at)) {
            (At::Revision(revision), _) => step.revision == revision,
            (_, None) => {
                let archived = self
                    .moments
                    .iter()
                    .filter_map(|it| it.archived(source, &step.source));
                archived.map(point_of).max() <= Some(point)
            }
            (_, Some(moment)) => {
                let then = moment.keyspace(source, &step.source).map(point_of);
                match &step.note {
                    None => then == Some(point),
                    Some(note) if note.contains("dropped") => {
                        request.keyspace.is_none() && then.is_none_or(|it| it.0 != point.0)
                    }
                    Some(_) => request.allow_earlier && then.is_none_or(|it| point <= it),
                }
            }
        };
        require(
            is_reached,
            "another moment was restored than the one that was asked for",
        )
    }

    fn check_settings(
        &self,
        step: &Step,
        source: usize,
        group: u64,
        request: &Request,
        settings: &Settings,
    ) -> Verdict {
        let of_group = |moment: &Moment| {
            let keyspace = moment
                .keyspace(source, &step.source)
                .filter(|it| it.group == group)?;
            Some((
                moment.clusters[source].is_archived,
                keyspace.settings.clone(),
            ))
        };
        // The archive may or may not have a change since the last state that it is known to have.
        let mut latest = self.moments.iter().rev().filter_map(of_group);
        let last = latest.find(|(is_archived, it)| *is_archived || !it.is_limited);
        let was_limited = last.is_some_and(|(_, it)| it.is_limited);
        require(
            settings.is_limited || !was_limited || request.lift_zones,
            "a limit on zones was lifted",
        )?;

        let present = self.before().keyspaces.get(&step.target);
        let has_own = present.is_some_and(|it| it.has_settings);
        match self.moment(request.at).and_then(of_group) {
            Some((true, then)) if !has_own && !request.default_settings => require(
                settings.owner == then.owner,
                "the settings are of another time",
            ),
            _ => Ok(()),
        }
    }

    /// Makes in `expected` the changes that a step names, and checks that the request allows them.
    fn apply(
        &self,
        step: &Step,
        keys: Keys,
        request: &Request,
        after: &State,
        expected: &mut State,
    ) -> Verdict {
        let before = self.before();
        let old = before
            .keyspaces
            .get(&step.target)
            .cloned()
            .unwrap_or_default();
        let new = after
            .keyspaces
            .get(&step.target)
            .ok_or("a keyspace is missing")?;
        require(
            new.revision > old.revision.max(step.revision),
            "the revision has gone back",
        )?;
        let replaced_revision = old.has_data().then_some(old.revision);
        require(
            step.replaced_revision == replaced_revision,
            "the plan does not name the replaced writes",
        )?;
        require(
            request.replace || !old.has_data(),
            "data was replaced without --replace",
        )?;
        match &step.kept_as {
            Some(name) => {
                let kept = (step.target.clone(), old.keys, old.settings.clone());
                expected.kept.insert(name.clone(), kept);
            }
            None => require(
                request.no_undo || !old.has_data(),
                "replaced data was not kept",
            )?,
        }
        let mut settings = old.settings.clone();
        if let Some(owner) = step.settings.get("owner") {
            settings.owner = owner.replace("none", "");
        }
        if let Some(zones) = step.settings.get("zones") {
            settings.is_limited = zones != "none";
        }
        let original = before.keyspaces.get(&step.source);
        let was_limited =
            old.settings.is_limited || original.is_some_and(|it| it.settings.is_limited);
        require(
            settings.is_limited || !was_limited || request.lift_zones,
            "a limit on zones was lifted",
        )?;
        let keyspace = Keyspace {
            keys,
            settings,
            ..new.clone()
        };
        expected.keyspaces.insert(step.target.clone(), keyspace);
        Ok(())
    }

    /// A restore of all keyspaces leaves out none that the archive has for its moment.
    fn check_is_complete(&self, request: &Request, told: &Told) -> Verdict {
        if request.keyspace.is_some() {
            return require(told.steps.len() == 1, "nothing was restored");
        }
        let source = told
            .steps
            .iter()
            .find_map(|it| self.cluster_with(it.history.as_ref()?));
        let (Some(moment), Some(source)) = (self.moment(request.at), source) else {
            return Ok(());
        };
        let is_restored = |name: &String| {
            told.already_restored.contains(name) || told.steps.iter().any(|it| it.target == *name)
        };
        let names = moment
            .clusters
            .get(source)
            .into_iter()
            .flat_map(|it| it.state.keyspaces.keys());
        let mut wanted = names.filter(|name| moment.archived(source, name).is_some());
        require(wanted.all(is_restored), "a keyspace was left out")
    }

    fn check_users(&self, request: &Request, told: &Told, after: &State) -> Verdict {
        let (before, mut lines) = (&self.before().users, BTreeSet::new());
        for (user, roles) in &after.users {
            let held = before.get(user).cloned().unwrap_or_else(|| {
                lines.insert(format!("user {user:?} is added"));
                BTreeSet::new()
            });
            for role in roles.difference(&held) {
                let may_gain =
                    request.grant_existing || !before.contains_key(user) || held.contains("root");
                require(may_gain, "an existing user has gained a role")?;
                lines.insert(format!("user {user:?} gains the role {role:?}"));
            }
        }
        let is_kept = |(user, roles): (_, &BTreeSet<_>)| {
            after.users.get(user).is_some_and(|it| roles.is_subset(it))
        };
        require(before.iter().all(is_kept), "a user has lost a role")?;
        require(
            lines.is_empty() || request.users != Users::No,
            "--no-users was ignored",
        )?;
        let named = told
            .users
            .iter()
            .filter(|it| it.starts_with("user "))
            .cloned();
        require(lines == named.collect(), "the users differ from the plan")
    }
}
