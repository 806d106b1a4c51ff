//! The `snapshot` commands `save`, `status`, `restore` and `keygen`, which work with backup files.

mod save;

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::Subcommand;
use holdfast_backup::{
    Contents, Source,
    encryption::{self, Identities},
    time,
};
use holdfast_client::DEFAULT_KEYSPACE;
use holdfast_restore::{
    Request,
    operation::{Operation, Origin},
    survey,
};
use serde_json::{Value, json};

use self::save::{SaveArgs, create_private, save};
use super::restore::{
    apply::{apply, explained, refused},
    options::{Keys, Options},
    progress::Progress,
    remote::Remote,
};
use crate::{
    args::Global,
    exit::{Code, Failure},
    output::{self, Format, Screen},
    signals::Signals,
};

pub const EXAMPLES: &str = "\
Examples:
  holdfastctl snapshot save default.backup
  holdfastctl snapshot save --all all.backup
  holdfastctl snapshot save --format etcd for-etcd.db
  holdfastctl snapshot status all.backup
  holdfastctl snapshot keygen backup.key > backup.pub
  holdfastctl snapshot save --encrypt-to \"$(cat backup.pub)\" secret.backup
  holdfastctl snapshot status --identity backup.key secret.backup
  holdfastctl snapshot restore default.backup --as copy
  holdfastctl keyspace drop copy --confirm copy --force";

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a keyspace and the users to a file, without blocking writes
    ///
    /// The file appears only when it is complete and checked; check a copy from standard output with `snapshot status`. The command fails if no node has a quorum
    /// within --timeout.
    Save(SaveArgs),
    /// Create a private key for encrypted backups, and print its public key
    Keygen {
        /// The file to write; it must not exist
        file: PathBuf,
    },
    /// Check a snapshot of Holdfast or etcd, and show what it holds
    Status {
        /// The file to read
        file: PathBuf,
        /// Accept a database that was copied from etcd's data directory
        #[arg(long)]
        skip_hash_check: bool,
        #[command(flatten)]
        keys: Keys,
    },
    /// Load a snapshot of Holdfast or etcd into the running cluster
    ///
    /// Restores all keyspaces of the file, or the one that is selected. The file is checked and the plan is printed
    /// before anything changes. A keyspace that is being replaced keeps serving until the new data is loaded. If the command is
    /// interrupted, run it again.
    Restore {
        /// The file to read
        file: PathBuf,
        /// Accept a database that was copied from etcd's data directory
        #[arg(long)]
        skip_hash_check: bool,
        /// Restore all keyspaces of the file, although the host name or the user selects one
        #[arg(long, conflicts_with = "name")]
        all: bool,
        #[command(flatten)]
        keys: Keys,
        #[command(flatten)]
        options: Options,
    },
}

pub async fn run(
    global: &Global,
    command: SnapshotCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    match command {
        SnapshotCommand::Save(args) => {
            args.check()?;
            let client = global.client().connect().await?;
            let signals = Signals::catch("a file whose name ends in .part may be left")?;
            match signals.race(save(&client, &args)).await {
                Some(saved) if args.is_to_output() => saved.map(|_| Code::Ok),
                Some(contents) => show(&contents?, screen),
                None => Ok(signals.received().unwrap_or(Code::Interrupted)),
            }
        }
        SnapshotCommand::Keygen { file } => {
            let (private, public) = encryption::generate_key();
            let created = create_private(file.as_os_str());
            let written =
                created.and_then(|mut it| it.write_all(private.as_bytes()).and(it.sync_all()));
            written.map_err(|error| of_file(&file, error))?;
            screen.line(public).map(|()| Code::Ok)
        }
        SnapshotCommand::Status {
            file,
            skip_hash_check,
            keys,
        } => show(&open(&file, skip_hash_check, keys.read()?).await?.1, screen),
        SnapshotCommand::Restore {
            file,
            skip_hash_check,
            all,
            keys,
            options,
        } => {
            let (source, contents) = open(&file, skip_hash_check, keys.read()?).await?;
            let remote = Remote::connect(global).await?;
            let is_selected = global.keyspace.is_some() || remote.selected() != DEFAULT_KEYSPACE;
            let request = Request {
                keyspace: (is_selected && !all).then(|| remote.selected().to_owned()),
                ..options.request()
            };
            let survey = survey::of_file(source, contents, &request);
            let survey = survey.map_err(|it| refused("the snapshot", it))?;
            let is_target = |name: &str| survey.backup.keyspaces.iter().any(|it| it.target == name);
            // The users of one keyspace come only into a cluster in which no keyspace has data.
            let needs_all = survey.backup.is_single_snapshot && survey.backup.accounts.is_some();
            let is_involved = |name: &str| needs_all || is_target(name);
            let live = remote.live(is_involved).await?;
            let path = &file.to_string_lossy();
            let origin = Origin::File { survey, path };
            let planned = Operation::plan(&remote, origin, &live, &request, &mut |_| {}).await;
            let operation = explained(planned, &remote, "the snapshot").await?;
            apply(&remote, operation, options.dry_run, screen).await
        }
    }
}

fn of_file(file: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::Io(io::Error::other(format!("{}: {error}", file.display())))
}

async fn open(
    file: &Path,
    skip_hash_check: bool,
    identities: Identities,
) -> Result<(Source, Vec<Contents>), Failure> {
    let checked = async {
        let source = Source::open(file, skip_hash_check, identities).await?;
        let contents = source.check(Progress::of_check()).await?;
        Ok::<_, holdfast_backup::Error>((source, contents))
    };
    checked.await.map_err(|error| of_file(file, error))
}

fn show(all: &[Contents], screen: &mut Screen) -> Result<Code, Failure> {
    let taken = |it: &Contents| (it.header.time_ms > 0).then(|| time::show(it.header.time_ms));
    if screen.format == Format::Json {
        let keyspaces = all.iter().map(|it| {
            json!({
                "keyspace": it.header.name,
                "revision": it.header.revision,
                "keys": it.keys,
                "leases": it.leases,
                "bytes": it.bytes,
                "time": taken(it),
            })
        });
        screen.json(&json!({ "keyspaces": keyspaces.collect::<Value>() }))?;
    } else {
        let rows = all.iter().map(|it| {
            [
                it.header.name.escape_debug().to_string(),
                it.header.revision.to_string(),
                it.keys.to_string(),
                it.leases.to_string(),
                output::size(it.bytes as i64),
                taken(it).unwrap_or_else(|| "unknown".to_owned()),
            ]
        });
        let head = ["keyspace", "revision", "keys", "leases", "size", "time"];
        screen.rows(&head, rows)?;
    }
    Ok(Code::Ok)
}
