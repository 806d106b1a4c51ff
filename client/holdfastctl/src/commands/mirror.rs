//! mirror: copies keys to another cluster or keyspace, and then applies their changes. Either side can be etcd.
//!
//! ```text
//!   start ──▶ copy: pages at one revision; writes what differs ──▶ follow: watch from that revision + 1
//!               ▲                                                     │
//!               ├── a lease ended in the destination: same revision ──┤
//!               └── compaction or rollback, with --prune: newest one ─┘
//! ```
//!
//! Every write sets keys to their values at a source revision, so any step can be repeated after a failure.
//!
//! With `--keep-revisions`, [`lockstep`] runs instead.

mod batch;
mod copy;
mod destination;
mod follow;
mod leases;
mod lockstep;
mod plan;
mod progress;
mod read;
mod revisions;
mod rollback;

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::Args;
use holdfast_client::{Bytes, Client, DEFAULT_KEYSPACE, ErrorKind, KeyValue, ServerKind};
use serde_json::json;
use tokio::time::sleep;

use self::{
    batch::Change,
    copy::Copying,
    destination::Destination,
    leases::{LeaseMode, Leases},
    progress::Progress,
    revisions::RaiseMode,
};
use super::restore::accounts::is_protected;
use crate::{
    args::{Global, duration, name_and_password, tls_files},
    exit::{Code, Failure, warn},
    output::Screen,
};

/// The minimum time between two progress lines, and the pause after a failure.
const TICK: Duration = Duration::from_secs(1);

/// The flags with which the destination cannot have the revisions of the source.
const PARTIAL_COPY_FLAGS: [&str; 8] = [
    "prefix",
    "dest_prefix",
    "no_dest_prefix",
    "prune",
    "keep_extra",
    "leases",
    "raise_revision",
    "state_key",
];

#[derive(Debug, Args)]
pub struct MirrorArgs {
    /// Endpoints of the destination; --endpoints and --keyspace name the source
    #[arg(value_name = "HOST:PORT,...")]
    destination: String,
    /// Like --cacert, for the destination
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// Like --cert, for the destination
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,
    /// Like --key, for the destination
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,
    /// Like --user, for the destination
    #[arg(
        long,
        env = "HOLDFAST_DEST_USER",
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]"
    )]
    dest_user: Option<String>,
    /// Like --password, for the destination
    #[arg(long, requires = "dest_user", value_name = "PASSWORD")]
    dest_password: Option<String>,
    /// Keyspace in the destination [default: default]
    #[arg(long, value_name = "NAME")]
    dest_keyspace: Option<String>,
    /// Mirror only the keys with this prefix
    #[arg(long)]
    prefix: Option<OsString>,
    /// Replace the prefix with this one in the destination
    #[arg(long, value_name = "PREFIX")]
    dest_prefix: Option<OsString>,
    /// Remove the prefix in the destination
    #[arg(long, conflicts_with = "dest_prefix")]
    no_dest_prefix: bool,
    /// Delete keys under the destination prefix that the source does not have
    #[arg(long)]
    prune: bool,
    /// Keep such keys. They include those that the source has deleted while no mirror ran
    #[arg(long, conflicts_with = "prune")]
    keep_extra: bool,
    /// What to do with keys that have a lease
    #[arg(long, value_enum, default_value_t = LeaseMode::Copy)]
    leases: LeaseMode,
    /// When to raise the destination's revision above the source's, which compacts it
    #[arg(long, value_enum, default_value_t = RaiseMode::Auto, value_name = "WHEN")]
    raise_revision: RaiseMode,
    /// Store the position in this key of the destination, and resume from it
    #[arg(long, value_name = "KEY")]
    state_key: Option<OsString>,
    /// Give the destination the same revisions, versions and leases. It must be an empty Holdfast keyspace, or equal to
    /// the source at some revision
    #[arg(long, conflicts_with_all = PARTIAL_COPY_FLAGS)]
    keep_revisions: bool,
    /// Take over from the running mirror, wait until the source is quiet, compare both stores, and exit
    #[arg(long, requires = "keep_revisions", conflicts_with = "once", conflicts_with_all = PARTIAL_COPY_FLAGS)]
    switch: bool,
    /// How long the source must take no write before the switch
    #[arg(long, requires = "switch", default_value = "3s", value_parser = duration, value_name = "TIME")]
    quiet_for: Duration,
    /// Copy keys that authentication protects in the source to a destination without authentication
    #[arg(long)]
    no_users: bool,
    /// Exit when the destination has caught up
    #[arg(long)]
    once: bool,
    /// Maximum number of operations in one transaction of the destination
    #[arg(long, default_value_t = 128, value_name = "OPS", value_parser = clap::value_parser!(u32).range(2..))]
    max_txn_ops: u32,
}

struct Mirror<'a> {
    args: &'a MirrorArgs,
    progress: Progress<'a>,
    source: Client,
    prefix: Bytes,
    dest_prefix: Bytes,
    destination: Destination,
    leases: Leases,
    /// The source revision that the destination has reached. During a copy, the revision that is being copied.
    revision: i64,
    /// The highest revision that the source is known to have.
    latest_revision: i64,
    /// The destination is known to be compacted up to at least this revision.
    raised_to: i64,
    /// Whether the destination had old versions when the mirror started. A raise of its revision would erase them.
    had_history: bool,
    copying: Option<Copying>,
    /// The newest version of a key that was read from the source. A source that still has it has not gone back.
    witness: Option<KeyValue>,
    /// The number of keys that were written or deleted.
    changes: u64,
}

pub async fn run(
    source: &Client,
    global: &Global,
    args: &MirrorArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    if args.keep_revisions {
        let target = connect(source, &source.keyspace_name().await?, global, args).await?;
        return lockstep::run(source.clone(), target, args, Progress::new(screen)).await;
    }
    let mut mirror = Mirror::start(source, global, args, screen).await?;
    let outcome = keep_mirroring(&mut mirror, args).await;
    outcome.map_err(|failure| match mirror.changes {
        0 => failure,
        changes => failure.after(format_args!(
            "{changes} changes were written to the destination"
        )),
    })
}

/// Runs the mirror through all errors that it can overcome.
async fn keep_mirroring(mirror: &mut Mirror<'_>, args: &MirrorArgs) -> Result<Code, Failure> {
    loop {
        let error = match mirror.advance().await {
            Ok(()) => return Ok(Code::Ok),
            Err(Failure::Request(error)) => error,
            Err(failure) => return Err(failure),
        };
        match error.kind() {
            ErrorKind::Compacted | ErrorKind::WatchCompacted { .. } if args.prune => {
                warn(format_args!("{error}; comparing all keys again"));
                mirror.copy_at(0);
            }
            ErrorKind::Compacted | ErrorKind::WatchCompacted { .. } => {
                warn(
                    "deletes may have been missed; run the mirror with --prune to compare all keys again",
                );
                return Err(error.into());
            }
            ErrorKind::LeaseNotFound | ErrorKind::LeaseLost(_) => {
                warn("a lease may have ended in the destination; comparing all keys again");
                mirror.leases.clear();
                mirror.copy_at(mirror.revision);
            }
            ErrorKind::TooLarge | ErrorKind::TooManyOperations => {
                warn(
                    "the destination refuses a transaction, and the mirror splits no revision. Raise the destination's \
                     --max-request-bytes or --max-txn-ops, and run the command again",
                );
                return Err(error.into());
            }
            kind if !args.once
                && (error.is_retryable() || matches!(kind, ErrorKind::RetryForgotten(_))) =>
            {
                warn(format_args!("{error}; trying again"));
            }
            _ => return Err(error.into()),
        }
        sleep(TICK).await;
    }
}

impl<'a> Mirror<'a> {
    async fn start(
        source: &Client,
        global: &Global,
        args: &'a MirrorArgs,
        screen: &'a mut Screen,
    ) -> Result<Self, Failure> {
        let encoding = screen.encoding;
        let decode =
            |arg: &Option<OsString>| arg.as_ref().map(|arg| encoding.decode_arg(arg)).transpose();
        let prefix = decode(&args.prefix)?.unwrap_or_default();
        let dest_prefix = match decode(&args.dest_prefix)? {
            Some(dest_prefix) => dest_prefix,
            None if args.no_dest_prefix => Bytes::new(),
            None => prefix.clone(),
        };
        let keyspace = &source.keyspace_name().await?;
        let target = connect(source, keyspace, global, args).await?;
        let origin = format!(
            "cluster {:x}, keyspace {keyspace}, prefix '{}' to '{}'",
            source.cluster_id().unwrap_or_default(),
            prefix.escape_ascii(),
            dest_prefix.escape_ascii(),
        );
        let had_history = revisions::has_history(&target).await?;
        let mut destination = Destination::new(target.clone(), args.max_txn_ops as usize);
        let revision = match decode(&args.state_key)? {
            Some(key) => destination.resume(key, origin).await?,
            None => 0,
        };
        let mut mirror = Self {
            args,
            progress: Progress::new(screen),
            source: source.clone(),
            prefix,
            dest_prefix,
            destination,
            leases: Leases::new(args.leases, source.clone(), target),
            revision,
            latest_revision: 0,
            raised_to: 0,
            had_history,
            copying: None,
            witness: None,
            changes: 0,
        };
        if revision > mirror.source_revision().await? {
            return Err(Failure::usage(format!(
                "the state key has revision {revision}, which the source has not reached; delete the key to start again"
            )));
        }
        // Copy all keys again if there are leases, because the copied leases may have expired while no mirror ran.
        if revision == 0 || mirror.leases.are_needed().await? {
            mirror.copy_at(revision);
        }
        Ok(mirror)
    }

    /// Copies and follows the source until an error occurs or, with `--once`, until the destination has caught up.
    async fn advance(&mut self) -> Result<(), Failure> {
        loop {
            self.check_source().await?;
            self.raise_revision().await?;
            while self.copying.is_some() {
                self.copy_page().await?;
            }
            self.follow().await?;
            if self.copying.is_none() {
                return Ok(());
            }
        }
    }

    async fn source_revision(&self) -> Result<i64, Failure> {
        Ok(read::current_revision(&self.source).await?)
    }

    fn dest_key(&self, key: &[u8]) -> Bytes {
        [&self.dest_prefix[..], &key[self.prefix.len()..]]
            .concat()
            .into()
    }

    /// Returns the write to the destination for a source key, or `None` if the key is not mirrored.
    async fn change(&mut self, kv: KeyValue, is_deleted: bool) -> Result<Option<Change>, Failure> {
        if !kv.key.starts_with(&self.prefix) {
            return Ok(None);
        }
        if !is_deleted
            && self
                .witness
                .as_ref()
                .is_none_or(|it| it.mod_revision <= kv.mod_revision)
        {
            self.witness = Some(kv.clone());
        }
        let key = self.dest_key(&kv.key);
        if key.is_empty() || self.destination.is_state_key(&key) {
            let key = kv.key.escape_ascii();
            warn(format_args!(
                "warning: '{key}' is left out: it would be the empty key or the state key"
            ));
            return Ok(None);
        }
        let lease = if is_deleted {
            None
        } else {
            self.leases.translate(kv.lease).await?
        };
        let put = lease.map(|lease| (kv.value, lease));
        Ok(Some(Change { key, put }))
    }

    async fn write(&mut self, changes: Vec<Change>, revision: Option<i64>) -> Result<(), Failure> {
        self.destination.write(&changes, revision).await?;
        self.changes += changes.len() as u64;
        Ok(())
    }

    fn report(
        &mut self,
        text: String,
        mut fields: serde_json::Value,
        urgent: bool,
    ) -> Result<(), Failure> {
        fields["revision"] = json!(self.revision);
        fields["changes"] = json!(self.changes);
        self.progress.report(text, fields, urgent)
    }
}

/// Connects to the destination. Fails if it is the same keyspace of the same cluster as the source.
async fn connect(
    source: &Client,
    keyspace: &str,
    global: &Global,
    args: &MirrorArgs,
) -> Result<Client, Failure> {
    let mut builder = Client::builder()
        .endpoints(args.destination.split(','))
        .tls(tls_files(
            &args.dest_cacert,
            &args.dest_cert,
            &args.dest_key,
        ))
        .timeout(global.timeout)
        .connect_timeout(global.timeout)
        .retry_unprotected_writes(true);
    if let Some(user) = &args.dest_user {
        let (name, password) = name_and_password(user, args.dest_password.as_deref())?;
        builder = builder.user(name, password);
    }
    if let Some(keyspace) = &args.dest_keyspace {
        builder = builder.keyspace(keyspace);
    }
    let target = builder.connect().await?;
    source.check_endpoints().await?;
    target.check_endpoints().await?;
    // Two clusters that were founded with the same settings can have the same id, so compare the members too.
    let is_same_cluster = source.cluster_id() == target.cluster_id() && {
        let (ours, theirs) = (
            source.admin().members().await?,
            target.admin().members().await?,
        );
        ours.iter().any(|member| theirs.contains(member))
    };
    let is_etcd = |client: &Client| client.server_kind() == ServerKind::Etcd;
    let dest_keyspace = &*target.keyspace_name().await?;
    for (client, name) in [(source, keyspace), (&target, dest_keyspace)] {
        if is_etcd(client) && name != DEFAULT_KEYSPACE {
            return Err(Failure::usage(format!(
                "etcd has no keyspace {name}; --keyspace is for the source and --dest-keyspace for the destination"
            )));
        }
    }
    if is_same_cluster && keyspace == dest_keyspace {
        return Err(Failure::usage(
            "the source and the destination are the same keyspace",
        ));
    }
    if !args.no_users
        && is_protected(source).await.unwrap_or(global.user.is_some())
        && !is_protected(&target)
            .await
            .unwrap_or(args.dest_user.is_some())
    {
        return Err(Failure::usage(
            "authentication is on in the source and off in the destination, so every client could read and change the \
             copied keys. First import the users with `snapshot restore --users-only`, or accept this with --no-users",
        ));
    }
    Ok(target)
}
