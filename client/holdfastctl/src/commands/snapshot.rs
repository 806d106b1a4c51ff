//! The `snapshot` commands `save`, `status`, `restore` and `keygen`, which work with backup files.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use holdfast_backup::{
    Contents, Source,
    encryption::{self, Identities, Recipients},
    format::{Decoder, Encoder, Part},
    time,
};
use holdfast_client::{Bytes, Client, DEFAULT_KEYSPACE, SnapshotStream};
use holdfast_restore::{Request, survey};
use serde_json::{Value, json};

use super::restore::{
    accounts,
    apply::{apply, refused},
    options::{Keys, Options},
    progress::Progress,
    remote::Remote,
};
use crate::{
    args::Global,
    exit::{Code, Failure, warn},
    output::{self, Format, Screen},
    signals::Signals,
};

pub const EXAMPLES: &str = "\
Examples:
  holdfastctl snapshot save default.backup
  holdfastctl snapshot save --all all.backup
  holdfastctl snapshot status all.backup
  holdfastctl snapshot keygen backup.key > backup.pub
  holdfastctl snapshot save --encrypt-to \"$(cat backup.pub)\" secret.backup
  holdfastctl snapshot status --identity backup.key secret.backup
  holdfastctl snapshot restore default.backup --as copy
  holdfastctl keyspace drop copy --confirm copy --force";

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a keyspace to a file, without blocking writes
    ///
    /// The file appears only when it is complete and checked. If no node has a quorum within --timeout, the command
    /// warns and saves what one node has.
    Save {
        /// The file to write
        file: PathBuf,
        /// Save all keyspaces, each at its own revision, and the users with their password hashes
        #[arg(long)]
        all: bool,
        /// Encrypt the file for this age public key. May be repeated
        #[arg(long, value_name = "KEY", value_delimiter = ',')]
        encrypt_to: Vec<String>,
    },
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
        SnapshotCommand::Save {
            file,
            all,
            encrypt_to,
        } => {
            let recipients = Recipients::parse(&encrypt_to);
            let recipients = recipients.map_err(|error| Failure::usage(error.to_string()))?;
            let client = global.client().connect().await?;
            let signals = Signals::catch("a file whose name ends in .part may be left")?;
            match signals.race(save(&client, &file, all, recipients)).await {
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
            let live = remote.live(is_target).await?;
            apply(&remote, survey, &live, &request, options.dry_run, screen).await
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

/// A temporary file that is removed on drop, unless it was renamed.
struct Partial(PathBuf);

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

fn create_private(path: &OsStr) -> io::Result<File> {
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

/// Sends the requests of `snapshot save`. They require a quorum until one fails for lack of it. From then on, the
/// answer of a single node is accepted.
#[derive(Default)]
struct Quorum {
    is_lost: bool,
}

impl Quorum {
    /// Sends a request, and falls back to one node's answer if there is no quorum. The argument of the closure says
    /// whether the answer needs a quorum.
    async fn ask<T, F>(&mut self, ask: impl Fn(bool) -> F) -> Result<T, Failure>
    where
        F: Future<Output = holdfast_client::Result<T>>,
    {
        if self.is_lost {
            return Ok(ask(false).await?);
        }
        match ask(true).await {
            Err(error) if error.is_retryable() => {
                let answer = ask(false).await?;
                self.is_lost = true;
                warn(format_args!(
                    "warning: no quorum has answered ({error}), so the snapshot may lack acknowledged writes"
                ));
                Ok(answer)
            }
            answer => Ok(answer?),
        }
    }

    async fn snapshot(&mut self, client: &Client) -> Result<SnapshotStream, Failure> {
        let ask = |needs_quorum| async move {
            if needs_quorum {
                client.snapshot().await
            } else {
                client.snapshot_without_quorum().await
            }
        };
        self.ask(ask).await
    }
}

/// Returns the names of the keyspaces that serve clients.
async fn names(client: &Client, needs_quorum: bool) -> holdfast_client::Result<Vec<String>> {
    if !needs_quorum {
        let known = client.activity().await?.keyspaces.into_iter();
        return Ok(known
            .filter(|it| it.kept_until_ms == 0)
            .map(|it| it.name)
            .collect());
    }
    let all = client.keyspaces().await?.into_iter();
    Ok(all
        .filter(|it| it.is_backed_up())
        .map(|it| it.name)
        .collect())
}

async fn save(
    client: &Client,
    path: &Path,
    all: bool,
    mut recipients: Recipients,
) -> Result<Vec<Contents>, Failure> {
    let failed = |error: io::Error| of_file(path, error);
    // Refuse a path that is not a regular file, because the final rename would replace a device or a pipe.
    if fs::metadata(path).is_ok_and(|present| !present.is_file()) {
        return Err(Failure::usage(format!(
            "{} is not a regular file",
            path.display()
        )));
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{}.part", std::process::id()));
    let mut file = create_private(&name).map_err(failed)?;
    let identities = recipients.add_own_key();
    let mut sealer = recipients.sealer();
    let partial = Partial(name.into());
    let (mut progress, mut saved) = (Progress::default(), 0);
    let mut write = |bytes: &[u8]| {
        saved += bytes.len() as i64;
        progress.show(|| format!("saved {}", output::size(saved)));
        file.write_all(&sealer.seal(Bytes::copy_from_slice(bytes)))
            .map_err(failed)
    };
    if all {
        copy_all(client, &mut write).await?;
    } else {
        // The bytes are not decoded here, so this also saves a snapshot of etcd.
        let mut stream = Quorum::default().snapshot(client).await?;
        while let Some(bytes) = stream.message().await? {
            write(&bytes)?;
        }
    }
    file.write_all(&sealer.finish()).map_err(failed)?;
    file.sync_all().map_err(failed)?;
    let (_, contents) = open(&partial.0, false, identities).await?;
    fs::rename(&partial.0, path).map_err(failed)?;
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
    let directory = File::open(directory.unwrap_or(Path::new(".")));
    directory.and_then(|it| it.sync_all()).map_err(failed)?;
    Ok(contents)
}

/// Writes the snapshots of all keyspaces as one stream with one checksum, so that a missing keyspace is detected.
async fn copy_all(
    client: &Client,
    write: &mut impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut encoder, mut quorum) = (Encoder::default(), Quorum::default());
    let mut accounts = quorum
        .ask(|needs_quorum| accounts::for_snapshot(client, needs_quorum))
        .await?;
    for name in quorum
        .ask(|needs_quorum| names(client, needs_quorum))
        .await?
    {
        let broken = |error| io::Error::other(format!("the snapshot of {name:?}: {error}"));
        let mut stream = quorum.snapshot(&client.keyspace(&name)?).await?;
        let mut decoder = Decoder::default();
        while let Some(bytes) = stream.message().await? {
            decoder.push(&bytes);
            while let Some(mut part) = decoder.next_part().map_err(broken)? {
                if let Part::Keyspace(header) = &mut part {
                    header.accounts = accounts.take();
                }
                write(&encoder.encode(part))?;
            }
        }
        decoder.finish().map_err(broken)?;
    }
    write(&encoder.finish())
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
