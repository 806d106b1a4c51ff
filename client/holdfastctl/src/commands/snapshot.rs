//! `snapshot save`, `status` and `restore`: backups in files.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use holdfast_backup::{
    Contents, Source,
    format::{Decoder, Encoder},
    time,
};
use holdfast_client::Client;
use serde_json::{Value, json};

use super::restore::{
    load::{self, Options},
    progress::Progress,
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
  holdfastctl snapshot status all.backup
  holdfastctl snapshot restore default.backup --as copy
  holdfastctl keyspace drop copy --confirm copy --force";

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a keyspace to a file, while writes go on
    ///
    /// The file appears only when it is complete and checked.
    Save {
        /// The file to write
        file: PathBuf,
        /// Save all keyspaces; each is consistent by itself
        #[arg(long)]
        all: bool,
    },
    /// Check a snapshot of Holdfast or etcd, and show what it holds
    Status {
        /// The file to read
        file: PathBuf,
        /// Accept a database that was copied from etcd's data directory
        #[arg(long)]
        skip_hash_check: bool,
    },
    /// Load a snapshot of Holdfast or etcd into the running cluster
    ///
    /// It restores all keyspaces of the file, or the one that --keyspace names. The file is checked before anything
    /// changes. A keyspace serves no client while it is loaded. If the command is interrupted, run it again.
    Restore {
        /// The file to read
        file: PathBuf,
        /// Accept a database that was copied from etcd's data directory
        #[arg(long)]
        skip_hash_check: bool,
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
        SnapshotCommand::Save { file, all } => {
            let client = global.client().connect().await?;
            let signals = Signals::catch("a file whose name ends in .part may be left")?;
            match signals.race(save(&client, &file, all)).await {
                Some(contents) => show(&contents?, screen),
                None => Ok(signals.received().unwrap_or(Code::Interrupted)),
            }
        }
        SnapshotCommand::Status {
            file,
            skip_hash_check,
        } => show(&open(&file, skip_hash_check).await?.1, screen),
        SnapshotCommand::Restore {
            file,
            skip_hash_check,
            options,
        } => {
            let (source, contents) = open(&file, skip_hash_check).await?;
            let plan = load::plan(source, contents, global.keyspace.as_deref(), &options)?;
            let client = global.client().connect().await?;
            load::run(&client, &[plan], &options, screen).await
        }
    }
}

fn of_file(file: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::Io(io::Error::other(format!("{}: {error}", file.display())))
}

async fn open(file: &Path, skip_hash_check: bool) -> Result<(Source, Vec<Contents>), Failure> {
    let checked = async {
        let source = Source::open(file, skip_hash_check).await?;
        let contents = load::check(&source).await?;
        Ok::<_, holdfast_backup::Error>((source, contents))
    };
    checked.await.map_err(|error| of_file(file, error))
}

/// A file that is removed unless it was renamed.
struct Partial(PathBuf);

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

async fn save(client: &Client, path: &Path, all: bool) -> Result<Vec<Contents>, Failure> {
    let failed = |error: io::Error| of_file(path, error);
    // The rename would replace a device or a pipe.
    if fs::metadata(path).is_ok_and(|present| !present.is_file()) {
        return Err(Failure::usage(format!(
            "{} is not a regular file",
            path.display()
        )));
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{}.part", std::process::id()));
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(&name);
    let mut file = file.map_err(failed)?;
    let partial = Partial(name.into());
    let (mut progress, mut saved) = (Progress::default(), 0);
    let mut write = |bytes: &[u8]| {
        saved += bytes.len() as i64;
        progress.show(|| format!("saved {}", output::size(saved)));
        file.write_all(bytes).map_err(failed)
    };
    if all {
        copy_all(client, &mut write).await?;
    } else {
        // The bytes are not decoded here, so this also saves a snapshot of etcd.
        let mut stream = client.snapshot().await?;
        while let Some(bytes) = stream.message().await? {
            write(&bytes)?;
        }
    }
    file.sync_all().map_err(failed)?;
    let (_, contents) = open(&partial.0, false).await?;
    fs::rename(&partial.0, path).map_err(failed)?;
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
    let directory = File::open(directory.unwrap_or(Path::new(".")));
    directory.and_then(|it| it.sync_all()).map_err(failed)?;
    Ok(contents)
}

/// Joins the snapshots of all keyspaces under one checksum, so that none can go missing.
async fn copy_all(
    client: &Client,
    write: &mut impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut encoder = Encoder::default();
    for keyspace in client.keyspaces().await? {
        let name = keyspace.name;
        let broken = |error| io::Error::other(format!("the snapshot of {name:?}: {error}"));
        let mut stream = client.keyspace(&name)?.snapshot().await?;
        let mut decoder = Decoder::default();
        while let Some(bytes) = stream.message().await? {
            decoder.push(&bytes);
            while let Some(part) = decoder.next_part().map_err(broken)? {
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
