//! `snapshot save`: copies a snapshot to a file, which appears only when it is complete, or to standard output.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};
use holdfast_backup::{
    Contents, Error, EtcdWriter,
    encryption::Recipients,
    format::{Decoder, Encoder, Part},
};
use holdfast_client::{
    Bytes, Client, ErrorKind, SnapshotStream,
    proto::v1::{BackupAccounts, BackupHeader},
};

use super::{of_file, open};
use crate::{
    commands::restore::{accounts, progress::Progress},
    exit::{Code, Failure, warn},
    output,
};

#[derive(Debug, Args)]
pub struct SaveArgs {
    /// The file to write, or - for standard output
    file: PathBuf,
    /// Save all keyspaces, each at its own revision
    #[arg(long)]
    all: bool,
    /// Leave out the users and their password hashes
    #[arg(long)]
    no_users: bool,
    /// If no node has a quorum, save what one node has. That may lack acknowledged writes
    #[arg(long)]
    allow_stale: bool,
    /// Encrypt the file for this age public key. May be repeated
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    encrypt_to: Vec<String>,
    /// The format of the file
    #[arg(long, value_enum, default_value_t = FileFormat::Holdfast)]
    format: FileFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FileFormat {
    /// For `holdfastctl snapshot restore`
    Holdfast,
    /// Also for `etcdutl snapshot restore`: one keyspace without its settings
    Etcd,
}

impl SaveArgs {
    pub fn is_to_output(&self) -> bool {
        self.file == Path::new("-")
    }

    /// Refuses flags that do not fit together.
    pub fn check(&self) -> Result<(), Failure> {
        self.recipients()?;
        let why = if self.format == FileFormat::Etcd && self.all {
            "a snapshot of etcd has one keyspace; select it with --keyspace in place of --all"
        } else if self.format == FileFormat::Etcd && !self.encrypt_to.is_empty() {
            "etcdutl reads no encrypted file; save it to - and pipe it to `age`"
        } else if self.is_to_output() && io::stdout().is_terminal() {
            "standard output is a terminal; redirect it, and give `kubectl exec` no -t"
        } else {
            return Ok(());
        };
        Err(Failure::usage(why))
    }

    fn recipients(&self) -> Result<Recipients, Failure> {
        Recipients::parse(&self.encrypt_to).map_err(|error| Failure::usage(error.to_string()))
    }
}

/// A temporary file that is removed on drop, unless it was renamed.
struct Partial(PathBuf);

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

pub(super) fn create_private(path: &OsStr) -> io::Result<File> {
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

/// Sends the requests of `snapshot save`. They require a quorum. With `--allow-stale`, the answer of a single node is
/// accepted once a request has failed for lack of a quorum.
struct Quorum {
    is_optional: bool,
    is_lost: bool,
}

impl Quorum {
    fn new(args: &SaveArgs) -> Self {
        Self {
            is_optional: args.allow_stale,
            is_lost: false,
        }
    }

    /// Sends a request. The argument of the closure says whether the answer needs a quorum.
    async fn ask<T, F>(&mut self, ask: impl Fn(bool) -> F) -> Result<T, Failure>
    where
        F: Future<Output = holdfast_client::Result<T>>,
    {
        if self.is_lost {
            return Ok(ask(false).await?);
        }
        match ask(true).await {
            Err(error) if error.is_retryable() && !self.is_optional => {
                warn(
                    "if the quorum is lost, --allow-stale saves what one node has; give it a new file",
                );
                Err(error.into())
            }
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
                client.admin().snapshot().await
            } else {
                client.admin().snapshot_without_quorum().await
            }
        };
        self.ask(ask).await
    }
}

/// Returns the names of the keyspaces that serve clients.
async fn names(client: &Client, needs_quorum: bool) -> holdfast_client::Result<Vec<String>> {
    if !needs_quorum {
        let known = client.admin().activity().await?.keyspaces.into_iter();
        return Ok(known
            .filter(|it| it.kept_until_ms == 0)
            .map(|it| it.name)
            .collect());
    }
    let all = client.admin().keyspaces().await?.into_iter();
    Ok(all
        .filter(|it| it.is_backed_up())
        .map(|it| it.name)
        .collect())
}

const LACKS_USERS: &str = "authentication is on, but the snapshot has no users: they need the right backup, and on a node of \
    release 0.3 also --all";

fn lacks_users(header: &BackupHeader) -> bool {
    header.was_protected() && header.accounts.is_none()
}

/// Saves a snapshot, and returns what it holds.
pub(super) async fn save(client: &Client, args: &SaveArgs) -> Result<Vec<Contents>, Failure> {
    let mut recipients = args.recipients()?;
    let path = &args.file;
    let failed = |error: io::Error| of_file(path, error);
    // Refuse a path that is not a regular file, because the final rename would replace a device or a pipe.
    if !args.is_to_output() && fs::metadata(path).is_ok_and(|present| !present.is_file()) {
        return Err(Failure::usage(format!(
            "{} is not a regular file; use - for standard output",
            path.display()
        )));
    }
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    if args.is_to_output() {
        let mut output = io::stdout();
        let contents = copy(
            client,
            args,
            &recipients,
            &std::env::temp_dir(),
            &mut output,
        )
        .await?;
        output.flush().map_err(failed)?;
        return Ok(Vec::from_iter(contents));
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{}.part", std::process::id()));
    let mut file = create_private(&name).map_err(failed)?;
    let partial = Partial(name.into());
    let identities = recipients.add_own_key();
    let converted = copy(client, args, &recipients, directory, &mut file).await?;
    file.sync_all().map_err(failed)?;
    let contents = match converted {
        Some(contents) => vec![contents],
        None => open(&partial.0, false, identities).await?.1,
    };
    let header = contents.first().map(|it| &it.header);
    if !args.no_users && header.is_some_and(lacks_users) {
        warn(format_args!("warning: {LACKS_USERS}"));
    }
    fs::rename(&partial.0, path).map_err(failed)?;
    File::open(directory)
        .and_then(|it| it.sync_all())
        .map_err(failed)?;
    Ok(contents)
}

/// Writes the snapshot to `output`. Returns its contents if it was converted, because that checks it too. `scratch` is
/// a directory for temporary files.
async fn copy(
    client: &Client,
    args: &SaveArgs,
    recipients: &Recipients,
    scratch: &Path,
    output: &mut impl Write,
) -> Result<Option<Contents>, Failure> {
    let failed = |error: io::Error| of_file(&args.file, error);
    let (mut sealer, mut progress, mut saved) = (recipients.sealer(), Progress::default(), 0);
    let mut write = |bytes: &[u8]| {
        saved += bytes.len() as i64;
        progress.show(|| format!("saved {}", output::size(saved)));
        let sealed = sealer.seal(Bytes::copy_from_slice(bytes));
        output.write_all(&sealed).map_err(failed)
    };
    let mut converted = None;
    if args.format == FileFormat::Etcd {
        converted = Some(copy_for_etcd(client, args, scratch, &mut write).await?);
    } else if args.all || args.no_users {
        copy_keyspaces(client, args, &mut write).await?;
    } else {
        // The bytes are not decoded here, so this also saves a snapshot of etcd.
        let mut stream = Quorum::new(args).snapshot(client).await?;
        while let Some(bytes) = stream.message().await? {
            write(&bytes)?;
        }
    }
    output.write_all(&sealer.finish()).map_err(failed)?;
    Ok(converted)
}

/// Converts a snapshot of the client's keyspace to etcd's format. So this works with nodes of any version.
async fn copy_for_etcd(
    client: &Client,
    args: &SaveArgs,
    scratch: &Path,
    write: &mut impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Contents, Failure> {
    let failed = |error| match error {
        Error::NotABackup => {
            Failure::usage("the server is not Holdfast; a snapshot of etcd needs no --format")
        }
        Error::Io(error) => of_file(scratch, error),
        error => io::Error::other(format!("the snapshot: {error}")).into(),
    };
    let (mut quorum, mut decoder) = (Quorum::new(args), Decoder::default());
    let mut writer = EtcdWriter::new(scratch).map_err(failed)?;
    let ask = |needs_quorum| client.admin().snapshot_to_convert(needs_quorum);
    let mut stream = quorum.ask(ask).await?;
    while let Some(bytes) = stream.message().await? {
        decoder.push(&bytes);
        while let Some(mut part) = decoder.next_part().map_err(failed)? {
            match &mut part {
                Part::Keyspace(header) if args.no_users => header.accounts = None,
                Part::Keyspace(header) if header.accounts.is_none() => {
                    header.accounts = accounts_for_etcd(client, &mut quorum).await?;
                }
                _ => {}
            }
            writer.add(part).map_err(failed)?;
        }
    }
    decoder.finish().map_err(failed)?;
    let contents = writer.contents().clone();
    let mut bytes = writer.finish().map_err(failed)?;
    while !bytes.is_done() {
        write(&bytes.next_chunk().map_err(failed)?)?;
        // Let a signal interrupt the command.
        tokio::task::yield_now().await;
    }
    Ok(contents)
}

/// Fetches the users that a snapshot lacks. etcd's format cannot say that they are missing, so it needs them.
async fn accounts_for_etcd(
    client: &Client,
    quorum: &mut Quorum,
) -> Result<Option<BackupAccounts>, Failure> {
    let accounts = quorum.ask(|needs_quorum| accounts::for_snapshot(client, needs_quorum));
    match accounts.await {
        Err(Failure::Request(error)) if is_not_permitted(error.kind()) => Err(Failure::Stopped(
            Code::Failed,
            "the users need the right backup, and an etcd without them would open the keys to every client; \
             --no-users accepts that"
                .to_owned(),
        )),
        accounts => accounts,
    }
}

/// Returns whether a valid user lacks a right. A failed sign-in is denied too.
fn is_not_permitted(error: &ErrorKind) -> bool {
    matches!(error, ErrorKind::Denied(why) if why.ends_with("permission denied"))
}

/// Writes the snapshots of the selected keyspaces as one stream with one checksum, so that a missing keyspace is detected.
/// Only the first has the users.
async fn copy_keyspaces(
    client: &Client,
    args: &SaveArgs,
    write: &mut impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut encoder, mut quorum) = (Encoder::default(), Quorum::new(args));
    let mut accounts = None;
    if !args.no_users {
        let ask = |needs_quorum| accounts::for_snapshot(client, needs_quorum);
        accounts = quorum.ask(ask).await?;
    }
    let selected = if args.all {
        quorum
            .ask(|needs_quorum| names(client, needs_quorum))
            .await?
    } else {
        vec![client.keyspace_name().await?]
    };
    for name in selected {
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
