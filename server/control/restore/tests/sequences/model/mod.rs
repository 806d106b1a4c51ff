//! Plays a random life of clusters that share one archive, and judges each restore by what it has seen.
//!
//! The tests of this crate play it against simulated clusters, and the process tests against real ones.

mod judge;
mod moves;
pub mod system;

use holdfast_backup::archive::At;
use holdfast_restore::Request;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use self::{
    judge::{Judge, Moment, Seen},
    system::{Change, Store, System},
};

const MOVES: usize = 40;

/// How the restores of a sequence have ended.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub restored: usize,
    pub refused: usize,
    pub undone: usize,
    pub undeleted: usize,
}

/// Plays the sequence of a seed. An error names the broken rule, and the moves that led to it.
pub async fn play(system: &mut impl System, seed: u64) -> Result<Tally, String> {
    let mut player = Player {
        system,
        rng: StdRng::seed_from_u64(seed),
        store: Store::Working,
        clusters: Vec::new(),
        moments: Vec::new(),
        diary: Vec::new(),
        tally: Tally::default(),
    };
    player.found().await;
    let put = Change::Put("default".into(), "a".into(), "first".into());
    player.change(0, put).await;
    player.let_backups_catch_up().await;
    for _ in 0..MOVES {
        if let Err(fault) = player.make_move().await {
            let moves = player.diary.join("\n  ");
            return Err(format!("seed {seed}: {fault}\n  {moves}"));
        }
    }
    Ok(player.tally)
}

struct Player<'a, S> {
    system: &'a mut S,
    rng: StdRng,
    store: Store,
    /// The last known state of each cluster that was ever started.
    clusters: Vec<Seen>,
    moments: Vec<Moment>,
    diary: Vec<String>,
    tally: Tally,
}

impl<S: System> Player<'_, S> {
    async fn make_move(&mut self) -> Result<(), String> {
        let alive = (0..self.clusters.len()).filter(|it| self.clusters[*it].is_alive);
        let alive: Vec<usize> = alive.collect();
        let cluster = *alive.choose(&mut self.rng).unwrap();
        match self.rng.random_range(0..100) {
            0..56 => {
                let change = moves::change(&mut self.rng, &self.clusters[cluster].state);
                self.change(cluster, change).await;
            }
            56..76 => self.restore(cluster).await?,
            76..80 => self.undelete(cluster).await?,
            80..83 => self.undo_any(cluster).await?,
            83..90 if self.store == Store::Working => {
                let store = *[Store::Full, Store::Full, Store::Down]
                    .choose(&mut self.rng)
                    .unwrap();
                self.set_store(store).await;
            }
            90..93 if alive.len() == 1 => self.found().await,
            93..95 => {
                self.lose(cluster).await;
                if alive.len() == 1 {
                    self.found().await;
                }
            }
            95..97 => self.rehearse(cluster).await,
            _ => self.set_store(Store::Working).await,
        }
        if self.rng.random_bool(0.6) {
            self.let_backups_catch_up().await;
        }
        Ok(())
    }

    /// Reads a cluster again, and records the moment.
    async fn look_at(&mut self, cluster: usize) {
        let (state, seen) = (self.system.look(cluster).await, &mut self.clusters[cluster]);
        seen.is_archived &= seen.state == state;
        seen.state = state;
        self.record_moment().await;
    }

    async fn record_moment(&mut self) {
        let time_ms = self.system.quiet_time_ms().await;
        self.diary.push(format!("it is {time_ms}"));
        self.moments.push(Moment {
            time_ms,
            clusters: self.clusters.clone(),
        });
    }

    async fn add_cluster(&mut self, has_backups: bool) -> usize {
        self.clusters.push(Seen {
            has_backups,
            is_alive: true,
            ..Seen::default()
        });
        let cluster = self.clusters.len() - 1;
        self.look_at(cluster).await;
        let id = &self.clusters[cluster].state.id;
        self.diary.push(format!("{cluster}: starts as {id}"));
        cluster
    }

    async fn found(&mut self) {
        self.system.found().await;
        self.add_cluster(true).await;
    }

    async fn lose(&mut self, cluster: usize) {
        self.diary.push(format!("{cluster}: is lost"));
        self.system.lose(cluster).await;
        self.clusters[cluster].is_alive = false;
    }

    /// Runs a copy of the disks for a moment. Half of the operators forget to switch its backups off.
    async fn rehearse(&mut self, original: usize) {
        let has_backups = self.rng.random();
        self.diary
            .push(format!("{original}: is copied; backups: {has_backups}"));
        self.system.start_copy(original, has_backups).await;
        let copy = self.add_cluster(has_backups).await;
        let put = Change::Put("default".into(), "a".into(), "rehearsal".into());
        self.change(copy, put).await;
        self.let_backups_catch_up().await;
        self.lose(copy).await;
    }

    async fn change(&mut self, cluster: usize, change: Change) {
        self.diary.push(format!("{cluster}: {change:?}"));
        let seen = &mut self.clusters[cluster];
        seen.may_have_gap |= matches!(change, Change::Compact(_)) && !seen.is_archived;
        self.system.change(cluster, change).await;
        self.look_at(cluster).await;
    }

    async fn set_store(&mut self, store: Store) {
        if self.store != store {
            self.diary.push(format!("the store is {store:?}"));
            self.system.set_store(store).await;
            self.store = store;
        }
    }

    async fn let_backups_catch_up(&mut self) {
        if self.store != Store::Working {
            return;
        }
        for (cluster, seen) in self.clusters.iter_mut().enumerate() {
            if seen.is_alive && seen.has_backups {
                self.system.until_archived(cluster).await;
                seen.is_archived = true;
            }
        }
        self.diary.push("the backups have caught up".into());
        self.record_moment().await;
    }

    fn judge(&self, cluster: usize) -> Judge<'_> {
        Judge {
            moments: &self.moments,
            now: &self.clusters,
            cluster,
            store: self.store,
        }
    }

    async fn restore(&mut self, cluster: usize) -> Result<(), String> {
        let request = moves::request(&mut self.rng, &self.moments, cluster);
        let told = self.system.restore(cluster, &request).await;
        let flags = system::flags(&request);
        self.diary
            .push(format!("{cluster}: restore {flags}: {told:?}"));
        let after = self.system.look(cluster).await;
        self.judge(cluster).restore(&request, &told, &after)?;
        self.look_at(cluster).await;
        let Ok(told) = told else {
            self.tally.refused += 1;
            return Ok(());
        };
        self.tally.restored += told.steps.len();
        let kept: Vec<String> = told.steps.into_iter().filter_map(|it| it.kept_as).collect();
        if !kept.is_empty() && self.rng.random() {
            self.undo(cluster, &kept).await?;
        }
        Ok(())
    }

    async fn undo_any(&mut self, cluster: usize) -> Result<(), String> {
        let kept = Vec::from_iter(self.clusters[cluster].state.kept.keys().cloned());
        match kept.choose(&mut self.rng) {
            Some(name) => self.undo(cluster, std::slice::from_ref(name)).await,
            None => Ok(()),
        }
    }

    async fn undo(&mut self, cluster: usize, kept: &[String]) -> Result<(), String> {
        let told = self.system.undo(cluster, kept).await;
        self.diary
            .push(format!("{cluster}: undo {kept:?}: {told:?}"));
        let told = told.map_err(|why| format!("a restore cannot be undone: {why}"))?;
        let after = self.system.look(cluster).await;
        self.judge(cluster).undo(kept, &told, &after)?;
        self.tally.undone += 1;
        self.look_at(cluster).await;
        Ok(())
    }

    async fn undelete(&mut self, cluster: usize) -> Result<(), String> {
        let state = &self.clusters[cluster].state;
        let name = moves::keyspace_of(&mut self.rng, state);
        let group = state.keyspaces[&name].group;
        let has_group = |it: &&Moment| {
            it.keyspace(cluster, &name)
                .is_some_and(|it| it.group == group)
        };
        let moments: Vec<&Moment> = self.moments.iter().filter(has_group).collect();
        let time_ms = moments.choose(&mut self.rng).unwrap().time_ms;
        let request = Request {
            keyspace: Some(name.clone()),
            at: At::Time(time_ms),
            ..Request::default()
        };
        let old_values = self.rng.random();
        let done = self.system.undelete(cluster, &request, old_values).await;
        self.diary.push(format!(
            "{cluster}: undelete {name} at {time_ms}; old values: {old_values}: {done:?}"
        ));
        let after = self.system.look(cluster).await;
        let judge = self.judge(cluster);
        match done {
            Ok(()) => judge.undeletion(&name, time_ms, old_values, &after)?,
            Err(_) => judge.refusal(&after)?,
        }
        self.tally.undeleted += usize::from(done.is_ok());
        self.look_at(cluster).await;
        Ok(())
    }
}
