//! Loads a verified backup into the cluster, for `snapshot restore` and `restore`.
//!
//! ```text
//!   check the backup ─▶ ask whether every keyspace would be accepted ─▶ for each: begin ─▶ load … ─▶ finish
//! ```
//!
//! Replacing a keyspace that has data takes two more steps. The backup is loaded into a staging keyspace, and then the
//! cluster switches to it.

use std::{collections::HashMap, io, time::Duration};

use clap::Args as ClapArgs;
use futures_util::{StreamExt, TryStreamExt, stream::FuturesUnordered};
use holdfast_backup::{
    Contents, Error, Source,
    archive::{At, History},
    format::Part,
    limits::CHUNK_BYTES,
    time,
};
use holdfast_client::{
    BoxFuture, Client, ErrorKind,
    proto::v1::{
        BackupRecords, BeginRestoreRequest, BeginRestoreResponse, KeyspaceSettings, LoadRequest,
        RestoreRequest,
    },
};
use prost::Message;
use serde_json::{Value, json};

use super::{begin, progress::Progress};
use crate::{
    exit::{self, Code, Failure},
    output::{Format, Screen},
};

/// The maximum number of load requests in flight. A few keep the log busy; more would only delay other keyspaces.
const LOADS_RUNNING_MAX: usize = 4;
/// The timeout of one request with its retries. It is long enough to outlast a leader election.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, ClapArgs)]
pub struct Options {
    /// Restore under this name, and keep the existing keyspace
    #[arg(long = "as", value_name = "NAME")]
    pub name: Option<String>,
    /// Replace the existing data of the keyspace, once the backup is loaded
    #[arg(long)]
    pub replace: bool,
    /// Let clients renew the restored leases [default: keep-alives fail, and the leases expire]
    #[arg(long)]
    keep_leases: bool,
    /// Continue N revisions above the backup [default: above every revision that a client can have seen]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    revision_bump: Option<i64>,
    /// Ignore the keyspace's settings in the backup, such as its home zone
    #[arg(long)]
    pub default_settings: bool,
}

/// The keyspaces to restore from one snapshot file or backup history.
pub struct Plan {
    source: Source,
    /// The destination name and the contents of each keyspace, by its name in the backup.
    keyspaces: HashMap<String, (String, Contents)>,
    /// Set only if the source is a backup archive, not a snapshot file.
    pub archived: Option<Archived>,
    /// Keyspace settings from the archive's catalog. They override those in the source, which can be older.
    pub settings: Option<KeyspaceSettings>,
}

/// Extra information for a restore from a backup archive.
pub struct Archived {
    /// Describes the backup history and the restored point. The text is the same when the command is run again.
    pub origin: String,
    /// The highest revision that the restored keyspace is known to have had, and its time.
    pub seen: (i64, u64),
    /// Whether the restore loads the newest backup that the destination cluster itself has written.
    pub is_own_newest: bool,
    /// Whether `--all` was given.
    pub is_of_all: bool,
}

impl Plan {
    /// Returns the names that the restored keyspaces get in the cluster.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.keyspaces.values().map(|(name, _)| name.as_str())
    }
}

/// Reads and verifies a whole backup, and returns a summary of each keyspace in it.
pub async fn check(source: &Source) -> Result<Vec<Contents>, Error> {
    let mut progress = Progress::default();
    let show = |keys| progress.show(|| format!("checked {keys} keys"));
    source.check(show).await
}

/// Reads and verifies the backup of a history at the point `at`. Warns about each unreadable object that was skipped.
pub async fn check_point(history: &History, at: At) -> Result<(Source, Vec<Contents>), Error> {
    let mut progress = Progress::default();
    let show = |keys| progress.show(|| format!("checked {keys} keys"));
    let checked = history.checked(at, show).await?;
    for error in &checked.passed_over {
        exit::warn(format_args!(
            "warning: {error}; the same state was read from other objects"
        ));
    }
    Ok((checked.source, checked.contents))
}

/// Chooses the keyspaces of a source and their names. `chosen` is `--keyspace`.
pub fn plan(
    source: Source,
    mut contents: Vec<Contents>,
    chosen: Option<&str>,
    options: &Options,
) -> Result<Plan, Failure> {
    let names: Vec<String> = contents.iter().map(|it| it.header.name.clone()).collect();
    // An etcd snapshot has no keyspaces, so `chosen` can only name the destination of its keys.
    if let Some(chosen) = chosen.filter(|_| !source.is_of_etcd()) {
        contents.retain(|it| it.header.name == chosen);
    }
    if contents.is_empty() || (contents.len() > 1 && options.name.is_some()) {
        return Err(Failure::usage(format!(
            "the backup has the keyspaces {names:?}; choose one with --keyspace, and give it a new name with --as"
        )));
    }
    let keyspaces = contents.into_iter().map(|contents| {
        let old = contents.header.name.clone();
        let new = options.name.as_deref().or(chosen).unwrap_or(&old);
        (old.clone(), (new.to_owned(), contents))
    });
    Ok(Plan {
        keyspaces: keyspaces.collect(),
        source,
        archived: None,
        settings: None,
    })
}

impl Plan {
    fn request(&self, contents: &Contents, options: &Options, check_only: bool) -> RestoreRequest {
        let header = &contents.header;
        let begin = BeginRestoreRequest {
            settings: (self.settings.clone())
                .or_else(|| header.settings.clone())
                .filter(|_| !options.default_settings),
            backup_revision: header.revision,
            revision_bump: options.revision_bump.unwrap_or(0),
            replace: options.replace,
            record_bytes_max: contents.record_bytes_max,
            check_only,
        };
        let of_backup = (header.revision, header.time_ms);
        let archived = self.archived.as_ref();
        let (revision_seen, seen_at_ms) = archived.map_or(of_backup, |it| it.seen.max(of_backup));
        let origin = archived.map(|it| it.origin.clone()).unwrap_or_else(|| {
            let time = time::show(header.time_ms);
            format!("a snapshot of revision {} from {time}", header.revision)
        });
        RestoreRequest {
            begin: Some(begin),
            revision_seen,
            seen_at_ms,
            origin,
            stage: true,
            staged_group_id: 0,
        }
    }

    /// Checks that the cluster would accept the restore of a keyspace. Returns false if an interrupted run has restored
    /// it already.
    async fn is_needed(
        &self,
        client: &Client,
        name: &str,
        request: RestoreRequest,
    ) -> Result<bool, Failure> {
        let origin = request.origin.clone();
        let error = match begin::send(&client.keyspace(name)?, request).await {
            Ok(answer) => {
                if answer.deletes_data {
                    exit::warn(format_args!(
                        "warning: the present data of {name:?} is deleted when the load begins, because the \
                         feature `replace` is not enabled"
                    ));
                }
                return Ok(true);
            }
            Err(error) => error,
        };
        let archived = self.archived.as_ref();
        let is_one_of_many = self.keyspaces.len() > 1 || archived.is_some_and(|it| it.is_of_all);
        let exists = matches!(error.kind(), ErrorKind::Refused { code, .. } if *code == tonic::Code::AlreadyExists);
        if is_one_of_many && exists {
            let from = client.describe_keyspace(name).await?.0.restored_from;
            // A restored keyspace starts a new backup history, so a repeated command may select that instead of the
            // original one.
            if from == origin || !from.is_empty() && archived.is_some_and(|it| it.is_own_newest) {
                exit::warn(format_args!(
                    "{name:?} is left as it is: it was already restored from {from}; --replace restores it again"
                ));
                return Ok(false);
            }
        }
        Err(begin::explain(client, name, error).await)
    }
}

pub async fn run(
    client: &Client,
    plans: &[Plan],
    options: &Options,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    let mut kept = Vec::new();
    for plan in plans {
        for (name, contents) in plan.keyspaces.values() {
            let request = plan.request(contents, options, true);
            if !plan.is_needed(&client, name, request).await? {
                kept.push(name.as_str());
            }
        }
    }
    let mut restored = Vec::new();
    let mut report = |loader: &Loader<'_>| {
        let (name, header) = (loader.name, &loader.contents.header);
        let (keys, leases) = (loader.contents.keys, loader.contents.leases);
        let time = (header.time_ms > 0).then(|| time::show(header.time_ms));
        restored.push(json!({
            "keyspace": name,
            "keys": keys,
            "leases": leases,
            "backup_revision": header.revision,
            "backup_time": time,
            "revision": loader.begun.revision,
        }));
        if screen.format != Format::Json {
            let time = time.map(|time| format!(" ({time})")).unwrap_or_default();
            // A closed pipe must not stop the remaining keyspaces.
            let _ = screen.line(format!(
                "restored {name}: {keys} keys and {leases} leases of revision {}{time}; it continues at revision {}",
                header.revision, loader.begun.revision
            ));
            let _ = screen.flush();
        }
    };
    for plan in plans {
        if plan.names().all(|name| kept.contains(&name)) {
            continue;
        }
        if let Err(failure) = restore(&client, plan, options, &kept, &mut report).await {
            exit::warn(failure);
            exit::warn("the restore is unfinished; run it again");
            return Ok(Code::EffectUnknown);
        }
    }
    if screen.format == Format::Json {
        screen.json(&json!({ "keyspaces": Value::from(restored), "already_restored": kept }))?;
    }
    Ok(Code::Ok)
}

fn changed() -> Failure {
    io::Error::other("the backup has changed since it was checked").into()
}

async fn restore(
    client: &Client,
    plan: &Plan,
    options: &Options,
    kept: &[&str],
    report: &mut impl FnMut(&Loader<'_>),
) -> Result<(), Failure> {
    let (mut parts, mut loader) = (plan.source.parts(), None::<Loader<'_>>);
    let mut finished = 0;
    loop {
        let part = parts.try_next().await.map_err(io::Error::other)?;
        if let Some(Part::Records(records)) = part {
            if let Some(loader) = &mut loader {
                loader.add(records).await?;
            }
            continue;
        }
        if let Some(mut loader) = loader.take() {
            loader.finish().await?;
            report(&loader);
            finished += 1;
        }
        let header = match part {
            Some(Part::Keyspace(header)) => header,
            None if finished == plan.keyspaces.len() => return Ok(()),
            _ => return Err(changed()),
        };
        if let Some((name, contents)) = plan.keyspaces.get(&header.name) {
            if header != contents.header {
                return Err(changed());
            }
            if kept.contains(&name.as_str()) {
                finished += 1;
                continue;
            }
            let request = plan.request(contents, options, false);
            let answer = begin::send(&client.keyspace(name)?, request.clone()).await?;
            let staging = Some(answer.staging_keyspace.as_str()).filter(|it| !it.is_empty());
            loader = Some(Loader {
                begun: answer.begun.unwrap_or_default(),
                client: client.keyspace(staging.unwrap_or(name))?,
                switch: staging.map(|_| request),
                name,
                contents,
                keep_leases: options.keep_leases,
                chunk: BackupRecords::default(),
                chunk_bytes: 0,
                keys: 0,
                running: FuturesUnordered::new(),
                progress: Progress::default(),
            });
        }
    }
}

/// Loads one keyspace.
struct Loader<'a> {
    /// A client for the keyspace that receives the records, which can be a staging keyspace.
    client: Client,
    /// The request that began the restore. Set if the records go to a staging keyspace, which must be switched to at
    /// the end.
    switch: Option<RestoreRequest>,
    name: &'a str,
    contents: &'a Contents,
    begun: BeginRestoreResponse,
    keep_leases: bool,
    /// The records that are collected for the next load request.
    chunk: BackupRecords,
    chunk_bytes: usize,
    keys: u64,
    running: FuturesUnordered<BoxFuture<Result<(), Failure>>>,
    progress: Progress,
}

impl Loader<'_> {
    async fn add(&mut self, records: BackupRecords) -> Result<(), Failure> {
        for lease in records.leases {
            self.reserve(&lease).await?;
            self.chunk.leases.push(lease);
        }
        for kv in records.keys {
            self.reserve(&kv).await?;
            self.chunk.keys.push(kv);
            self.keys += 1;
        }
        let (name, keys, all) = (self.name, self.keys, self.contents.keys);
        let percent = 100 * keys / all.max(1);
        let line = || format!("restoring {name}: {keys} of {all} keys ({percent} %)");
        self.progress.show(line);
        Ok(())
    }

    async fn reserve(&mut self, record: &impl Message) -> Result<(), Failure> {
        // Allow 5 bytes for the protobuf tag and length of the record.
        let bytes = record.encoded_len() + 5;
        let bytes_max = CHUNK_BYTES.min(self.begun.load_bytes_max as usize);
        if self.chunk_bytes > 0 && self.chunk_bytes + bytes > bytes_max {
            self.wait_for(LOADS_RUNNING_MAX - 1).await?;
            self.send(false);
        }
        self.chunk_bytes += bytes;
        Ok(())
    }

    fn send(&mut self, finish: bool) {
        self.chunk_bytes = 0;
        let request = LoadRequest {
            group_id: self.begun.group_id,
            records: Some(std::mem::take(&mut self.chunk)),
            keep_leases: self.keep_leases,
            finish,
        };
        let client = self.client.clone();
        // Spawn a task, so that the request makes progress while the backup is read.
        let task = tokio::spawn(async move { client.load(request).await });
        let done = async { Ok(task.await.map_err(io::Error::other)??) };
        self.running.push(Box::pin(done));
    }

    /// Waits until at most `running_max` requests are in flight.
    async fn wait_for(&mut self, running_max: usize) -> Result<(), Failure> {
        while self.running.len() > running_max {
            self.running.next().await.transpose()?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Failure> {
        if self.keys != self.contents.keys {
            return Err(changed());
        }
        self.send(false);
        self.wait_for(0).await?;
        self.send(true);
        self.wait_for(0).await?;
        if let Some(mut switch) = self.switch.take() {
            switch.staged_group_id = self.begun.group_id;
            self.client = self.client.keyspace(self.name)?;
            self.begun = self.client.restore(switch).await?.begun.unwrap_or_default();
            self.send(true);
        }
        self.wait_for(0).await
    }
}
