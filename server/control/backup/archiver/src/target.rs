//! This node's access to the cluster's backup location. It follows the decision that [`settings`] computes.
//!
//! The replicated settings hold no credentials. Each node takes them from its own environment.
//!
//! A node that starts asks a quorum of `system` for the settings. If none answers, it uses the last decision in its own
//! replica, like a node that has kept running. So the backups of a cut-off region continue after a restart.

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_backup::{
    Error, Location,
    archive::{Archive, Keep},
    encryption::Recipients,
};
use holdfast_config::{BackupConfig, BackupKeep};
use holdfast_proto::registry::{BackupPlace, BackupSettingsRecord, NodeBackupSettings};
use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    time::{sleep, timeout},
};

use super::{BackupError, settings};
use crate::limits;
use holdfast_keyspace::{ChangeError, Registry};

/// The error for an attempt to write an unencrypted backup into an encrypted archive.
pub(super) const NO_KEY: BackupError = BackupError::Interrupted(
    "the archive is encrypted, but no key is known; set backup.encrypt_to, or set it to none for plain text",
);

#[derive(Clone, PartialEq)]
struct Settings {
    place: BackupPlace,
    encrypt_to: Vec<String>,
    allows_plain_text: bool,
    /// Whether this node has the backup location in its own configuration.
    is_own: bool,
    /// Whether a quorum has decided these settings for the cluster.
    is_decided: bool,
}

/// One version of the cluster's backup settings. Each change creates a new `Target`.
pub(super) struct Target {
    settings: Settings,
    /// The S3 client, which all writers of this node share.
    bucket: OnceCell<Archive>,
}

#[derive(Clone)]
pub(super) struct Opened {
    pub archive: Archive,
    pub recipients: Recipients,
    pub keep: Keep,
}

impl Target {
    pub fn location(&self) -> &str {
        &self.settings.place.to
    }

    pub fn is_continuous(&self) -> bool {
        !self.settings.place.is_scheduled
    }

    /// Returns the time between two base backups.
    pub fn interval(&self) -> Duration {
        Duration::from_millis(self.settings.place.interval_ms)
    }

    pub fn verify_every(&self) -> Duration {
        (self.interval()).clamp(limits::BACKUP_CHECK_EVERY, limits::BACKUP_VERIFY_EVERY_MAX)
    }

    /// Returns the time lag above which a backup counts as behind.
    pub fn lag_max(&self) -> Duration {
        if self.is_continuous() {
            return limits::BACKUP_LAG_MAX;
        }
        self.interval().saturating_add(limits::BACKUP_LAG_MAX)
    }

    /// Returns the public encryption keys, sorted.
    pub fn keys(&self) -> &[String] {
        &self.settings.encrypt_to
    }

    /// Returns whether there is no encryption key, and no operator has allowed unencrypted backups.
    pub fn lacks_keys(&self) -> bool {
        self.settings.encrypt_to.is_empty() && !self.settings.allows_plain_text
    }

    /// Opens the archive. If no quorum has confirmed the settings, waits and then fails. Confirmed settings arrive as a
    /// new `Target`.
    pub async fn open(&self) -> Result<Opened, BackupError> {
        if !self.settings.is_decided {
            sleep(limits::BACKUP_LAG_MAX).await;
            return Err(BackupError::Interrupted(
                "no quorum of the keyspace `system` has confirmed the backup settings",
            ));
        }
        let config = BackupConfig {
            keep: self.settings.place.keep.clone(),
            ..Default::default()
        };
        Ok(Opened {
            archive: self.archive().await?,
            recipients: Recipients::parse(&self.settings.encrypt_to)?,
            keep: match config.keep().map_err(BackupError::Interrupted)? {
                BackupKeep::Period(period) => Keep::Period(period),
                BackupKeep::Bases(count) => Keep::Bases(count),
            },
        })
    }

    /// Returns the text of the archive's marker file. A bucket needs one too, because each node takes the address of
    /// its store from its own environment.
    async fn mark(&self) -> Result<Option<String>, Error> {
        let archive = self.archive().await?;
        if let Some(mark) = archive.read_mark().await? {
            return Ok(Some(mark));
        }
        if self.is_bucket() {
            archive.mark().await?;
        }
        archive.read_mark().await
    }

    /// Returns whether the archive is in a bucket, and not in a directory.
    pub fn is_bucket(&self) -> bool {
        self.location().starts_with("s3://")
    }

    async fn archive(&self) -> Result<Archive, Error> {
        let (to, is_own) = (self.location(), self.settings.is_own);
        let location: Location = to.parse()?;
        if self.is_bucket() {
            let open = || Archive::open(&location, false);
            return self.bucket.get_or_try_init(open).await.cloned();
        }
        // On a node without the shared mount, the path may be a local directory that no restore reads.
        let not_shared = || {
            Error::Location(format!(
                "this node does not see the backup directory {to} of the cluster; mount it"
            ))
        };
        let archive = match Archive::open(&location, is_own).await {
            Err(Error::Io(error)) if !is_own && error.kind() == std::io::ErrorKind::NotFound => {
                return Err(not_shared());
            }
            opened => opened?,
        };
        if is_own {
            archive.mark().await?;
        } else if archive.read_mark().await?.is_none() {
            return Err(not_shared());
        }
        Ok(archive)
    }
}

/// Keeps the current [`Target`] in step with the cluster's backup settings.
pub(super) struct Targets {
    registry: Arc<Registry>,
    config: BackupConfig,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    target: Option<Arc<Target>>,
    location: Option<String>,
    warnings: Vec<String>,
    /// Why this node cannot open the backup location.
    unreachable: Option<String>,
    /// The text of the marker file that this node last found in the archive.
    mark: Option<String>,
    /// Whether the cluster makes backups, but this node's own settings forbid them.
    is_left_out: bool,
}

impl Targets {
    /// Checks the node's own settings and credentials, without contacting the backup storage.
    pub fn new(config: &BackupConfig, registry: Arc<Registry>) -> Result<Self, BackupError> {
        let own = settings::of_node(0, config);
        Recipients::parse(&own.encrypt_to)?;
        if let Some(place) = own.place.as_ref().filter(|place| !place.to.is_empty()) {
            let location: Location = place.to.parse()?;
            location.check()?;
            if let Some(warning) = location.warning() {
                tracing::warn!("backup.to: {warning}");
            }
        }
        let targets = Self {
            registry,
            config: config.clone(),
            state: Mutex::default(),
        };
        let alone = settings::with(BackupSettingsRecord::default(), &own, &[0], false);
        targets.adopt(&alone, &own, false);
        Ok(targets)
    }

    /// Returns the current backup settings, or `None` if the cluster makes no backups.
    pub fn current(&self) -> Option<Arc<Target>> {
        self.state.lock().target.clone()
    }

    /// Returns where a restore finds the backups.
    pub fn location(&self) -> Option<String> {
        self.state.lock().location.clone()
    }

    pub fn warnings(&self) -> Vec<String> {
        let state = self.state.lock();
        let all = state.warnings.iter().chain(&state.unreachable);
        all.cloned().collect()
    }

    pub fn unreachable(&self) -> Option<String> {
        self.state.lock().unreachable.clone()
    }

    pub fn mark(&self) -> Option<String> {
        self.state.lock().mark.clone()
    }

    pub fn is_left_out(&self) -> bool {
        self.state.lock().is_left_out
    }

    pub async fn run(&self, node: u64) -> Infallible {
        tokio::select! {
            never = self.follow(node) => never,
            never = self.probe() => never,
        }
    }

    async fn follow(&self, node: u64) -> Infallible {
        let own = settings::of_node(node, &self.config);
        let (started, mut confirmed_at) = (Instant::now(), None);
        loop {
            if let Err(error) = self.agree(&own, &mut confirmed_at).await {
                tracing::debug!(%error, "the backup settings of the cluster were not read");
                if started.elapsed() >= limits::BACKUP_QUORUM_WAIT_MAX {
                    self.adopt_last_decision(&own);
                }
            }
            sleep(limits::BACKUP_TICK).await;
        }
    }

    /// Uses the settings in the local replica, if a quorum had decided them. A change of `own` must wait for a quorum.
    fn adopt_last_decision(&self, own: &NodeBackupSettings) {
        if let Ok((record, _)) = self.registry.backup_settings()
            && record.is_decided
        {
            self.adopt(&record, own, true);
        }
    }

    /// Publishes this node's backup settings, and adopts the cluster's. `confirmed_at` is when a quorum first answered.
    async fn agree(
        &self,
        own: &NodeBackupSettings,
        confirmed_at: &mut Option<Instant>,
    ) -> Result<(), ChangeError> {
        let has_waited =
            confirmed_at.is_some_and(|it| it.elapsed() >= limits::BACKUP_SETTINGS_WAIT_MAX);
        let read = || {
            let (record, read_at) = self.registry.backup_settings()?;
            let roster = self.registry.members.now();
            let members: Vec<_> = roster.nodes().map(|member| member.id).collect();
            let next = settings::with(record.clone(), own, &members, has_waited);
            Ok::<_, ChangeError>((next != record, next, read_at))
        };
        let (is_changed, mut next, _) = read()?;
        if next == BackupSettingsRecord::default() {
            return Ok(());
        }
        let is_writing = self.current().is_some_and(|it| it.settings.is_decided);
        if confirmed_at.is_none() && !is_writing {
            // Settings that no quorum has confirmed write no backups. They only make the node report the backup lag.
            self.adopt(&next, own, false);
        }
        if is_changed || confirmed_at.is_none() {
            let deadline = Instant::now() + limits::REQUEST_TIMEOUT_DEFAULT;
            loop {
                self.registry.read(deadline).await?;
                let (is_changed, latest, read_at) = read()?;
                next = latest;
                let write = (self.registry).write_backup_settings(&next, read_at, deadline);
                if !is_changed || write.await? {
                    break;
                }
            }
            confirmed_at.get_or_insert_with(Instant::now);
        }
        self.adopt(&next, own, next.is_decided);
        Ok(())
    }

    fn adopt(&self, record: &BackupSettingsRecord, own: &NodeBackupSettings, is_decided: bool) {
        let place = settings::place_of_node(record, own).cloned();
        let next = place.map(|place| Settings {
            is_own: own.place.as_ref().is_some_and(|own| own.to == place.to),
            place,
            encrypt_to: record.encrypt_to.clone(),
            allows_plain_text: record.allows_plain_text,
            is_decided,
        });
        let mut state = self.state.lock();
        state.location = settings::location(record, own).map(str::to_owned);
        state.warnings = settings::warnings(record, own);
        state.is_left_out =
            next.is_none() && record.place.as_ref().is_some_and(|it| !it.to.is_empty());
        if state.target.as_ref().map(|it| &it.settings) != next.as_ref() {
            let bucket = OnceCell::new();
            state.target = next.map(|settings| Arc::new(Target { settings, bucket }));
            (state.unreachable, state.mark) = (None, None);
        }
    }

    /// Opens the archive periodically, to report missing credentials, a missing directory or another archive before
    /// this node is a leader. This also recreates the marker file.
    async fn probe(&self) -> Infallible {
        let mut pause = limits::BACKUP_RETRY_AFTER;
        loop {
            let Some(target) = self.current().filter(|it| it.settings.is_decided) else {
                sleep(limits::BACKUP_TICK).await;
                continue;
            };
            let found = timeout(limits::BACKUP_PROBE_TIME_MAX, target.mark()).await;
            let found = found.unwrap_or(Err(Error::Location("the store does not answer".into())));
            let is_current = || self.current().is_some_and(|it| Arc::ptr_eq(&it, &target));
            if !is_current() {
                continue;
            }
            let is_steady = self.note_probe(found);
            // Each request to a bucket costs money.
            pause = if is_steady && target.is_bucket() {
                (pause * 2).min(limits::BACKUP_CHECK_EVERY)
            } else {
                limits::BACKUP_RETRY_AFTER
            };
            let next_at = Instant::now() + pause;
            while is_current() && Instant::now() < next_at {
                sleep(limits::BACKUP_RETRY_AFTER).await;
            }
        }
    }

    /// Records the result of a probe. Returns whether it has found the same mark as the last one.
    fn note_probe(&self, found: Result<Option<String>, Error>) -> bool {
        let mut state = self.state.lock();
        let error = found.as_ref().err();
        state.unreachable = error.map(|error| format!("it cannot write backups: {error}"));
        let before = std::mem::replace(&mut state.mark, found.ok().flatten());
        before.is_some() && before == state.mark
    }
}
