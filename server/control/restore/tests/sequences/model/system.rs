//! What the model can do to clusters, and what it can see of them.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup::{archive::At, time};
use holdfast_proto::v1::{BackupAccounts, KeyspaceSettings};
use holdfast_restore::{Request, Users};

/// The one limit on zones that the model sets.
pub const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];

pub type Keys = BTreeMap<String, String>;

/// Clusters that share one archive. They are numbered in the order of their start.
pub trait System {
    async fn found(&mut self);
    /// Starts a new cluster that is recovered from a copy of a disk.
    async fn start_copy(&mut self, of: usize, has_backups: bool);
    async fn lose(&mut self, cluster: usize);
    async fn change(&mut self, cluster: usize, change: Change);
    async fn set_store(&mut self, store: Store);
    /// Returns when the archive has the keys, the settings and the users of a cluster.
    async fn until_archived(&mut self, cluster: usize);
    /// Returns a time that is clearly after the last move, and clearly before the next.
    async fn quiet_time_ms(&mut self) -> u64;
    async fn look(&mut self, cluster: usize) -> State;
    /// Returns the plan that was run, or the refusal.
    async fn restore(&mut self, cluster: usize, request: &Request) -> Result<Told, String>;
    async fn undo(&mut self, cluster: usize, kept: &[String]) -> Result<Told, String>;
    async fn undelete(
        &mut self,
        cluster: usize,
        request: &Request,
        old_values: bool,
    ) -> Result<(), String>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Working,
    /// It can be read, but not written.
    Full,
    Down,
}

/// The first field is a keyspace or a user.
#[derive(Debug)]
pub enum Change {
    Put(String, String, String),
    Delete(String, String),
    Compact(String),
    Create(String),
    Alter(String, Settings),
    Drop(String),
    /// Adds the user and the role, if they are missing.
    Grant(String, String),
    Revoke(String, String),
    Restart,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The id of the cluster in the archive.
    pub id: String,
    pub keyspaces: BTreeMap<String, Keyspace>,
    /// The keyspaces that restores have replaced, each with its former name.
    pub kept: BTreeMap<String, (String, Keys, Settings)>,
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyspace {
    pub group: u64,
    pub revision: i64,
    pub keys: Keys,
    pub settings: Settings,
    /// Whether any setting is set, also one that the model does not follow.
    pub has_settings: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub owner: String,
    /// Whether the keyspace is limited to [`ZONES`].
    pub is_limited: bool,
}

/// What a plan says.
#[derive(Debug, Default)]
pub struct Told {
    pub steps: Vec<Step>,
    pub already_restored: Vec<String>,
    /// The lines about users and roles.
    pub users: Vec<String>,
}

#[derive(Debug)]
pub struct Step {
    pub target: String,
    /// The keyspace in the backup.
    pub source: String,
    pub history: Option<String>,
    pub revision: i64,
    pub note: Option<String>,
    pub replaced_revision: Option<i64>,
    pub kept_as: Option<String>,
    /// The new value of each setting that changes.
    pub settings: BTreeMap<String, String>,
}

impl State {
    /// Adds a keyspace by its record in the registry.
    pub fn add(&mut self, record: &holdfast_proto::v1::Keyspace, revision: i64, keys: Keys) {
        let (name, settings) = (
            record.name.clone(),
            record.settings.clone().unwrap_or_default(),
        );
        let has_settings = settings != KeyspaceSettings::default();
        let settings = Settings::from(&settings);
        if record.is_kept() {
            self.kept
                .insert(name, (record.kept_from.clone(), keys, settings));
            return;
        }
        let keyspace = Keyspace {
            group: record.group_id,
            revision,
            keys,
            settings,
            has_settings,
        };
        self.keyspaces.insert(name, keyspace);
    }
}

impl Keyspace {
    pub fn has_data(&self) -> bool {
        self.revision > 1
    }
}

impl From<&KeyspaceSettings> for Settings {
    fn from(settings: &KeyspaceSettings) -> Self {
        Self {
            owner: settings.owner.clone(),
            is_limited: !settings.zones.is_empty(),
        }
    }
}

impl From<Settings> for KeyspaceSettings {
    fn from(settings: Settings) -> Self {
        let zones = ZONES.into_iter().filter(|_| settings.is_limited);
        Self {
            zones: zones.map(Into::into).collect(),
            owner: settings.owner,
            ..Self::default()
        }
    }
}

pub fn roles_of_users(accounts: &BackupAccounts) -> BTreeMap<String, BTreeSet<String>> {
    let users = accounts.users.iter();
    let users = users.map(|it| (it.name.clone(), it.roles.iter().cloned().collect()));
    users.collect()
}

/// Returns the flags of `holdfastctl restore` for a request.
pub fn flags(request: &Request) -> String {
    let mut flags = vec![match &request.keyspace {
        Some(name) => format!("--keyspace {name}"),
        None => "--all".to_owned(),
    }];
    flags.extend(request.name.iter().map(|it| format!("--as {it}")));
    flags.extend(request.history.iter().map(|it| format!("--history {it}")));
    match request.at {
        At::Latest => {}
        At::Revision(revision) => flags.push(format!("--at {revision}")),
        At::Time(time_ms) => flags.push(format!("--at {}", time::show(time_ms))),
    }
    let switches = [
        (request.replace, "--replace"),
        (request.no_undo, "--no-undo"),
        (request.allow_earlier, "--allow-earlier"),
        (request.default_settings, "--default-settings"),
        (request.lift_zones, "--lift-zones"),
        (request.grant_existing, "--grant-existing"),
        (request.users == Users::Also, "--users"),
        (request.users == Users::No, "--no-users"),
    ];
    let given = switches.into_iter().filter(|(is_given, _)| *is_given);
    flags.extend(given.map(|(_, flag)| flag.to_owned()));
    flags.join(" ")
}
