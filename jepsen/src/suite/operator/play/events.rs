//! What happens to the machines, the archive and the CA between two commands.

use std::{
    fs,
    time::{Duration, Instant, SystemTime},
};

use holdfast_client::proto::v1::{ArchiveIdRequest, backups_client::BackupsClient};
use tokio::time::sleep;

use super::{POLL_INTERVAL, Play, SETTLING_TIME};
use crate::{
    cluster::process::Process,
    suite::operator::{
        clients::key_of,
        model::{Backup, placement::all_serve_without, rights::Proof},
        plan::{ARCHIVE, Event, Tool},
        promise::Promise,
        site::{Standing, copy_dir, text},
        tools::Outcome,
        view::Placement,
        way::{answer, below},
    },
};

/// A restore by time is exact if no write is nearer to that time.
const PRECISION: Duration = Duration::from_millis(150);
/// The nodes write to the archive once a second.
const UPLOAD_TIME: Duration = Duration::from_millis(1500);
/// A machine that may join does so sooner.
const UNWANTED_JOIN_TIME: Duration = Duration::from_secs(5);

/// How far a change of the CA has come. The later states have the clients' certificates of the old CA.
pub(super) enum Authority {
    One,
    Added(Vec<Proof>),
    /// The nodes and root have certificates of the new CA.
    Signs(Vec<Proof>),
    Changed,
}

impl Play<'_> {
    pub(super) async fn event(&mut self, event: &Event, node: usize) -> anyhow::Result<()> {
        let at = self.pick(node);
        match event {
            Event::Restart => {
                self.site.stop(at);
                self.site.start(at)?;
            }
            Event::RestartAll => self.restart_all()?,
            Event::ZoneGoes => return self.lose_zone(at).await,
            Event::ZonesReturn => self.site.start_all()?,
            Event::NoteMoment => self.note_moment().await?,
            Event::ArchiveOutage => {
                let (archive, away) = (self.site.archive(), self.new_path("archive"));
                fs::rename(&archive, &away)?;
                // A file, so that no node can make the directory again.
                while fs::write(&archive, "").is_err() {
                    fs::remove_dir_all(&archive)?;
                }
                self.write_for_an_upload().await;
                fs::remove_file(&archive)?;
                if fs::rename(&away, &archive).is_err() {
                    copy_dir(&away, &archive)?;
                }
            }
            Event::ChangeBackupKey => {
                let flag = format!("--backup-encrypt-to={}", self.add_backup_key().await?);
                self.site
                    .flags
                    .retain(|it| !it.starts_with("--backup-encrypt-to"));
                self.site.flags.push(flag);
                self.restart_all()?;
            }
            Event::WrongClocks(seconds) => {
                self.site.set_clocks(*seconds)?;
                self.clients.sign_in().await;
                self.write_for_an_upload().await;
                self.site.set_clocks(0)?;
            }
            Event::Rehearsal if self.site.machines.len() > 1 || self.site.set_up.has_tls => {
                return self.skip();
            }
            Event::Rehearsal => self.rehearse().await?,
            Event::Loss(backup) => return self.lose(*backup).await,
            Event::RemovedMachineBoots => self.boot_removed_machine().await?,
            Event::AddCa | Event::DropOldCa => self.change_ca(event).await?,
            Event::WrongList => self.give_wrong_list(at).await?,
        }
        self.check_unchanged().await
    }

    fn restart_all(&mut self) -> anyhow::Result<()> {
        self.site.stop_all();
        self.site.start_all()
    }

    async fn write_for_an_upload(&mut self) {
        self.clients.round(&mut self.view).await;
        sleep(UPLOAD_TIME).await;
    }

    async fn lose_zone(&mut self, at: usize) -> anyhow::Result<()> {
        let mut machines = self.site.members();
        machines.retain(|it| self.site.machines[*it].zone == self.site.machines[at].zone);
        machines.iter().for_each(|at| self.site.stop(*at));
        let placement = &self.view.placement;
        if !all_serve_without(placement, &self.down(placement)) {
            self.site.start_all()?;
            return self.check_unchanged().await;
        }
        self.count("zones lost");
        self.check_unchanged().await?;
        self.check_status("a zone is down").await
    }

    /// Notes the present keys and time, and waits until the archive can restore them.
    async fn note_moment(&mut self) -> anyhow::Result<()> {
        let last_key = key_of(self.clients.counter);
        let mut backup = Backup::of(&self.view, None, &self.model.rights, last_key);
        sleep(PRECISION).await;
        backup.time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        sleep(PRECISION).await;
        // A later write shows the archive that it has all earlier ones.
        self.write_for_an_upload().await;
        self.model.backups.remove(ARCHIVE);
        let root = self.clients.root();
        let request = root.request(ArchiveIdRequest::default());
        let Ok(found) = answer(BackupsClient::new(root.channel()).archive_id(request)).await else {
            return self.skip();
        };
        backup.cluster = found.id;
        let identity = text(&self.site.share.join("identity"));
        let line = [
            "restore",
            "--all",
            "--replace",
            "--dry-run",
            "--at",
            &backup.time,
            "--identity",
            &identity,
        ];
        let begun = Instant::now();
        loop {
            let ended = self.ctl(&line).await?;
            if ended.outcome == Outcome::Done {
                break;
            }
            if begun.elapsed() > SETTLING_TIME {
                self.note(&ended.output);
                return self.skip();
            }
            sleep(UPLOAD_TIME).await;
        }
        self.model.backups.insert(ARCHIVE, backup);
        Ok(())
    }

    /// Runs a recovered copy of the only node, with production's settings.
    async fn rehearse(&mut self) -> anyhow::Result<()> {
        let copy = self.new_path("rehearsal");
        self.site.stop(0);
        copy_dir(&self.site.machines[0].disk, &copy)?;
        self.site.start(0)?;
        let args = [
            "recover",
            "--data-dir",
            &text(&copy),
            "--confirm",
            "accept the loss",
        ];
        self.programs.must(Tool::Holdfast, &args).await?;
        // The real cluster must serve before it can hear of the copy.
        self.check_unchanged().await?;
        let host = self.site.take_host();
        let launch = self
            .site
            .launch(self.site.identity(0, &[host]), host, &copy);
        let _process = Process::spawn(&launch)?;
        let way = self.clients.root_at(self.site.client_address(host));
        let begun = Instant::now();
        while way.put("k/a", "rehearsed").await.is_err() && begun.elapsed() < SETTLING_TIME {
            sleep(POLL_INTERVAL).await;
        }
        self.write_for_an_upload().await;
        Ok(())
    }

    async fn boot_removed_machine(&mut self) -> anyhow::Result<()> {
        // Without authentication, every machine may join. With TLS, the certificate ends with `init --remove`.
        let ended = if self.site.set_up.has_tls {
            Standing::Retired
        } else {
            Standing::Removed
        };
        let found = self
            .site
            .machines
            .iter()
            .rposition(|it| it.standing == ended);
        let is_listed = |at: &usize| self.view.placement.member_at(&self.peer_url(*at)).is_some();
        let Some(at) = found.filter(|at| self.view.has_authentication() && !is_listed(at)) else {
            return self.skip();
        };
        self.site.machines[at].disk = self.new_path("empty");
        self.site.start(at)?;
        let (url, name) = (self.peer_url(at), self.site.machines[at].name());
        let is_member = |it: &Placement| it.member_at(&url).is_some();
        let has_joined = self.until_placement(UNWANTED_JOIN_TIME, is_member).await;
        self.site.stop(at);
        self.clients
            .findings
            .check(Promise::RightsEnd, !has_joined, || {
                format!("the removed machine of {name} has joined again")
            });
        Ok(())
    }

    async fn change_ca(&mut self, event: &Event) -> anyhow::Result<()> {
        let (ca, new) = (self.site.desk().join("ca"), self.site.dir.join("new-ca"));
        match (event, &mut self.authority) {
            (Event::AddCa, Authority::One) => {
                let args = ["cert", "client", "first", "--dir", &text(&new)];
                self.programs.must(Tool::Holdfastctl, &args).await?;
                let both = [fs::read(new.join("ca.pem"))?, fs::read(ca.join("ca.pem"))?];
                fs::write(ca.join("ca.pem"), both.concat())?;
                fs::copy(new.join("ca-key.pem"), ca.join("ca-key.pem"))?;
                self.authority = Authority::Added(self.model.rights.certificates());
            }
            (Event::DropOldCa, Authority::Signs(old)) => {
                fs::copy(new.join("ca.pem"), ca.join("ca.pem"))?;
                self.model.rights.revoke(std::mem::take(old));
                self.authority = Authority::Changed;
            }
            _ => return self.skip(),
        }
        Ok(())
    }

    async fn give_wrong_list(&mut self, at: usize) -> anyhow::Result<()> {
        let other = self.new_path("staging");
        for verb in ["client", "revoke"] {
            let args = ["cert", verb, "someone", "--dir", &text(&other)];
            self.programs.must(Tool::Holdfastctl, &args).await?;
        }
        let list = self.site.etc(at).join("certs/revoked.crl");
        let right = fs::read(&list)?;
        fs::copy(other.join("revoked.crl"), &list)?;
        self.site.stop(at);
        self.site.start(at)?;
        // The node may also refuse to start.
        let (node, begun) = (self.site.address_of(at), Instant::now());
        while self.site.machines[at].is_running() && begun.elapsed() < SETTLING_TIME {
            if self.clients.root_at(node).range(below("k/")).await.is_ok() {
                let (clients, rights) = (&mut self.clients, &mut self.model.rights);
                self.callers
                    .check(clients, rights, &self.view, &[node])
                    .await;
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        fs::write(list, right)?;
        self.site.stop(at);
        self.site.start(at)
    }
}
