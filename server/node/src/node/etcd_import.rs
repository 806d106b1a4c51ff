//! Founds a cluster from the `member/` directories of a stopped etcd. [`holdfast_import`] reads them, and decides
//! whether and how the members import them.
//!
//! ```text
//!   read and check member/ ─▶ save the offer ─▶ meet ─▶ save the agreement ─▶ set member/ aside ─▶ write the identity ─▶ load
//!   └────────────────────────── etcd can still start ──────────────────────┘ └────────── any majority can finish ───────────┘
//! ```
//!
//! - While `member/` is in its place, each start reads it and contacts the other members again, because etcd may have
//!   run meanwhile.
//! - Afterwards, a start continues from `etcd-import.json`. Loading etcd's data is the cluster's first restore.
//! - Loading a large database would fill all caches with data that no client has asked for. So it runs with small
//!   caches.

mod meeting;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use holdfast_api::{FirstRestore, MetricsPort, OpenSource};
use holdfast_config::{Config, EtcdDirectory, MemoryBudgets};
use holdfast_identity::{Contents, DataDir, Identity, read_json, replace_identity, write_json};
use holdfast_import::{Agreement, Directory, Error, Offer, Record, marker};
use holdfast_net::tls::NodeTls;
use holdfast_proto::v1::{Member, MemberState, Roster};
use serde::{Deserialize, Serialize};

use super::{Inner, StartError, admission};
use crate::limits;

const FILE: &str = "etcd-import.json";
const FORMAT: u32 = 1;

/// The contents of `etcd-import.json`.
#[derive(Serialize, Deserialize)]
pub(super) struct Import {
    format: u32,
    record: Record,
    /// The new name of etcd's directory after it is moved aside.
    kept_as: String,
    wal_dir: Option<PathBuf>,
    /// Whether the node's identity file was written. The node may then have run with the incarnation (data directory
    /// id) that it offered to its peers, so that incarnation is never reused.
    has_identity: bool,
    /// Whether to run with small caches. True if etcd's database is large and this node has not seen the import finish.
    has_small_caches: bool,
}

/// Returns whether the next start takes its members from etcd's directory.
pub(super) fn is_due(dir: &Path) -> bool {
    let is_unfinished = |it: Import| it.record.agreement.is_some() && !it.has_identity;
    marker::etcd_directory(dir).is_some()
        || Import::read(dir).is_ok_and(|it| it.is_some_and(is_unfinished))
}

/// Opens the data directory, after taking it over from etcd if necessary. Also returns the etcd import from which the
/// cluster was created, if any.
pub(super) async fn open_data_dir(
    config: &mut Config,
    tls: &NodeTls,
    probes: &MetricsPort,
) -> Result<(Arc<DataDir>, Option<Import>), StartError> {
    let dir = &config.node.data_dir;
    if let Some(flags) = &config.etcd_directory
        && let Some(member) = marker::etcd_directory(dir)
    {
        take_over(config, flags, member, tls, probes).await?;
    }
    let mut import = Import::read(dir)?;
    if let Some(import) = &mut import
        && marker::etcd_directory(dir).is_none()
    {
        import.write_identity(dir)?;
    }
    let data = admission::open_data_dir(config, tls, probes).await?;
    if config.etcd_directory.is_some() {
        marker::write(dir).map_err(|source| not_marked(dir, source))?;
    }
    let roster = data.identity().roster.unwrap_or_default();
    let is_of_this_cluster = |it: &Agreement| roster.continues(it.id());
    let import = import.filter(|it| it.record.agreement.as_ref().is_some_and(is_of_this_cluster));
    if import.as_ref().is_some_and(|it| it.has_small_caches) {
        shrink_caches(config);
    }
    Ok((Arc::new(data), import))
}

fn shrink_caches(config: &mut Config) {
    let limit = config
        .limits
        .memory_bytes
        .min(limits::IMPORT_MEMORY_BYTES_MAX);
    let budgets = MemoryBudgets::within(limit, config.limits.request_bytes_max);
    config.limits.memory_bytes = limit;
    config.storage.table_bytes_max = budgets.write_buffer as u64;
    config.storage.cache_bytes = budgets.read_cache as u64;
}

impl Inner {
    /// Runs this node's part of loading the initial data. If that ran with small caches, the node then restarts with
    /// the usual caches.
    pub(super) async fn load(
        &self,
        first_restore: impl Future<Output = ()>,
        import: Option<Import>,
    ) {
        first_restore.await;
        let Some(mut import) = import.filter(|it| it.has_small_caches) else {
            return;
        };
        import.has_small_caches = false;
        let why = "etcd's data is loaded, so the caches can have their usual size";
        let record = || Ok(write_json(self.context.data.path(), FILE, &import)?);
        self.restart(why, record).await;
    }
}

fn not_marked(dir: &Path, source: std::io::Error) -> Error {
    Error::Io {
        path: dir.join("member"),
        source,
    }
}

/// Agrees with etcd's other members on the import, and moves etcd's directory aside.
async fn take_over(
    config: &Config,
    flags: &EtcdDirectory,
    member: PathBuf,
    tls: &NodeTls,
    probes: &MetricsPort,
) -> Result<(), StartError> {
    let dir = &config.node.data_dir;
    probes.waits_for("etcd's directory to be read".to_owned());
    let bytes = fs::metadata(member.join("snap/db")).map_or(0, |it| it.len());
    tracing::info!(dir = %member.display(), bytes, "reading etcd's directory");
    let directory = read(member, flags.wal_dir.clone(), config).await?;
    // Installers restore a snapshot by replacing only member/. So a restored member/ may replace this node's data. Any
    // other member/ may be older than that data, or empty.
    if Contents::read(dir) != Contents::Nothing && !directory.is_restored {
        return Err(Error::Refused(format!(
            "{} has Holdfast's data, and a directory member/ on which etcd has run; nothing was changed. To keep \
             Holdfast's data, move member/ away. To take etcd's, move everything else away, on all members",
            dir.display()
        ))
        .into());
    }
    let _lock = DataDir::lock_beside_etcd(dir)?;
    let mut offer = meeting::offer(config, flags, directory.summary.clone());
    // Reuse the offer of an earlier start if nothing has changed, because the other members may have agreed on it.
    if let Some(earlier) = Import::read(dir)?.filter(|it| !it.has_identity) {
        let mut repeated = offer.clone();
        repeated.member.incarnation = earlier.record.offer.member.incarnation;
        if repeated == earlier.record.offer {
            offer = repeated;
        }
    }
    let mut import = Import {
        format: FORMAT,
        record: Record {
            offer,
            agreement: None,
        },
        kept_as: marker::free_name(dir),
        wal_dir: flags.wal_dir.clone(),
        has_identity: false,
        has_small_caches: bytes > limits::IMPORT_WITH_CACHES_BYTES_MAX,
    };
    write_json(dir, FILE, &import)?;
    import.record.agreement = Some(meeting::meet(config, &import.record, tls, probes).await?);
    write_json(dir, FILE, &import)?;
    marker::set_aside(dir, &import.kept_as).map_err(|source| not_marked(dir, source))?;
    tracing::info!(
        dir = %dir.join(&import.kept_as).display(),
        "all of etcd's members have met, and etcd's directory is set aside; keep it until the cluster serves"
    );
    for url in &directory.unstarted {
        tracing::warn!(
            url,
            "a member that never started is left out; run `etcdctl member add` for it again"
        );
    }
    if !config.restore.from.is_empty() {
        tracing::warn!("restore.from is ignored, because the cluster begins with etcd's directory");
    }
    Ok(())
}

/// Reads etcd's directory, and runs all checks that the import will run on it.
async fn read(
    member: PathBuf,
    wal_dir: Option<PathBuf>,
    config: &Config,
) -> Result<Directory, Error> {
    let file = member.join("snap/db");
    let reading = tokio::task::spawn_blocking(move || Directory::read(&member, wal_dir.as_deref()));
    let directory = reading.await.expect("no file makes the reader panic")?;
    let mut keys = 0;
    let checked = directory.source.check(|so_far| keys = so_far).await;
    let contents = checked.map_err(|error| Error::of_file(file, error))?;
    FirstRestore::rehearse(&directory.source, &contents, config).map_err(|why| {
        Error::Refused(format!(
            "etcd's data cannot be loaded: {why}. etcd's files were not changed, so etcd can start on them again"
        ))
    })?;
    tracing::info!(
        keys,
        revision = directory.revision,
        entries_only_in_log = directory.entries_in_log,
        "etcd's directory is read"
    );
    Ok(directory)
}

impl Import {
    fn read(dir: &Path) -> Result<Option<Self>, StartError> {
        // If the file is not accessible, opening the data directory reports the reason later.
        if !dir.join(FILE).exists() {
            return Ok(None);
        }
        match read_json(&dir.join(FILE), FORMAT) {
            // The node is a member by now. Without the record, it leaves any unfinished load to the other founders.
            Err(error) if error.is_loss() && DataDir::has_identity(dir) => {
                tracing::warn!(%error, "the record of the import from etcd is not used");
                Ok(None)
            }
            read => Ok(read?),
        }
    }

    /// Makes the node a founder of the cluster that the members agreed on, unless that is done. Sets earlier data
    /// aside.
    fn write_identity(&mut self, dir: &Path) -> Result<(), StartError> {
        if let Some(agreement) = &self.record.agreement
            && !self.has_identity
        {
            let _lock = DataDir::lock(dir)?;
            replace_identity(dir, identity(agreement, &self.record.offer))?;
            self.has_identity = true;
            write_json(dir, FILE, self)?;
        }
        Ok(())
    }

    /// Returns this node's encoded offer and the import agreement, for a founder that asks after the others have
    /// agreed.
    pub(super) fn answer(&self) -> Vec<u8> {
        self.record.encode()
    }

    /// Returns this node's role in loading etcd's data. The node loads the data only if its etcd directory has all
    /// acknowledged writes.
    pub(super) fn first_restore(&self, dir: &Path) -> FirstRestore {
        let (own, agreement) = (&self.record.offer.directory, &self.record.agreement);
        let may_load = agreement.as_ref().is_some_and(|it| it.may_load(own));
        let state = own.state.clone();
        let member = dir.join(&self.kept_as);
        let wal_dir = self.wal_dir.clone();
        let open: OpenSource = Arc::new(move || {
            let directory = Directory::read(&member, wal_dir.as_deref())?;
            if directory.summary.state != state {
                return Err(
                    format!("{} has changed since the members met", member.display()).into(),
                );
            }
            Ok(directory.source)
        });
        FirstRestore::of_etcd(may_load.then_some(open), self.has_small_caches)
    }
}

/// Returns this node's identity in the new cluster, after all founders have agreed on the import.
fn identity(agreement: &Agreement, own: &Offer) -> Identity {
    let founders = &agreement.founders;
    let numbered = |(id, offer): (u64, &Offer)| {
        let mut member = Member {
            id,
            first_id: id,
            ..offer.member.clone()
        };
        if agreement.learners.contains(&offer.directory.member_id) {
            member.set_state(MemberState::Learner);
        }
        member
    };
    let members = Vec::from_iter((1..).zip(founders).map(numbered));
    let own_member = members
        .iter()
        .find(|it| it.incarnation == own.member.incarnation);
    let own_id = own_member
        .expect("a node agrees only if it is a founder")
        .id;
    let mut features = founders[0].features.clone();
    features.retain(|name| founders.iter().all(|it| it.features.contains(name)));
    // Use any founder's cluster token as the name, because installers give no token to members that joined later.
    let name = founders.iter().find_map(|it| it.cluster_name.as_deref());
    // Make the founding id differ from the cluster id. They are equal only in a cluster without a recorded roster.
    let founding_id = !agreement.id();
    let mut identity = Identity::new(
        name.unwrap_or(EtcdDirectory::DEFAULT_TOKEN),
        founding_id,
        own_id,
    );
    identity.incarnation = own.member.incarnation;
    let voters = members
        .iter()
        .filter(|it| it.state() == MemberState::Active);
    identity.roster = Some(Roster {
        cluster_id: agreement.id(),
        next_id: members.len() as u64 + 1,
        founders: voters.map(|it| it.id).collect(),
        // The placement controller adds non-voting members to `system` only if this flag is set.
        has_changed: members.iter().any(|it| it.state() == MemberState::Learner),
        members,
        features,
        begins_with_restore: true,
        ..Roster::default()
    });
    identity
}
