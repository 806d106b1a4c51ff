//! Founds the first cluster, and a new one after a loss.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use holdfast_tls::Files;
use tokio::{sync::watch, time::sleep};

use super::{Authority, PATIENCE, POLL_INTERVAL, Play};
use crate::suite::operator::{
    callers::Callers,
    clients::{Clients, GUEST, ROOT, ROOT_PASSWORD},
    model::placement::Survival,
    plan::{ARCHIVE, DEFAULT, Fact, Intent, Name, Restore, Tool},
    site::{Site, Standing, text},
    tools::Outcome,
    view::View,
};

/// How long a machine may take to join.
const JOINING_TIME: Duration = Duration::from_secs(20);

const USERS: [(&str, &str); 2] = [("ann", "first-ann"), ("bob", "first-bob")];
const ROLES: [&str; 7] = [
    "role add shop",
    "role add saver",
    "role grant-permission shop readwrite w/ --prefix",
    "role grant-permission shop readwrite w/ --prefix --keyspace orders",
    "role grant-right saver backup",
    "user grant-role ann shop",
    "user grant-role bob saver",
];

impl Play<'_> {
    pub(super) async fn set_up(&mut self) -> anyhow::Result<()> {
        self.start_founders(None).await?;
        self.view = self.look().await?;
        self.add_backup_key().await?;
        for &zone in self.plan.set_up.joiners {
            if self.site.set_up.has_tls {
                let (desk, node) = (
                    text(&self.site.desk()),
                    format!("{zone}={}", self.site.next_host()),
                );
                self.programs
                    .must(Tool::Holdfast, &["init", &desk, "--add", &node])
                    .await?;
            }
            if !self.join(zone, "full").await? {
                bail!("a node does not join");
            }
        }
        if !self.until_placement(PATIENCE, |it| it.is_settled).await {
            bail!("the new cluster does not settle");
        }
        self.prepare("keyspace create orders").await?;
        let survival = Survival::of(&self.view.placement, DEFAULT, &BTreeSet::new());
        self.model.unchosen.insert("orders".to_owned(), survival);
        for keyspace in [DEFAULT, "orders"] {
            for key in ["k/a", "k/b"] {
                let begun = Instant::now();
                while let Err(status) = self
                    .clients
                    .root()
                    .keyspace(keyspace)
                    .put(key, "first")
                    .await
                {
                    if begun.elapsed() > PATIENCE {
                        bail!("{keyspace} takes no write: {}", status.message());
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        if self.site.set_up.has_users {
            self.add_users().await?;
        }
        self.check_unchanged().await
    }

    /// Runs a command of the set-up. On a busy machine, that can take several attempts.
    async fn prepare(&mut self, line: &str) -> anyhow::Result<()> {
        let words: Vec<&str> = line.split(' ').collect();
        let (begun, mut may_be_done) = (Instant::now(), false);
        loop {
            let ended = self.ctl(&words).await?;
            match ended.code {
                Some(0) => return Ok(()),
                Some(1) if may_be_done => return Ok(()),
                Some(3 | 4 | 7) if begun.elapsed() < PATIENCE => {
                    may_be_done |= ended.code != Some(4)
                }
                _ => bail!("holdfastctl {line}: {}", ended.output),
            }
        }
    }

    async fn add_users(&mut self) -> anyhow::Result<()> {
        for (user, password) in USERS {
            self.prepare(&format!("user add {user}:{password}")).await?;
            if self.site.set_up.has_tls {
                self.issue(user).await?;
                self.keep_certificate(user)?;
            }
            let (user, password) = (user.to_owned(), password.to_owned());
            self.model.rights.grant(Fact::Password { user, password });
        }
        for line in ROLES {
            self.prepare(line).await?;
        }
        if self.site.set_up.has_tls {
            self.prepare("user add root --no-password").await?;
        } else {
            self.prepare(&format!("user add {ROOT}:{ROOT_PASSWORD}"))
                .await?;
        }
        self.prepare("auth enable").await?;
        self.clients.sign_in().await;
        for fact in self.look().await?.facts {
            self.model.rights.grant(fact);
        }
        Ok(())
    }

    pub(super) async fn issue(&mut self, name: &str) -> anyhow::Result<()> {
        let ca = text(&self.site.desk().join("ca"));
        let args = ["cert", "client", name, "--dir", &ca, "--force"];
        self.programs.must(Tool::Holdfastctl, &args).await.map(drop)
    }

    fn certificate(&self, name: &str) -> Files {
        let ca = self.site.desk().join("ca");
        Files {
            cert: Some(ca.join(format!("{name}.pem"))),
            key: Some(ca.join(format!("{name}-key.pem"))),
            ca: Some(ca.join("ca.pem")),
        }
    }

    /// Gives a client a copy of the user's present certificate, which it keeps after a renewal.
    pub(super) fn keep_certificate(&mut self, user: &str) -> anyhow::Result<()> {
        let mut files = self.certificate(user);
        let copy = self.new_path(user);
        for (file, ending) in [(&mut files.cert, "pem"), (&mut files.key, "key")] {
            let original = file.replace(copy.with_extension(ending));
            fs::copy(original.context("a file")?, copy.with_extension(ending))?;
        }
        let name = format!("{user}-{}", self.files);
        self.clients.ways.add_certificate(&name, files)?;
        self.model.rights.add_certificate(user.to_owned(), name);
        Ok(())
    }

    /// Makes a key for backups, and adds it to the operator's private keys.
    pub(super) async fn add_backup_key(&mut self) -> anyhow::Result<String> {
        let file = self.new_path("key");
        let args = ["snapshot", "keygen", &text(&file)];
        let public = self.programs.must(Tool::Holdfastctl, &args).await?;
        let all = self.site.share.join("identity");
        let older = fs::read_to_string(&all).unwrap_or_default();
        fs::write(all, fs::read_to_string(file)? + &older)?;
        fs::write(self.site.share.join("public-key"), public.trim())?;
        Ok(public.trim().to_owned())
    }

    async fn start_founders(&mut self, restore_from: Option<Name>) -> anyhow::Result<()> {
        if self.site.set_up.has_tls {
            self.site.init(restore_from).await?;
            self.issue(GUEST).await?;
            for name in [ROOT, GUEST] {
                let files = self.certificate(name);
                self.clients.ways.add_certificate(name, files)?;
            }
            // A certificate alone gives no right in a cluster that `holdfast init` has set up.
            self.model.rights.is_protected = true;
        } else if let Some(backup) = restore_from {
            let from = self.site.share.join(backup);
            self.site
                .flags
                .push(format!("--restore-from={}", from.display()));
        }
        self.site.start_all()?;
        if self.site.set_up.has_proxy {
            self.site.start_proxy()?;
        }
        self.clients.proxy = self.site.proxy();
        self.choose_nodes(0)
    }

    /// Starts a new machine. Returns whether it has become a member. If not, it is switched off again.
    pub(super) async fn join(&mut self, zone: Name, role: &'static str) -> anyhow::Result<bool> {
        let at = self.site.add(zone, role);
        if self.site.set_up.has_tls {
            self.site.install()?;
        }
        self.site.start(at)?;
        let url = self.peer_url(at);
        let has_joined = self
            .until_placement(JOINING_TIME, |it| {
                it.member_at(&url).is_some_and(|it| it.is_up)
            })
            .await;
        if !has_joined {
            self.site.stop(at);
            self.site.machines[at].standing = Standing::Removed;
        }
        Ok(has_joined)
    }

    /// Loses all machines, and founds a cluster on new ones.
    pub(super) async fn lose(&mut self, restore_from: Option<Name>) -> anyhow::Result<()> {
        let backup = restore_from.and_then(|name| self.model.backups.get(name).cloned());
        if restore_from.is_some() && backup.is_none() {
            return self.skip();
        }
        self.site.stop_all();
        let (dir, share) = (self.new_path("cluster"), self.site.share.clone());
        let mut flags = std::mem::take(&mut self.site.flags);
        flags.retain(|flag| !flag.starts_with("--restore-"));
        self.site = Site::new(self.programs, self.plan, &dir, &share)?;
        self.site.flags = flags;
        let lost = std::mem::take(&mut self.clients);
        self.clients = Clients::after(lost);
        (self.callers, self.view) = (Callers::default(), View::default());
        self.authority = Authority::One;
        self.model.lose_cluster();
        let Some((name, backup)) = restore_from.zip(backup) else {
            self.start_founders(None).await?;
            return self.check_unchanged().await;
        };
        let identity = share.join("identity");
        self.site
            .flags
            .push(format!("--restore-identity={}", identity.display()));
        if name == ARCHIVE {
            self.site
                .flags
                .push(format!("--restore-at={}", backup.time));
            self.site
                .flags
                .push(format!("--restore-history={}", backup.cluster));
        }
        self.start_founders(restore_from).await?;
        let protected = backup.keyspaces.keys().filter(|_| backup.is_protected);
        let protected: Vec<String> = protected.cloned().collect();
        let begun = Instant::now();
        loop {
            self.clients.pry(&protected, watch::channel(true).1).await;
            let view = View::read(&self.clients.root(), &self.view).await;
            if view.is_ok_and(|it| it.in_use().next().is_some()) {
                break;
            }
            let mut logs = self
                .site
                .machines
                .iter()
                .map(|it| it.disk.with_extension("log"));
            let refuses = |log| {
                fs::read_to_string(log).is_ok_and(|it| it.contains("the backup is not restored"))
            };
            if logs.any(refuses) || !self.site.machines[0].is_running() {
                // The operator gives up, as the manual says.
                self.count("refused");
                return Box::pin(self.lose(None)).await;
            }
            if begun.elapsed() > PATIENCE {
                bail!("a new cluster neither serves nor says why");
            }
            sleep(POLL_INTERVAL).await;
            self.clients.recover().await;
        }
        let intent = Intent::Restore(Restore {
            backup: name,
            keyspace: None,
            new_name: None,
            replaces: false,
            users: None,
        });
        self.count("succeeded");
        self.check(&intent, Outcome::Done, "", "").await
    }
}
