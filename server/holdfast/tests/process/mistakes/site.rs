//! Simulates an operator's mistakes on real processes. Checks that no quorum is interrupted and no write is lost.
//!
//! A machine's *right* directory holds its membership in the real cluster. At first, that is its original directory. If
//! the machine rejoins on another directory, that one becomes its right directory, and the original is an old copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant, UNIX_EPOCH},
};

use futures_util::future::join_all;
use holdfast_proto::v1::{DrainMemberRequest, Roster};
use rand::{SeedableRng, rngs::StdRng};
use serde_json::Value;

use super::{
    machines::{Addresses, Label, Process, State, name},
    plan::{Mistake, Shape},
};
use crate::{
    crashes::steps::until_ok,
    harness::{PATIENCE, POLL_INTERVAL, Workdir, copy_dir, copy_live_dir, until},
};

/// How long the remaining nodes get to show that they are a working quorum.
const FAILOVER_MAX: Duration = Duration::from_secs(2);
/// How long the test observes nodes that neither serve nor report a reason. Such nodes may correctly wait forever.
const WATCHED_MAX: Duration = Duration::from_secs(4);
/// After this time, a node's refusal to vote and serve counts as final. A node that can rejoin does so sooner.
const REASON_LASTS: Duration = Duration::from_millis(1_500);

/// The directories that belong to one machine.
#[derive(Default)]
struct Disks {
    right: PathBuf,
    old: PathBuf,
    /// The wrong data directories, such as old copies, that the machine has been started with. Oldest first.
    previous: Vec<PathBuf>,
}

pub struct Site {
    processes: Vec<Option<Process>>,
    clones: Vec<Process>,
    disks: Vec<Disks>,
    addresses: Addresses,
    shape: Shape,
    real_id: u64,
    acknowledged: BTreeSet<String>,
    /// The last number used to make a key or a directory name unique.
    counter: u64,
    rng: StdRng,
    /// Declared last, so that the directory is deleted after the processes are killed.
    workdir: Workdir,
}

impl Site {
    /// Starts the cluster under test.
    pub async fn build(rng: &mut StdRng, shape: Shape) -> Self {
        let mut site = Self {
            processes: (0..shape.machines).map(|_| None).collect(),
            clones: Vec::new(),
            disks: (0..shape.machines).map(|_| Disks::default()).collect(),
            addresses: Addresses::new(rng, shape.machines),
            shape,
            real_id: 0,
            acknowledged: BTreeSet::new(),
            counter: 0,
            rng: StdRng::from_rng(rng),
            workdir: Workdir::new(),
        };
        site.found().await;
        site.stop(&site.all());
        for machine in site.all() {
            site.disks[machine].old = site.copy(machine, "old", site.disks[machine].right.clone());
            site.start(machine, site.disks[machine].right.clone());
        }
        if shape.are_founders_drained {
            site.drain_founders().await;
        }
        site.until_all_serve_the_real_cluster().await;
        site.until_settled().await;
        site.must_write().await;
        site
    }

    async fn found(&mut self) {
        for machine in self.all() {
            self.disks[machine].right = self.new_dir(machine, "volume");
            self.start(machine, self.disks[machine].right.clone());
        }
        self.until_all_serve_the_real_cluster().await;
        self.until_settled().await;
        self.real_id = self.cluster_id_on(0);
        self.must_write().await;
    }

    async fn drain_founders(&self) {
        for id in 1..=self.shape.founders as u64 {
            until_ok("a founder is drained", async || {
                let request = DrainMemberRequest {
                    id,
                    force: true,
                    ..DrainMemberRequest::default()
                };
                self.process(0).0.membership().drain_member(request).await
            })
            .await;
        }
    }

    /// Waits until no replica moves, and the roster in every data directory lists every machine.
    pub async fn until_settled(&self) {
        until("the cluster settles", PATIENCE, async || {
            let listed = self.process(0).0.members().await?;
            let is_listed = |machine: usize| {
                let roster = Label::read(&self.process(machine).dir()).map(|it| it.roster);
                let names =
                    |roster: &Roster, other| roster.nodes().any(|it| it.name == name(other));
                roster.is_some_and(|roster| self.all().iter().all(|other| names(&roster, *other)))
            };
            let is_done = listed.is_settled && self.all().into_iter().all(is_listed);
            is_done.then_some(()).ok_or(format!("{listed:?}"))
        })
        .await;
    }

    /// Waits until each member has recorded the current boot (process run) of every peer. Until then, a member cannot
    /// detect a rolled-back peer, and stays out if that peer rejects it.
    pub async fn until_runs_are_recorded(&self) {
        until("the members record each other", PATIENCE, async || {
            let mut records = Vec::new();
            for machine in self.all() {
                let text = fs::read(self.process(machine).dir().join("peers.json")).unwrap();
                let peers: BTreeMap<u64, Value> = serde_json::from_slice(&text).unwrap();
                records.extend(peers.into_values());
            }
            // All machines were started equally often, so all current boots have the same number.
            let newest = records
                .iter()
                .map(|it| it["asked"]["number"].as_u64())
                .max();
            let is_current = |it: &Value| Some(it["session"]["number"].as_u64()) == newest;
            let is_done = records.iter().all(is_current);
            is_done.then_some(()).ok_or(format!("{records:?}"))
        })
        .await;
    }

    /// Applies a mistake to these machines. Checks that any working quorum keeps serving, without a second cluster.
    pub async fn play(&mut self, mistake: Mistake, machines: &[usize]) {
        if matches!(
            mistake,
            Mistake::LiveClone | Mistake::CloneWithSameUrls | Mistake::OldClone
        ) {
            return self.start_clones(mistake, machines).await;
        }
        if mistake == Mistake::ExchangeAddresses {
            self.addresses.rotate(machines);
        }
        if mistake == Mistake::RollBack {
            for machine in self.all() {
                self.disks[machine].old = self.snapshot(machine, "snapshot");
            }
            self.must_write().await;
            self.must_write().await;
        }
        let mounted: Vec<PathBuf> = self.all().iter().map(|m| self.process(*m).dir()).collect();
        self.stop(machines);
        self.find_right_directories();
        let mut mounts = Vec::new();
        for (at, &machine) in machines.iter().enumerate() {
            let next = machines[(at + 1) % machines.len()];
            mounts.push((machine, self.choose(mistake, machine, next)));
        }
        // If the directory is taken from another machine, that machine is left with an empty directory.
        for other in self.all().into_iter().filter(|it| !machines.contains(it)) {
            if mounts.iter().any(|(_, dir)| *dir == mounted[other]) {
                self.stop(&[other]);
                mounts.push((other, self.new_dir(other, "empty")));
            }
        }
        let quorum = self.working_quorum().await;
        let changed: Vec<usize> = mounts.iter().map(|(machine, _)| *machine).collect();
        for (machine, dir) in mounts {
            self.start(machine, dir);
        }
        self.watch(&changed, &quorum).await;
    }

    /// Returns the data directory that `machine` starts with after the operator's `mistake`, such as an old copy.
    fn choose(&mut self, mistake: Mistake, machine: usize, next: usize) -> PathBuf {
        let disks = &self.disks[machine];
        let dir = match mistake {
            Mistake::PutBack | Mistake::ExchangeAddresses => return disks.right.clone(),
            Mistake::Swap => return self.disks[next].right.clone(),
            Mistake::Old | Mistake::RollBack => self.copy(machine, "old", disks.old.clone()),
            _ => self.new_dir(machine, "empty"),
        };
        self.disks[machine].previous.push(dir.clone());
        dir
    }

    /// Starts a clone of each given machine that is in a working quorum. The clones run until this is called again.
    async fn start_clones(&mut self, mistake: Mistake, machines: &[usize]) {
        self.clones.clear();
        self.find_right_directories();
        let quorum = self.working_quorum().await;
        let originals = machines.iter().filter(|machine| quorum.contains(machine));
        let originals: Vec<usize> = originals.copied().collect();
        let mut addresses = self.addresses.clone();
        for &machine in &originals {
            addresses.change(&mut self.rng, machine);
        }
        let mut configs = Vec::new();
        for machine in originals {
            let dir = if mistake == Mistake::OldClone {
                self.copy(machine, "clone", self.disks[machine].old.clone())
            } else {
                self.snapshot(machine, "clone")
            };
            let mut config = addresses.config(self.shape, machine, &dir);
            let original = &self.process(machine).0;
            if mistake == Mistake::CloneWithSameUrls {
                config.cluster = original.config.cluster.clone();
                config.node.advertise_peer_url = original.peer_url();
                config.node.advertise_client_url = original.client_url();
            }
            configs.push(config);
        }
        // Old copies know only old addresses. If every machine has moved, and the clones' settings name no working
        // member either, the clones cannot reach the real cluster.
        let is_cut_off = configs.len() == quorum.len()
            && !configs
                .iter()
                .any(|it| self.knows_a_machine(&it.node.data_dir));
        self.clones.extend(configs.into_iter().map(Process::start));
        for clone in self.clones.iter_mut().filter(|_| !is_cut_off) {
            until("a clone stays out", PATIENCE, async || {
                match clone.state().await {
                    // If a clone serves a read before the cluster rejects the clone, the result must be correct.
                    State::Serves(keys) => {
                        assert!(keys.is_superset(&self.acknowledged), "{keys:?}");
                        Err(format!("the clone {:?} serves", clone.dir()))
                    }
                    State::Waits(why) => Err(why),
                    State::StaysOut(_) | State::Ended => Ok(()),
                }
            })
            .await;
        }
        self.watch(&[], &quorum).await;
    }

    /// Returns whether a directory lists the current peer address of any machine.
    fn knows_a_machine(&self, dir: &Path) -> bool {
        let roster = Label::read(dir).expect("a clone has a label").roster;
        let is_listed = |url| roster.nodes().any(|member| member.peer_url == url);
        (0..self.shape.machines).any(|machine| is_listed(self.addresses.peer_url(machine)))
    }

    /// Returns the machines that serve the real cluster, or none if that cluster accepts no write.
    async fn working_quorum(&mut self) -> Vec<usize> {
        let begun = Instant::now();
        while !self.write().await {
            if begun.elapsed() > FAILOVER_MAX || self.with_right_directory().is_empty() {
                return Vec::new();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (states, mut machines) = (self.states().await, self.with_right_directory());
        machines.retain(|machine| matches!(states[*machine], State::Serves(_)));
        machines
    }

    /// Waits until the `changed` machines serve or refuse to take part. The machines in `quorum` must keep working.
    async fn watch(&mut self, changed: &[usize], quorum: &[usize]) {
        let begun = Instant::now();
        loop {
            let states = self.states().await;
            for &machine in quorum {
                let state = &states[machine];
                let is_interrupted = matches!(state, State::StaysOut(_) | State::Ended);
                assert!(
                    !is_interrupted,
                    "machine {machine} was interrupted: {state:?}"
                );
            }
            self.check_second_clusters(&states, !quorum.is_empty())
                .await;
            let has_outcome = |machine: &usize| match states[*machine] {
                State::Serves(_) | State::Ended => true,
                State::StaysOut(_) => begun.elapsed() > REASON_LASTS,
                State::Waits(_) => false,
            };
            if changed.iter().all(has_outcome) || begun.elapsed() > WATCHED_MAX {
                break;
            }
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
        if !quorum.is_empty() {
            self.must_write().await;
        }
    }

    /// Fails if a second cluster serves where the real one can reach it. Otherwise writes to the second cluster.
    async fn check_second_clusters(&mut self, states: &[State], had_quorum: bool) {
        let mut strangers = self.all();
        strangers.retain(|machine| self.serves_other_data(&states[*machine]));
        let Some(&stranger) = strangers.first() else {
            return;
        };
        let roster = self.find_right_directories();
        let right = self.with_right_directory();
        let lost = strangers.iter().find(|machine| right.contains(machine));
        assert_eq!(lost, None, "a right directory lacks acknowledged writes");
        // The second cluster may also include machines that do not serve clients.
        let can_reach = |machine: &usize| {
            let url = self.addresses.peer_url(*machine);
            right.contains(machine) || roster.nodes().any(|member| member.peer_url == url)
        };
        let serves = |machine: &usize| matches!(states[*machine], State::Serves(_));
        let is_beside = had_quorum || right.iter().any(serves);
        assert!(
            !(is_beside && self.all().iter().all(can_reach)),
            "machines {strangers:?} serve a second cluster beside the real one"
        );
        self.process(stranger).put("stray").await;
    }

    fn serves_other_data(&self, state: &State) -> bool {
        matches!(state, State::Serves(keys) if !keys.is_superset(&self.acknowledged))
    }

    /// Updates which directory holds each machine's membership, as a rejoin changes that. Returns the newest roster.
    fn find_right_directories(&mut self) -> Roster {
        loop {
            let labels = self.disks.iter().map(|disks| Label::read(&disks.right));
            let rosters = labels.map(|label| label.expect("a right directory has a label").roster);
            let rosters: Vec<Roster> = rosters.collect();
            let is_real = rosters.iter().all(|it| it.cluster_id == self.real_id);
            assert!(is_real, "a real directory gave way to another cluster");
            let roster = rosters.into_iter().max_by_key(|it| it.version).unwrap();
            let mut has_changed = false;
            for disks in &mut self.disks {
                let member_of = |dir: &PathBuf| {
                    let incarnation = Label::read(dir)?.incarnation;
                    let member = roster
                        .members
                        .iter()
                        .find(|it| it.incarnation == incarnation);
                    member.map(|member| member.id)
                };
                let present = member_of(&disks.right);
                let is_later = |dir: &&PathBuf| member_of(dir) > present;
                if let Some(healed) = disks.previous.iter().find(is_later).cloned() {
                    let former = std::mem::replace(&mut disks.right, healed);
                    disks.previous.push(former);
                    has_changed = true;
                }
            }
            if !has_changed {
                return roster;
            }
        }
    }

    /// Gives every machine its real data directory back, and checks that all machines serve every acknowledged write.
    pub async fn finish(mut self) {
        self.find_right_directories();
        let right = self.with_right_directory();
        let mut wrong = self.all();
        wrong.retain(|it| !right.contains(it));
        self.stop(&wrong);
        let roster = self.find_right_directories();
        for machine in wrong {
            self.start(machine, self.disks[machine].right.clone());
        }
        for machine in self.all() {
            if self.is_replaced_and_moved(machine, &roster) {
                self.join_with_empty_directory(machine).await;
            }
        }
        self.until_all_serve_the_real_cluster().await;
        self.must_write().await;
        self.until_all_serve_the_real_cluster().await;
    }

    /// Returns whether the cluster knows neither the directory nor the address of a machine. That happens if a node is
    /// killed before it has stored its new member id, and then moves.
    fn is_replaced_and_moved(&self, machine: usize, roster: &Roster) -> bool {
        let label = Label::read(&self.disks[machine].right).unwrap();
        let members = roster.members.iter().filter(|it| it.name == name(machine));
        members.max_by_key(|it| it.id).is_some_and(|member| {
            member.incarnation != label.incarnation
                && member.peer_url != self.addresses.peer_url(machine)
        })
    }

    /// Waits until the node advises `--join` and an empty directory, and follows that advice.
    async fn join_with_empty_directory(&mut self, machine: usize) {
        self.until_stays_out(machine, "start it with --join").await;
        self.stop(&[machine]);
        self.disks[machine].right = self.new_dir(machine, "volume");
        let no_founder = Shape {
            founders: 0,
            ..self.shape
        };
        let config = (self.addresses).config(no_founder, machine, &self.disks[machine].right);
        self.processes[machine] = Some(Process::start(config));
    }

    /// Starts the machine at a new address with its original directory. Its later directories are lost.
    pub fn move_with_original_directory(&mut self, machine: usize) {
        self.stop(&[machine]);
        self.disks[machine].previous.clear();
        self.addresses.change(&mut self.rng, machine);
        self.start(machine, self.disks[machine].right.clone());
    }

    pub async fn until_all_serve_the_real_cluster(&mut self) {
        until("all machines serve", PATIENCE, async || {
            let states = self.states().await;
            for (machine, state) in states.iter().enumerate() {
                assert!(
                    !self.serves_other_data(state),
                    "machine {machine} lacks some of {:?}: {state:?}",
                    self.acknowledged
                );
            }
            let serves = |state: &State| matches!(state, State::Serves(_));
            let all_serve = states.iter().all(serves);
            all_serve.then_some(()).ok_or(format!("{states:#?}"))
        })
        .await;
    }

    /// Waits until the machine refuses to take part with a message that contains `reason`. Returns the whole message.
    pub async fn until_stays_out(&mut self, machine: usize, reason: &str) -> String {
        let process = self.processes[machine].as_mut().unwrap();
        until("a machine stays out", PATIENCE, async || {
            match process.state().await {
                State::StaysOut(why) if why.contains(reason) => Ok(why),
                state => Err(format!("{state:?}")),
            }
        })
        .await
    }

    /// Writes to the real cluster for a while, and checks that none of these machines leaves it.
    pub async fn keep_serving(&mut self, machines: &[usize]) {
        self.must_write().await;
        let begun = Instant::now();
        while begun.elapsed() < WATCHED_MAX {
            self.write().await;
            let states = self.states().await;
            let has_left = |machine: &usize| matches!(states[*machine], State::StaysOut(_));
            assert!(!machines.iter().any(has_left), "{states:#?}");
        }
    }

    pub async fn write_to_second_cluster(&self, machine: usize, writes: usize) {
        for _ in 0..writes {
            until("a write", PATIENCE, async || {
                let is_acknowledged = self.process(machine).put("stray").await;
                is_acknowledged.then_some(()).ok_or(String::new())
            })
            .await;
        }
    }

    pub fn cluster_id_on(&self, machine: usize) -> u64 {
        let label = Label::read(&self.process(machine).dir());
        label.unwrap().roster.cluster_id
    }

    pub fn log_of(&self, machine: usize) -> String {
        self.process(machine).0.log()
    }

    /// Writes a new key through each machine that runs on its real data directory. Returns whether any put succeeded.
    async fn write(&mut self) -> bool {
        self.counter += 1;
        let key = format!("key-{}", self.counter);
        let machines = self.with_right_directory();
        let puts = machines
            .iter()
            .map(|machine| self.process(*machine).put(&key));
        let is_acknowledged = join_all(puts).await.contains(&true);
        self.acknowledged.extend(is_acknowledged.then_some(key));
        is_acknowledged
    }

    async fn must_write(&mut self) {
        until("the real cluster takes a write", PATIENCE, async || {
            self.write().await.then_some(()).ok_or(String::new())
        })
        .await;
    }

    async fn states(&mut self) -> Vec<State> {
        let states = self
            .processes
            .iter_mut()
            .map(async |process| match process {
                Some(process) => process.state().await,
                None => State::Ended,
            });
        join_all(states).await
    }

    fn all(&self) -> Vec<usize> {
        (0..self.shape.machines).collect()
    }

    fn with_right_directory(&self) -> Vec<usize> {
        let has_it = |machine: &usize| {
            let process = self.processes[*machine].as_ref();
            process.is_some_and(|process| process.dir() == self.disks[*machine].right)
        };
        self.all().into_iter().filter(has_it).collect()
    }

    fn process(&self, machine: usize) -> &Process {
        self.processes[machine].as_ref().expect("the machine runs")
    }

    fn start(&mut self, machine: usize, dir: PathBuf) {
        self.note(format!("machine {machine} starts with {dir:?}"));
        let config = self.addresses.config(self.shape, machine, &dir);
        self.processes[machine] = Some(Process::start(config));
    }

    /// Kills the processes, as a loss of power does.
    fn stop(&mut self, machines: &[usize]) {
        self.note(format!("machines {machines:?} stop"));
        for &machine in machines {
            self.processes[machine] = None;
        }
    }

    /// Adds a line to `steps.txt`, which a failed test keeps. The minutes and seconds match the nodes' logs.
    fn note(&self, step: String) {
        let path = self.workdir.path().join("steps.txt");
        let since_1970 = UNIX_EPOCH.elapsed().unwrap();
        let now = format!(
            "{:02}:{:06.3}",
            since_1970.as_secs() / 60 % 60,
            since_1970.as_secs_f64() % 60.0
        );
        let before = fs::read_to_string(&path).unwrap_or_default();
        fs::write(path, format!("{before}{now} {step}\n")).unwrap();
    }

    fn new_dir(&mut self, machine: usize, kind: &str) -> PathBuf {
        self.counter += 1;
        let dir = format!("{}-{kind}-{}", name(machine), self.counter);
        self.workdir.path().join(dir)
    }

    /// Copies the directory of a running machine at one moment, as a snapshot of its disk does.
    fn snapshot(&mut self, machine: usize, kind: &str) -> PathBuf {
        let dir = self.new_dir(machine, kind);
        let original = &self.process(machine).0;
        original.pause();
        copy_live_dir(original.data_dir(), &dir);
        original.resume();
        dir
    }

    fn copy(&mut self, machine: usize, kind: &str, from: PathBuf) -> PathBuf {
        let dir = self.new_dir(machine, kind);
        copy_dir(&from, &dir);
        dir
    }
}
