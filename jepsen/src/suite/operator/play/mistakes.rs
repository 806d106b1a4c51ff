//! Mistakes with disks and addresses. The real cluster must survive any sequence of them:
//!
//! - No copy of a node, and no node of another cluster, interrupts a working quorum.
//! - No second cluster serves beside a quorum that can reach it.
//! - With all right disks back, every node serves every acknowledged write.
//!
//! A machine's *right* disk holds its membership in the real cluster. At first, that is its original disk. If the
//! machine joins again on another disk, that one becomes the right one, and the original is an old copy.

mod watch;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context, bail};
use holdfast_client::proto::v1::Roster;
use tokio::time::sleep;

use self::watch::State;
use super::{PATIENCE, POLL_INTERVAL, Play};
use crate::{
    cluster::process::Process,
    suite::operator::{
        clients::ROOT,
        plan::{Action, Mistake},
        promise::Promise,
        site::{Site, copy_dir},
        view::Placement,
    },
};

/// The disks of each machine and the clones, from the first mistake until the right disks are back.
pub(super) struct Mistakes {
    disks: Vec<Disks>,
    clones: Vec<Process>,
    cluster_id: u64,
}

#[derive(Clone, Default)]
struct Disks {
    right: PathBuf,
    old: PathBuf,
    foreign: Option<PathBuf>,
    /// The wrong disks that the machine has started with, oldest first.
    previous: Vec<PathBuf>,
}

/// The random id of a disk, and the members that it knows.
struct Label {
    incarnation: u64,
    roster: Roster,
}

impl Label {
    fn read(disk: &Path) -> Option<Self> {
        let text = fs::read(disk.join("identity.json")).ok()?;
        let mut identity: serde_json::Value = serde_json::from_slice(&text).ok()?;
        Some(Self {
            incarnation: identity["incarnation"].as_u64()?,
            roster: serde_json::from_value(identity["roster"].take()).ok()?,
        })
    }
}

impl Play<'_> {
    pub(super) async fn mistake(&mut self, mistake: Mistake, bits: u8) -> anyhow::Result<()> {
        let mut mistakes = match self.mistakes.take() {
            Some(mistakes) => mistakes,
            None => self.copy_disks().await?,
        };
        self.count("mistakes with disks");
        let mut machines = self.site.members();
        machines.retain(|at| bits & (1 << at) != 0);
        match mistake {
            Mistake::LiveClone | Mistake::CloneWithSameUrls | Mistake::OldClone => {
                self.start_clones(&mut mistakes, mistake, &machines).await?;
            }
            _ => {
                self.change_machines(&mut mistakes, mistake, &machines)
                    .await?
            }
        }
        self.mistakes = Some(mistakes);
        Ok(())
    }

    /// Copies all disks while the cluster is stopped, and lets the cluster go on from there.
    async fn copy_disks(&mut self) -> anyhow::Result<Mistakes> {
        let begun = Instant::now();
        while !self.all_disks_list_all_machines() {
            anyhow::ensure!(
                begun.elapsed() < PATIENCE,
                "the nodes do not record their members"
            );
            sleep(POLL_INTERVAL).await;
        }
        self.site.stop_all();
        let mut disks = Vec::new();
        for at in self.site.members() {
            let right = self.site.machines[at].disk.clone();
            let old = self.copy_disk(&right)?;
            disks.push(Disks {
                right,
                old,
                ..Disks::default()
            });
        }
        // Now, because two clusters at once need twice the cores.
        let mut actions = self.plan.steps.iter().map(|step| &step.action);
        if actions.any(|it| matches!(it, Action::Mistake(Mistake::Foreign, _))) {
            self.make_foreign_disks(&mut disks).await?;
        }
        let label = Label::read(&disks[0].right).context("a disk has no label")?;
        self.site.start_all()?;
        self.until_all_serve().await?;
        self.check_unchanged().await?;
        Ok(Mistakes {
            disks,
            clones: Vec::new(),
            cluster_id: label.roster.cluster_id,
        })
    }

    fn all_disks_list_all_machines(&self) -> bool {
        let machines = &self.site.machines;
        let lists_all = |label: Label| label.roster.members.len() >= machines.len();
        machines
            .iter()
            .all(|it| Label::read(&it.disk).is_some_and(lists_all))
    }

    fn copy_disk(&mut self, disk: &Path) -> anyhow::Result<PathBuf> {
        let copy = self.new_path("disk");
        copy_dir(disk, &copy)?;
        Ok(copy)
    }

    /// Runs another cluster with the same name and layout, to get its disks.
    async fn make_foreign_disks(&mut self, disks: &mut [Disks]) -> anyhow::Result<()> {
        let dir = self.new_path("foreign");
        let mut site = Site::new(self.programs, self.plan, &dir, &self.site.share)?;
        for &zone in self.plan.set_up.joiners {
            site.add(zone, "full");
        }
        site.start_all()?;
        let begun = Instant::now();
        for at in site.members() {
            let way = self.clients.ways.to(site.address_of(at), ROOT);
            while way.put("foreign", "").await.is_err() {
                anyhow::ensure!(
                    begun.elapsed() < PATIENCE,
                    "the foreign cluster does not serve"
                );
                sleep(POLL_INTERVAL).await;
            }
            disks[at].foreign = Some(site.machines[at].disk.clone());
        }
        Ok(())
    }

    async fn change_machines(
        &mut self,
        mistakes: &mut Mistakes,
        mistake: Mistake,
        machines: &[usize],
    ) -> anyhow::Result<()> {
        machines.iter().for_each(|at| self.site.stop(*at));
        self.find_right_disks(mistakes)?;
        let mut mounts = Vec::new();
        for (index, &at) in machines.iter().enumerate() {
            let next = machines[(index + 1) % machines.len()];
            mounts.push((at, self.choose_disk(mistakes, mistake, at, next)?));
        }
        // A machine whose disk goes to another one is left with an empty disk.
        for other in self
            .site
            .members()
            .into_iter()
            .filter(|it| !machines.contains(it))
        {
            if mounts
                .iter()
                .any(|(_, disk)| *disk == self.site.machines[other].disk)
            {
                self.site.stop(other);
                mounts.push((
                    other,
                    self.choose_disk(mistakes, Mistake::Empty, other, other)?,
                ));
            }
        }
        let quorum = self.working_quorum(mistakes).await;
        let changed: Vec<usize> = mounts.iter().map(|(at, _)| *at).collect();
        for (at, disk) in mounts {
            self.mount(at, disk)?;
        }
        self.watch(mistakes, &changed, &quorum).await
    }

    fn mount(&mut self, at: usize, disk: PathBuf) -> anyhow::Result<()> {
        self.note(&format!("node-{} starts with {}", at + 1, disk.display()));
        self.site.machines[at].disk = disk;
        self.site.start(at)
    }

    fn choose_disk(
        &mut self,
        mistakes: &mut Mistakes,
        mistake: Mistake,
        at: usize,
        next: usize,
    ) -> anyhow::Result<PathBuf> {
        let (disks, had) = (&mistakes.disks[at], self.site.machines[at].disk.clone());
        let is_wrong = |disk: &&PathBuf| **disk != disks.right && **disk != had;
        let previous = disks.previous.iter().rfind(is_wrong).cloned();
        let disk = match (mistake, previous, &disks.foreign) {
            (Mistake::PutBack, ..) => return Ok(disks.right.clone()),
            (Mistake::Swap, ..) => return Ok(mistakes.disks[next].right.clone()),
            (Mistake::Move, ..) => {
                self.site.machines[at].host = self.site.take_host();
                return Ok(had);
            }
            (Mistake::Previous, Some(previous), _) => previous,
            (Mistake::Old, ..) => self.copy_disk(&disks.old)?,
            (Mistake::Foreign, _, Some(foreign)) => self.copy_disk(foreign)?,
            _ => self.new_path("disk"),
        };
        mistakes.disks[at].previous.push(disk.clone());
        Ok(disk)
    }

    /// Starts a clone of each of these machines that is in a working quorum. The clones run until the next ones start.
    async fn start_clones(
        &mut self,
        mistakes: &mut Mistakes,
        mistake: Mistake,
        machines: &[usize],
    ) -> anyhow::Result<()> {
        mistakes.clones.clear();
        self.find_right_disks(mistakes)?;
        let quorum = self.working_quorum(mistakes).await;
        let originals: Vec<usize> = machines
            .iter()
            .copied()
            .filter(|it| quorum.contains(it))
            .collect();
        let mut hosts = self.site.hosts();
        originals
            .iter()
            .for_each(|at| hosts[*at] = self.site.take_host());
        let (mut launches, mut knows_a_machine) = (Vec::new(), originals.len() < quorum.len());
        for &at in &originals {
            let disk = self.new_path("clone");
            let machine = &self.site.machines[at];
            match (mistake, &machine.process) {
                (Mistake::OldClone, _) | (_, None) => copy_dir(&mistakes.disks[at].old, &disk)?,
                (_, Some(process)) => {
                    process.pause().await?;
                    copy_dir(&machine.disk, &disk)?;
                    process.resume()?;
                }
            }
            let roster = Label::read(&disk).context("a clone has no label")?.roster;
            let is_listed = |at: usize| roster.nodes().any(|it| it.peer_url == self.peer_url(at));
            knows_a_machine |= self.site.members().into_iter().any(is_listed);
            let advertised = if mistake == Mistake::CloneWithSameUrls {
                self.site.hosts()
            } else {
                hosts.clone()
            };
            launches.push(
                self.site
                    .launch(self.site.identity(at, &advertised), hosts[at], &disk),
            );
        }
        for launch in &launches {
            mistakes.clones.push(Process::spawn(launch)?);
        }
        // If every machine has moved since the copies were made, the clones cannot find the real cluster.
        for (clone, at) in mistakes
            .clones
            .iter()
            .zip(originals)
            .filter(|_| knows_a_machine)
        {
            let (address, begun) = (self.site.client_address(hosts[at]), Instant::now());
            while clone.is_running() {
                match self.state_at(address).await {
                    State::StaysOut(_) => break,
                    State::ServesOtherData => {
                        let how = "a clone serves without acknowledged writes".to_owned();
                        self.clients.findings.broke(Promise::WritesStay, how);
                        break;
                    }
                    _ if begun.elapsed() > PATIENCE => {
                        let how = "a clone does not stay out".to_owned();
                        return self.give_up(Promise::SurvivalStays, how);
                    }
                    _ => sleep(POLL_INTERVAL).await,
                }
            }
        }
        self.watch(mistakes, &[], &quorum).await
    }

    /// Finds the disk that holds each machine's membership, which a new member id changes. Returns the newest roster.
    fn find_right_disks(&mut self, mistakes: &mut Mistakes) -> anyhow::Result<Roster> {
        loop {
            let labels = mistakes
                .disks
                .iter()
                .filter_map(|it| Label::read(&it.right));
            let rosters: Vec<Roster> = labels.map(|label| label.roster).collect();
            if rosters
                .iter()
                .any(|it| it.cluster_id != mistakes.cluster_id)
            {
                let how = "a right disk has given way to another cluster";
                self.clients
                    .findings
                    .broke(Promise::WritesStay, how.to_owned());
                bail!(how);
            }
            let roster = rosters.into_iter().max_by_key(|it| it.version);
            let roster = roster.context("no right disk has a label")?;
            let member_of = |disk: &PathBuf| {
                let incarnation = Label::read(disk)?.incarnation;
                let mut members = roster.members.iter();
                Some(members.find(|it| it.incarnation == incarnation)?.id)
            };
            let mut has_changed = false;
            for disks in &mut mistakes.disks {
                let present = member_of(&disks.right);
                let healed = disks.previous.iter().find(|it| member_of(it) > present);
                if let Some(healed) = healed.cloned() {
                    disks
                        .previous
                        .push(std::mem::replace(&mut disks.right, healed));
                    has_changed = true;
                }
            }
            if !has_changed {
                return Ok(roster);
            }
        }
    }

    /// Ends a sequence of mistakes, and checks that every machine serves every acknowledged write.
    pub(super) async fn put_right_disks_back(&mut self) -> anyhow::Result<()> {
        let Some(mut mistakes) = self.mistakes.take() else {
            return Ok(());
        };
        self.find_right_disks(&mut mistakes)?;
        let (right, mut wrong) = (self.with_right_disk(&mistakes), self.site.members());
        wrong.retain(|at| !right.contains(at));
        wrong.iter().for_each(|at| self.site.stop(*at));
        let roster = self.find_right_disks(&mut mistakes)?;
        for at in wrong {
            self.mount(at, mistakes.disks[at].right.clone())?;
        }
        for at in self.site.members() {
            // The node was killed before it had stored its new member id, and has moved since. It advises `--join`.
            let (name, label) = (
                self.site.machines[at].name(),
                Label::read(&mistakes.disks[at].right),
            );
            let member = roster.members.iter().rfind(|it| it.name == name).zip(label);
            if member.is_some_and(|(it, label)| {
                it.incarnation != label.incarnation && it.peer_url != self.peer_url(at)
            }) {
                self.site.stop(at);
                self.site.machines[at].is_founder = false;
                let disk = self.new_path("disk");
                self.mount(at, disk)?;
            }
        }
        self.until_all_serve().await?;
        self.choose_nodes(0)?;
        self.view.placement = Placement::default();
        self.check_unchanged().await
    }
}
