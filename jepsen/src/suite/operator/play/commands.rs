//! Runs one command of the operator with its twist, and does what the manual asks for after it.

use std::{
    fs,
    time::{Duration, Instant},
};

use holdfast_client::proto::v1::MemberState;
use serde_json::Value;
use tokio::{sync::watch, time::sleep};

use super::{Authority, POLL_INTERVAL, Play};
use crate::suite::operator::{
    clients::{GUEST, WRITTEN, key_of},
    model::{Backup, placement::all_serve_without},
    plan::{ARCHIVE, Command, DEFAULT, Intent, Restore, Save, Tool, Twist},
    promise::Promise,
    site::{MACHINES_MAX, Site, Standing, copy_dir, files_below, text},
    tools::{Ended, Outcome, words},
};

/// How long after its end a command can still take effect. A node holds a request for up to 7 s.
const DOUBT_TIME: Duration = Duration::from_secs(9);
/// The same for a command that was killed while the cluster was whole.
const SHORT_DOUBT_TIME: Duration = Duration::from_secs(3);

impl Play<'_> {
    pub(super) async fn command(&mut self, command: &Command, node: usize) -> anyhow::Result<()> {
        let (intent, at) = (&command.intent, self.pick(node));
        let is_missing = command.tool == Tool::Etcdctl && self.programs.etcdctl.is_none();
        let is_full = self.site.machines.len() as u64 == MACHINES_MAX;
        if is_missing || (is_full && matches!(intent, Intent::Join(..))) {
            return self.skip();
        }
        self.choose_nodes(node / 7)?;
        let Some(args) = self.fill(command, node)? else {
            return self.skip();
        };
        if let Intent::EndLease(keyspace) = intent {
            self.clients.give_up_locks(keyspace);
        }
        if let Twist::BesideCut(node) | Twist::BehindCut(node) = command.twist {
            self.cut_off(self.pick(node)).await?;
        }
        let target = self
            .cut
            .filter(|_| matches!(command.twist, Twist::BehindCut(_)));
        let args = [self.access(command.tool, target), args].concat();
        let (ended, victim) = self.run_beside_clients(command, &args).await?;
        self.note(&format!(
            "{}\ngives {:?}\n{}",
            args.join(" "),
            ended.code,
            ended.output
        ));
        self.count(match (ended.outcome, ended.code) {
            (Outcome::Done, _) => "succeeded",
            (Outcome::Refused, _) => "refused",
            (Outcome::InDoubt, Some(_)) => "in doubt",
            (Outcome::InDoubt, None) => "killed",
        });
        if ended.outcome == Outcome::InDoubt {
            let is_short = matches!(command.twist, Twist::Killed(_));
            let time = if is_short {
                SHORT_DOUBT_TIME
            } else {
                DOUBT_TIME
            };
            self.doubt_ends = self.doubt_ends.max(Instant::now() + time);
        }
        let url = self.peer_url(at);
        if matches!(intent, Intent::Remove { .. }) && ended.outcome == Outcome::Done {
            self.site.stop(at);
            self.site.machines[at].standing = Standing::Removed;
        }
        if let Some(victim) = victim.filter(|it| self.site.members().contains(it)) {
            self.count("beside a dying node");
            self.site.start(victim)?;
        }
        // A change of members may need the node that is cut off.
        if matches!(
            intent,
            Intent::Join(..) | Intent::Move | Intent::Drain { .. } | Intent::Remove { .. }
        ) {
            self.heal();
        }
        self.follow_up(intent, ended.outcome).await?;
        self.check(intent, ended.outcome, &ended.output, &url)
            .await?;
        if self.cut.is_some() {
            self.check_status("a node is cut off").await?;
            self.heal();
        }
        Ok(())
    }

    /// Cuts a node off if the others can serve, and lets it fall behind.
    async fn cut_off(&mut self, at: usize) -> anyhow::Result<()> {
        let mut down = self.down(&self.view.placement);
        if down.insert(self.peer_url(at)) && all_serve_without(&self.view.placement, &down) {
            self.count("beside a cut");
            self.site.cut(at)?;
            self.cut = Some(at);
            self.choose_nodes(0)?;
            self.check_unchanged().await?;
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.site.heal();
        self.cut = None;
    }

    /// Returns how the command has ended, and the machine whose node was killed meanwhile.
    async fn run_beside_clients(
        &mut self,
        command: &Command,
        args: &[String],
    ) -> anyhow::Result<(Ended, Option<usize>)> {
        let mut keyspaces: Vec<String> = self.view.in_use().map(|it| it.0.clone()).collect();
        if let Intent::EndLease(name) = command.intent {
            keyspaces.retain(|it| it != name);
        }
        let protected = match &command.intent {
            Intent::Restore(restore) => self.protected_targets(restore),
            _ => Vec::new(),
        };
        let dying = match command.twist {
            Twist::NodeDies(node, after) => Some((self.pick(node), after)),
            _ => None,
        };
        let (site, mut victim) = (&mut self.site, None);
        let disturb = async {
            if let Twist::Killed(after) = command.twist {
                return sleep(after).await;
            }
            if let Some((at, after)) = dying.filter(|(at, _)| site.machines[*at].is_running()) {
                sleep(after).await;
                site.stop(at);
                victim = Some(at);
            }
            loop {
                sleep(POLL_INTERVAL).await;
                restart_on_request(site);
            }
        };
        let (end, is_over) = watch::channel(false);
        let programs = self.programs;
        let run = async {
            let ended = programs
                .run_until(command.tool, args, &command.input, disturb)
                .await;
            end.send_replace(true);
            ended
        };
        let (clients, awaits_restore) = (&mut self.clients, self.model.awaits_restore);
        let work = async {
            if awaits_restore {
                clients.pry(&protected, is_over).await;
            } else {
                clients.work(&keyspaces, is_over).await;
            }
        };
        let (ended, ()) = tokio::join!(run, work);
        Ok((ended?, victim))
    }

    /// Returns the keyspaces of a restore that only users may read.
    fn protected_targets(&self, restore: &Restore) -> Vec<String> {
        let backup = self.model.backups.get(restore.backup);
        let backup = backup.filter(|it| it.is_protected && restore.users != Some(false));
        let targets = backup.into_iter().flat_map(|it| it.targets(restore));
        targets.map(|(_, target)| target).collect()
    }

    async fn follow_up(&mut self, intent: &Intent, outcome: Outcome) -> anyhow::Result<()> {
        match (intent, outcome) {
            (Intent::Save(save), Outcome::Done) => self.check_saved(save).await?,
            (Intent::Save(save), Outcome::InDoubt) => {
                self.model.backups.remove(save.file);
            }
            // The operator sees whether an `init` that was killed has written the new folder.
            (Intent::Join(zone, role), _) if outcome == Outcome::Done || self.has_new_folder() => {
                self.choose_nodes(0)?;
                let before = self.view.placement.clone();
                self.join(zone, role).await?;
                self.view.placement = before;
            }
            (Intent::Retire, Outcome::Done) => {
                let machines = self.site.machines.iter_mut();
                if let Some(machine) = machines.rev().find(|it| it.standing == Standing::Removed) {
                    machine.standing = Standing::Retired;
                }
                self.site.install()?;
                // The nodes read their new files within a second.
                sleep(20 * POLL_INTERVAL).await;
            }
            (Intent::Issue(user), Outcome::Done) => self.keep_certificate(user)?,
            (Intent::Renew, Outcome::Done) => {
                self.site.install()?;
                if matches!(self.authority, Authority::Changed) {
                    self.callers.note_end_of_ca();
                }
                if let Authority::Added(old) = &mut self.authority {
                    self.authority = Authority::Signs(std::mem::take(old));
                    self.issue(GUEST).await?;
                    sleep(20 * POLL_INTERVAL).await;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn has_new_folder(&self) -> bool {
        let folder = format!("node-{}", self.site.machines.len() + 1);
        self.site.desk().join(folder).exists()
    }

    /// Checks a file that a command has saved, and notes what it must hold.
    async fn check_saved(&mut self, save: &Save) -> anyhow::Result<()> {
        let last_key = key_of(self.clients.counter);
        let backup = Backup::of(&self.view, save.keyspace, &self.model.rights, last_key);
        let (file, identity) = (
            self.site.share.join(save.file),
            self.site.share.join("identity"),
        );
        let args = [
            "snapshot",
            "status",
            &text(&file),
            "--identity",
            &text(&identity),
            "-o",
            "json",
        ];
        let status = self.programs.run(Tool::Holdfastctl, &words(&args)).await?;
        let status: Value = serde_json::from_str(&status.stdout).unwrap_or_default();
        let saved = status["keyspaces"].as_array().into_iter().flatten();
        let revisions: Vec<(&Value, Option<i64>)> = saved
            .map(|it| (&it["keyspace"], it["revision"].as_i64()))
            .collect();
        for (name, (_, needed)) in &backup.keyspaces {
            let found = revisions
                .iter()
                .find(|it| save.keyspace.is_some() || it.0 == name);
            let has = found.and_then(|it| it.1);
            self.clients.findings.check(Promise::WholeResult, has >= Some(*needed), || {
                format!("the command succeeds, but the file has {name} at {has:?}, and {needed} was acknowledged")
            });
        }
        if save.is_encrypted {
            let is_readable =
                String::from_utf8_lossy(&fs::read(file)?).contains(&format!("{WRITTEN}0000"));
            self.clients
                .findings
                .check(Promise::ProtectionsHold, !is_readable, || {
                    "an encrypted snapshot shows its keys".to_owned()
                });
        }
        self.model.backups.insert(save.file, backup);
        Ok(())
    }

    /// Returns the arguments of a command, or `None` if it names something that does not exist.
    fn fill(&mut self, command: &Command, node: usize) -> anyhow::Result<Option<Vec<String>>> {
        if matches!(&command.intent, Intent::Restore(it) if !self.model.backups.contains_key(it.backup))
        {
            return Ok(None);
        }
        let mut args = Vec::new();
        for word in command.line.split(' ') {
            let parts = word.split_once('{');
            let parts = parts.and_then(|(head, rest)| Some((head, rest.split_once('}')?)));
            let Some((head, (name, tail))) = parts else {
                args.push(word.to_owned());
                continue;
            };
            match name {
                "destination" => args.extend(self.credentials("dest-")),
                "history" => {
                    let lost = self
                        .model
                        .backups
                        .get(ARCHIVE)
                        .filter(|it| it.is_of_lost_cluster);
                    args.extend(lost.map(|it| format!("--history={}", it.cluster)));
                }
                "partial-archive" => {
                    let copy = self.new_path("archive");
                    copy_dir(&self.site.archive(), &copy)?;
                    let files = files_below(&copy);
                    if let Some(lost) = files.get(node % files.len().max(1)) {
                        self.note(&format!("the copy lacks {}", lost.display()));
                        fs::remove_file(copy.join(lost))?;
                    }
                    args.push(text(&copy));
                }
                _ => match self.value_of(name, &command.intent, self.pick(node)) {
                    Some(value) => args.push(format!("{head}{value}{tail}")),
                    None => return Ok(None),
                },
            }
        }
        Ok(Some(args))
    }

    fn value_of(&self, placeholder: &str, intent: &Intent, at: usize) -> Option<String> {
        let (site, members) = (&self.site, &self.view.placement);
        let keyspace = match intent {
            Intent::EndLease(name) | Intent::Compact(name) | Intent::Undelete(name) => Some(*name),
            Intent::Undo(name) | Intent::Restore(Restore { keyspace: name, .. }) => *name,
            _ => Some(DEFAULT),
        };
        let replacement = self.model.replacement.as_ref();
        Some(match placeholder {
            "endpoint" => format!("{}://{}", site.scheme(), self.clients.nodes[0]),
            "node" => site.machines[at].name(),
            "id" => format!("{:x}", members.member_at(&self.peer_url(at))?.id),
            "peer" => self.peer_url(at),
            "learner" => {
                let mut all = members.members.iter();
                format!("{:x}", all.rfind(|it| it.state == MemberState::Learner)?.id)
            }
            "new-node" => format!("node-{}", site.machines.len() + 1),
            "new-host" => site.next_host().to_string(),
            "new-peer" => site.peer_url(site.next_host()),
            "removed" => site
                .machines
                .iter()
                .rfind(|it| it.standing == Standing::Removed)?
                .name(),
            "restart" => format!("touch '{}'/$NODE_NAME.restart; sleep 1", site.dir.display()),
            "site" => text(&site.desk()),
            "files" => text(&site.share),
            "archive" => text(&site.archive()),
            "identity" => text(&site.share.join("identity")),
            "public-key" => fs::read_to_string(site.share.join("public-key")).ok()?,
            "lease" => format!("{:x}", self.clients.lease_in(keyspace?)?),
            "revision" => self
                .view
                .keyspaces
                .get(keyspace?)?
                .header
                .revision
                .to_string(),
            "moment" => {
                let backup = self.model.backups.get(ARCHIVE)?;
                match keyspace {
                    Some(name) => backup.keyspaces.get(name)?.1.to_string(),
                    None => backup.time.clone(),
                }
            }
            "restore" => replacement?.id.to_string(),
            "kept" => replacement?.kept.get(keyspace?)?.clone(),
            "unfinished" => self.view.unfinished_restore?.to_string(),
            other => unreachable!("the plan has the unknown placeholder {other}"),
        })
    }
}

/// Restarts each node for which the command of a rolling restart has left a file.
fn restart_on_request(site: &mut Site) {
    for at in site.members() {
        let request = site
            .dir
            .join(format!("{}.restart", site.machines[at].name()));
        if fs::remove_file(request).is_ok() {
            site.stop(at);
            // The next look at the cluster notices a node that has not started.
            let _ = site.start(at);
        }
    }
}
