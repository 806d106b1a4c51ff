//! Plays one plan on real programs, and checks the promises after each step.
//!
//! ```text
//!   view ──▶ command, with clients beside it ──▶ view ──▶ model: keys and results
//!                                                           ──▶ locks ──▶ placement ──▶ watches and ways ──▶ rights
//! ```
//!
//! A broken promise does not end the run, so that one fault does not hide the others.

mod commands;
mod events;
mod founding;
mod mistakes;
mod voters;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use anyhow::bail;
use holdfast_client::proto::v1::MemberState;
use tokio::time::sleep;

use self::{events::Authority, mistakes::Mistakes};
use super::{
    callers::Callers,
    clients::{Clients, ROOT, ROOT_PASSWORD},
    model::{Model, Transition},
    plan::{Action, Intent, Plan, Step, Tool},
    promise::{Findings, Promise},
    site::Site,
    starvation::Delays,
    tools::{Ended, Outcome, Programs, words},
    view::{Placement, View},
};

/// How long a cluster may take to serve, after a step that leaves it a quorum.
const PATIENCE: Duration = Duration::from_secs(45);
/// A difference from the model counts only if it lasts this long, because a node may learn of a change late.
const DIFFERENCE_LASTS: Duration = Duration::from_secs(6);
/// How long the run waits for replicas to move. After that, it does not judge their places.
const SETTLING_TIME: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What one run has seen.
#[derive(Debug, Default)]
pub struct Played {
    pub findings: Findings,
    /// The index of the step after which each promise was broken. It is missing if the set-up broke it.
    pub broken_by: BTreeMap<Promise, usize>,
    /// How often each outcome and each twist took place.
    pub counts: BTreeMap<&'static str, usize>,
    /// Why the run has ended early.
    pub unknown: Option<String>,
}

struct Play<'a> {
    programs: &'a Programs,
    plan: &'a Plan,
    dir: PathBuf,
    site: Site,
    clients: Clients,
    callers: Callers,
    model: Model,
    /// The last view, with the writes that were acknowledged since.
    view: View,
    /// The machine that is cut off.
    cut: Option<usize>,
    /// The peer URLs of the members that were down when the step began.
    was_down: BTreeSet<String>,
    /// The delays of this thread when the step began.
    delays: Option<Delays>,
    /// When no command of [`Model::in_doubt`] can take effect any more.
    doubt_ends: Instant,
    authority: Authority,
    mistakes: Option<Mistakes>,
    /// The faults that `status --check` has reported. They are evidence only if it passes without them.
    reported_faults: usize,
    /// The broken promises for which `status --check` has run.
    checked: BTreeSet<Promise>,
    /// Makes the names of files unique.
    files: u32,
    counts: BTreeMap<&'static str, usize>,
    log: File,
}

/// Plays a plan in `dir`. The file `steps.txt` there has each command with its output.
pub async fn play(programs: &Programs, plan: &Plan, dir: &Path) -> Played {
    let mut played = Played::default();
    let ended = match Play::new(programs, plan, dir) {
        Ok(mut play) => {
            let ended = play.all(&mut played.broken_by).await;
            (played.findings, played.counts) = (play.clients.findings, play.counts);
            ended
        }
        Err(error) => Err(error),
    };
    played.unknown = ended.err().map(|error| format!("{error:#}"));
    played
}

impl<'a> Play<'a> {
    fn new(programs: &'a Programs, plan: &'a Plan, dir: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir.join("share/archive"))?;
        let dir = dir.canonicalize()?;
        Ok(Self {
            programs,
            plan,
            site: Site::new(programs, plan, &dir.join("cluster"), &dir.join("share"))?,
            clients: Clients::default(),
            callers: Callers::default(),
            model: Model::default(),
            view: View::default(),
            cut: None,
            delays: Delays::now(),
            was_down: BTreeSet::new(),
            doubt_ends: Instant::now(),
            authority: Authority::One,
            mistakes: None,
            reported_faults: 0,
            checked: BTreeSet::new(),
            files: 0,
            counts: BTreeMap::new(),
            log: File::create(dir.join("steps.txt"))?,
            dir,
        })
    }

    async fn all(&mut self, broken_by: &mut BTreeMap<Promise, usize>) -> anyhow::Result<()> {
        self.note(&self.plan.set_up.to_string());
        self.set_up().await?;
        let mut known: BTreeSet<Promise> = self.clients.findings.broken.keys().copied().collect();
        for (index, step) in self.plan.steps.iter().enumerate() {
            self.note(&format!("step {}: {step}", index + 1));
            let mut ended = self.step(step).await;
            if ended.is_ok() && index + 1 == self.plan.steps.len() {
                ended = self.put_right_disks_back().await;
            }
            for (promise, how) in self.clients.findings.broken.clone() {
                if known.insert(promise) {
                    self.note(&format!("{promise} is broken: {how}"));
                    broken_by.insert(promise, index);
                }
            }
            ended?;
        }
        if self.reported_faults > 0 {
            self.site.start_all()?;
            if self.status_becomes(true).await? {
                let findings = &mut self.clients.findings;
                findings.kept(Promise::CheckIsTrue, self.reported_faults);
            }
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> anyhow::Result<()> {
        if Instant::now() > self.doubt_ends {
            self.model.in_doubt.clear();
        }
        if !matches!(step.action, Action::Mistake(..)) {
            self.put_right_disks_back().await?;
        }
        self.delays = Delays::now();
        self.was_down = self.down(&self.view.placement);
        let is_restore = |it: &Intent| matches!(it, Intent::Restore(_));
        self.model.awaits_restore &=
            matches!(&step.action, Action::Run(it) if is_restore(&it.intent));
        match &step.action {
            Action::Run(command) => self.command(command, step.node).await,
            Action::Event(event) => self.event(event, step.node).await,
            Action::Mistake(mistake, machines) => self.mistake(*mistake, *machines).await,
        }
    }

    /// Adds a line to `steps.txt`. Its time matches the nodes' logs.
    fn note(&mut self, text: &str) {
        let now = humantime::format_rfc3339_millis(SystemTime::now());
        // The verdict does not depend on this file.
        let _ = writeln!(self.log, "{now} {}", text.trim_end());
    }

    fn count(&mut self, what: &'static str) {
        self.note(what);
        *self.counts.entry(what).or_default() += 1;
    }

    fn skip(&mut self) -> anyhow::Result<()> {
        self.count("skipped");
        Ok(())
    }

    fn new_path(&mut self, name: &str) -> PathBuf {
        self.files += 1;
        self.dir.join(format!("{name}-{}", self.files))
    }

    /// Returns the index of the member that a step's number selects.
    fn pick(&self, number: usize) -> usize {
        let members = self.site.members();
        members[number % members.len()]
    }

    fn peer_url(&self, at: usize) -> String {
        self.site.peer_url(self.site.machines[at].host)
    }

    /// Returns the peer URLs of the members that no running machine has.
    fn down(&self, placement: &Placement) -> BTreeSet<String> {
        let mut down: BTreeSet<String> = placement
            .members
            .iter()
            .map(|it| it.peer_url.clone())
            .collect();
        for at in self.site.members() {
            if self.site.machines[at].is_running() {
                down.remove(&self.peer_url(at));
            }
        }
        down
    }

    /// Tells the clients which nodes can serve them. `first` selects the one that they use.
    fn choose_nodes(&mut self, first: usize) -> anyhow::Result<()> {
        let mut nodes = self.site.members();
        nodes.retain(|at| {
            let member = self.view.placement.member_at(&self.peer_url(*at));
            let is_learner = member.is_some_and(|it| it.state == MemberState::Learner);
            self.site.machines[*at].is_running() && self.cut != Some(*at) && !is_learner
        });
        if nodes.is_empty() {
            bail!("no node runs; see the logs in {}", self.site.dir.display());
        }
        let first = first % nodes.len();
        nodes.rotate_left(first);
        self.clients.nodes = nodes.iter().map(|at| self.site.address_of(*at)).collect();
        Ok(())
    }

    /// Returns the flags with which root's tool reaches the node that clients use, or the one at `node`.
    fn access(&self, tool: Tool, node: Option<usize>) -> Vec<String> {
        let address = node.map_or(self.clients.nodes[0], |at| self.site.address_of(at));
        let scheme = self.site.scheme();
        let mut flags = match tool {
            Tool::Holdfast => return Vec::new(),
            Tool::Holdfastctl => words(&["--timeout=5s"]),
            Tool::Etcdctl => words(&["--dial-timeout=5s", "--command-timeout=5s"]),
        };
        flags.push(format!("--endpoints={scheme}://{address}"));
        flags.extend(self.credentials(""));
        flags
    }

    fn credentials(&self, prefix: &str) -> Vec<String> {
        if self.view.has_authentication() && !self.site.set_up.has_tls {
            return vec![format!("--{prefix}user={ROOT}:{ROOT_PASSWORD}")];
        }
        self.site.tls_flags(prefix)
    }

    /// Runs `holdfastctl` as root, for the harness's own needs.
    async fn ctl(&mut self, args: &[&str]) -> anyhow::Result<Ended> {
        let all = [self.access(Tool::Holdfastctl, None), words(args)].concat();
        let ended = self.programs.run(Tool::Holdfastctl, &all).await?;
        self.note(&format!("({} gives {:?})", args.join(" "), ended.code));
        Ok(ended)
    }

    /// Reads the cluster. Fails if it does not serve in time.
    async fn look(&mut self) -> anyhow::Result<View> {
        let begun = Instant::now();
        loop {
            let status = match View::read(&self.clients.root(), &self.view).await {
                Ok(view) => return Ok(view),
                Err(status) => status,
            };
            if begun.elapsed() > PATIENCE {
                let how = format!("the cluster does not serve: {}", status.message());
                return self.give_up(Promise::SurvivalStays, how);
            }
            sleep(POLL_INTERVAL).await;
            self.clients.recover().await;
        }
    }

    /// Ends the run after a timeout. That breaks the promise, unless the machine is starved or no step has run.
    fn give_up<T>(&mut self, promise: Promise, how: String) -> anyhow::Result<T> {
        if Delays::has_starved_since(self.delays) {
            bail!("{how}, and this machine is starved");
        }
        if !self.view.keyspaces.is_empty() {
            self.clients.findings.broke(promise, how.clone());
        }
        bail!(how)
    }

    /// Checks the promises after a step that is no command.
    async fn check_unchanged(&mut self) -> anyhow::Result<()> {
        self.check(&Intent::Other, Outcome::Done, "", "").await
    }

    /// Checks all promises after a step, and takes the step into the model. `node` is the peer URL of the step's node.
    async fn check(
        &mut self,
        intent: &Intent,
        outcome: Outcome,
        output: &str,
        node: &str,
    ) -> anyhow::Result<()> {
        self.choose_nodes(self.clients.counter as usize)?;
        let mut first_look = None;
        let after = loop {
            let after = self.look().await?;
            let step = Transition {
                intent,
                outcome,
                output,
                node,
                before: &self.view,
                after: &after,
                acknowledged: &self.clients.acknowledged,
            };
            let findings = self.model.judge(&step);
            let first_look = first_look.get_or_insert_with(Instant::now);
            if findings.broken.is_empty() || first_look.elapsed() > DIFFERENCE_LASTS {
                self.model.apply(&step);
                self.clients.findings.add(findings);
                break after;
            }
            sleep(5 * POLL_INTERVAL).await;
        };
        self.clients.acknowledged.clear();
        let before = std::mem::replace(&mut self.view, after);
        for (name, keyspace) in self.view.in_use() {
            self.clients.note(name, &keyspace.header);
        }
        self.clients.check_locks(&before, &self.view).await;
        self.check_placement(intent, &before).await?;
        self.model.awaits_restore &=
            !(matches!(intent, Intent::Restore(_)) && outcome == Outcome::Done);
        if !self.model.awaits_restore {
            self.write_everywhere().await?;
        }
        self.check_rights().await;
        if self.view.unfinished_restore.is_some() && before.unfinished_restore.is_none() {
            self.check_status("a restore is unfinished").await?;
        }
        self.check_status_of_lasting_faults().await
    }

    /// Lets the clients write until each keyspace has taken a write. Without one, the next step would prove little.
    async fn write_everywhere(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let silent = self.clients.round(&mut self.view).await;
            // A command in doubt may be ending a keyspace.
            if silent.is_empty() || !self.model.in_doubt.is_empty() {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE {
                return self.give_up(Promise::SurvivalStays, format!("{silent:?} takes no write"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_rights(&mut self) {
        let mut nodes = vec![self.clients.nodes[0]];
        nodes.extend(self.cut.map(|at| self.site.address_of(at)));
        let (clients, rights) = (&mut self.clients, &mut self.model.rights);
        self.callers
            .check(clients, rights, &self.view, &nodes)
            .await;
    }

    /// Returns whether `status --check` soon passes, or soon fails.
    async fn status_becomes(&mut self, passes: bool) -> anyhow::Result<bool> {
        let begun = Instant::now();
        loop {
            let is_late = begun.elapsed() > DIFFERENCE_LASTS;
            let ended = self.ctl(&["status", "--check"]).await?;
            if (ended.outcome == Outcome::Done) == passes {
                return Ok(true);
            }
            if is_late {
                self.note(&ended.output);
                return Ok(false);
            }
            sleep(10 * POLL_INTERVAL).await;
        }
    }

    /// Checks that `status --check` fails while this fault lasts.
    async fn check_status(&mut self, fault: &str) -> anyhow::Result<()> {
        if self.status_becomes(false).await? {
            self.reported_faults += 1;
        } else {
            let how = format!("status --check passes, although {fault}");
            self.clients.findings.broke(Promise::CheckIsTrue, how);
        }
        Ok(())
    }

    /// These promises are about a state of the cluster, so the check must see it if one is broken.
    async fn check_status_of_lasting_faults(&mut self) -> anyhow::Result<()> {
        for promise in [Promise::ProtectionsHold, Promise::DefaultsFollow] {
            if let Some(how) = self.clients.findings.broken.get(&promise).cloned()
                && self.checked.insert(promise)
            {
                self.check_status(&how).await?;
            }
        }
        Ok(())
    }
}
