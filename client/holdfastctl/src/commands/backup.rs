//! `backup verify`: reads the archive as a restore does, and compares it with the live keyspace.
//!
//! ```text
//!   archive ─▶ newest state, at revision R ─▶ keys in order ─┐
//!   cluster ─▶ the same key ranges, read at revision R ──────┴─▶ first difference
//! ```

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use futures_util::TryStreamExt;
use holdfast_backup::{
    Error, Location, Source,
    archive::{Archive, catalog::Catalog, group_of},
    format::Part,
};
use holdfast_client::{Bytes, Client, ErrorKind, KeyValue, proto::v1::BackupState};
use holdfast_restore::{Live, Request, survey};
use serde_json::{Value, json};

use super::restore::{options::Keys, remote::Remote};
use crate::{
    exit::{Code, Failure},
    output::{Format, Screen},
};

pub const EXAMPLES: &str = "\
Examples:
  holdfastctl backup verify
  holdfastctl backup verify --all";

/// The longest wait for the leaders to back up the writes that were made before the command started.
const CATCH_UP_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of bytes of a key that a message shows.
const SHOWN_KEY_BYTES: usize = 100;

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Check that the newest backup can be restored and equals the live keyspace
    ///
    /// This command reads the backups directly, as `restore` does, and changes nothing. It exits with code 6 if a
    /// backup is missing, behind, damaged or different.
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// A directory, or s3://BUCKET/PREFIX [default: backup.to of the cluster]
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    /// Verify every keyspace of the cluster, and its users and settings
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    keys: Keys,
}

/// The result of verifying the backup of one keyspace.
#[derive(Default)]
struct Report {
    keyspace: String,
    /// The revision of the keyspace when the command began.
    live_revision: i64,
    /// The backup state that the leader reports. All fields are 0 if the leader makes no backups.
    state: BackupState,
    /// The newest revision in the archive.
    revision: i64,
    keys: u64,
    problem: Option<String>,
}

/// The reason why a comparison of backup and keyspace ended early.
enum Stop {
    Problem(String),
    Failure(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Problem(error.to_string())
    }
}

pub async fn run(
    client: &Client,
    BackupCommand::Verify(args): BackupCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let from = match args.from {
        Some(from) => Some(from),
        None => client.admin().backup_location().await?,
    };
    let from = from.ok_or_else(|| {
        let why = "the cluster has no backup.to, so it makes no backups";
        Failure::Stopped(Code::AtRisk, why.into())
    })?;
    let failed = |error| match error {
        Error::Location(why) => Failure::usage(format!("{from}: {why}")),
        error => Failure::Stopped(Code::AtRisk, format!("{from}: {error}")),
    };
    // The refused text may hold a password.
    let refused = |why| Failure::usage(format!("--from: {why}"));
    let location: Location = from.parse().map_err(refused)?;
    let identities = args.keys.read()?;
    let names = if args.all {
        let keyspaces = client.admin().activity().await?.keyspaces;
        let backed_up = keyspaces.into_iter().filter(|it| it.kept_until_ms == 0);
        backed_up.map(|it| it.name).collect()
    } else {
        vec![Remote::of(client).await?.selected().to_owned()]
    };
    let records = client.admin().keyspaces().await?;
    let mut reports = Vec::new();
    for keyspace in names {
        let header = client.keyspace(&keyspace)?.get("\0").await?.header;
        let revision = header.map_or(0, |header| header.revision);
        // A keyspace with the name of a dropped one begins at a high revision.
        let is_empty = records
            .iter()
            .any(|it| it.name == keyspace && it.first_revision == revision);
        reports.push(Report {
            keyspace,
            live_revision: if is_empty && revision > 0 {
                1
            } else {
                revision
            },
            ..Default::default()
        });
    }
    if let Some(warning) = location.warning() {
        crate::exit::warn(format_args!("warning: {warning}"));
    }
    until_archived(client, &mut reports).await?;
    let archive = Archive::open(&location, false).await.map_err(failed)?;
    let archive = archive.with_identities(identities);
    for report in reports.iter_mut().filter(|it| !it.is_empty()) {
        match report
            .verify(&client.keyspace(&report.keyspace)?, &archive)
            .await
        {
            Ok(()) => {}
            Err(Stop::Problem(problem)) => report.problem = Some(problem),
            Err(Stop::Failure(failure)) => return Err(failure),
        }
    }
    let of_catalog = verify_catalog(client, &archive, &reports, args.all).await?;
    reports.extend(of_catalog.filter(|it| args.all || it.problem.is_some()));
    show(&reports, screen)?;
    let is_good = reports.iter().all(|it| it.problem.is_none());
    Ok(if is_good { Code::Ok } else { Code::AtRisk })
}

/// Polls the leaders until each backup has reached its expected revision, or until `CATCH_UP_MAX` has passed.
async fn until_archived(client: &Client, reports: &mut [Report]) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        for keyspace in client.admin().activity().await?.keyspaces {
            let report = reports.iter_mut().find(|it| it.keyspace == keyspace.name);
            if let (Some(report), Some(state)) = (report, keyspace.state.and_then(|it| it.backup)) {
                report.state = state;
            }
        }
        let is_ready = |it: &Report| it.is_empty() || it.state.revision >= it.revision_expected();
        if reports.iter().all(is_ready) || begun.elapsed() >= CATCH_UP_MAX {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks that the newest catalog names the verified keyspaces. With `all`, it must also have the users and the settings
/// of the cluster. Returns `None` if there is nothing to check, or the node's version does not support this.
async fn verify_catalog(
    client: &Client,
    archive: &Archive,
    reports: &[Report],
    all: bool,
) -> Result<Option<Report>, Failure> {
    let verified = || {
        reports
            .iter()
            .filter(|it| !it.is_empty() && it.problem.is_none())
    };
    if !all && verified().next().is_none() {
        return Ok(None);
    }
    let catalogs = match client.admin().archive_id().await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => return Ok(None),
        cluster => archive.catalogs(&cluster?),
    };
    let begun = Instant::now();
    loop {
        let live = if all {
            Some(Catalog {
                keyspaces: Catalog::entries(client.admin().keyspaces().await?.iter()),
                accounts: client.admin().accounts().await?,
                manifest: None,
            })
        } else {
            None
        };
        let saved = async {
            match catalogs.version_at(u64::MAX).await? {
                Some(version) => catalogs.read(&version).await.map(Some),
                None => Ok(None),
            }
        };
        let (problem, may_pass) = match saved.await {
            Ok(Some(saved)) if live.is_some_and(|it| !saved.is_up_to_date(&it)) => (
                Some("its users or settings differ from the live ones".into()),
                true,
            ),
            Ok(Some(saved)) => match verified().find(|it| !it.is_named_in(&saved)) {
                Some(it) => (
                    Some(format!(
                        "its catalog lacks the history of {:?}",
                        it.keyspace
                    )),
                    true,
                ),
                None => (None, false),
            },
            Ok(None) => (Some("its users and settings are missing".into()), true),
            Err(error) => (Some(error.to_string()), false),
        };
        if !may_pass || begun.elapsed() >= CATCH_UP_MAX {
            return Ok(Some(Report {
                keyspace: "system".into(),
                problem,
                ..Default::default()
            }));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Report {
    /// Returns whether the keyspace was never written. Backups start with the first write.
    fn is_empty(&self) -> bool {
        self.live_revision == 1
    }

    /// Returns whether a restore from this catalog would look for the keyspace's data.
    fn is_named_in(&self, catalog: &Catalog) -> bool {
        let group = group_of(&self.state.history);
        let entry = catalog.keyspaces.get(&self.keyspace);
        // Older versions report no history id, and a leader reports none until it has resumed the backup.
        entry.is_some_and(|it| {
            it.history.is_empty() || (it.has_data() && (group == 0 || it.may_be_of(group)))
        })
    }

    /// Returns the lowest revision at which the backup counts as up to date.
    fn revision_expected(&self) -> i64 {
        if self.state.is_scheduled && !self.state.is_behind {
            self.state.revision.max(2)
        } else {
            self.live_revision
        }
    }

    async fn verify(&mut self, client: &Client, archive: &Archive) -> Result<(), Stop> {
        let request = Request {
            keyspace: Some(self.keyspace.clone()),
            history: Vec::from_iter(Some(self.state.history.clone()).filter(|id| !id.is_empty())),
            ..Request::default()
        };
        let chosen = survey::history(archive, &Live::default(), &request).await;
        let (outline, at) = chosen.map_err(|error| Stop::Problem(error.to_string()))?;
        let source = Source::from(
            archive
                .history(&self.keyspace, &outline.id)
                .point(at)
                .await?,
        );
        let (mut parts, mut start) = (source.parts(), Bytes::from_static(b"\0"));
        while let Some(part) = parts.try_next().await? {
            match part {
                Part::Keyspace(header) => self.revision = header.revision,
                Part::Records(records) => {
                    if let Some(last) = records.keys.last() {
                        let end = Bytes::from([&last.key[..], b"\0"].concat());
                        self.compare(client, start, end.clone(), &records.keys)
                            .await?;
                        start = end;
                    }
                }
                _ => {
                    return Err(Stop::Problem(
                        "its base snapshot contains change records".into(),
                    ));
                }
            }
        }
        self.compare(client, start, Bytes::from_static(b"\0"), &[])
            .await?;
        if self.revision < self.revision_expected() {
            return Err(Stop::Problem(format!(
                "it is behind: the keyspace is at revision {}",
                self.live_revision
            )));
        }
        Ok(())
    }

    /// Compares the keys that the archive has in a range with those of the keyspace.
    async fn compare(
        &mut self,
        client: &Client,
        start: Bytes,
        end: Bytes,
        archived: &[KeyValue],
    ) -> Result<(), Stop> {
        let read = client.range(start, end).revision(self.revision);
        let live = read.limit(archived.len() as i64 + 1).await;
        let live = live.map_err(|error| match error.kind() {
            ErrorKind::Compacted => Stop::Problem(
                "it cannot be compared, because the keyspace has compacted its revision".into(),
            ),
            ErrorKind::FutureRevision => Stop::Problem("it is ahead of the keyspace".into()),
            _ => Stop::Failure(error.into()),
        })?;
        self.keys += archived.len() as u64;
        first_difference(archived, &live.kvs).map_or(Ok(()), |it| Err(Stop::Problem(it)))
    }

    fn result(&self) -> &str {
        let good = if self.is_empty() { "empty" } else { "good" };
        self.problem.as_deref().unwrap_or(good)
    }
}

/// Describes the first key that differs between backup and keyspace. Both lists must be sorted by key.
fn first_difference(archived: &[KeyValue], live: &[KeyValue]) -> Option<String> {
    let at = (0..archived.len().max(live.len())).find(|&at| archived.get(at) != live.get(at))?;
    let (kv, how) = match (archived.get(at), live.get(at)) {
        (Some(one), Some(other)) if one.key == other.key => (one, "differs from the live one"),
        (Some(one), other) if other.is_none_or(|it| one.key < it.key) => {
            (one, "is only in the backup")
        }
        (_, other) => (other?, "is missing in the backup"),
    };
    let key = kv.key[..kv.key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
    Some(format!("the key \"{key}\" {how}"))
}

fn show(reports: &[Report], screen: &mut Screen) -> Result<(), Failure> {
    if screen.format == Format::Json {
        let keyspaces = reports.iter().map(|it| {
            json!({
                "keyspace": it.keyspace,
                "history": it.state.history,
                "revision": it.revision,
                "keys": it.keys,
                "problem": it.problem,
            })
        });
        return screen.json(&json!({ "keyspaces": keyspaces.collect::<Value>() }));
    }
    let rows = reports.iter().map(|it| {
        let (revision, keys) = (it.revision.to_string(), it.keys.to_string());
        [it.keyspace.clone(), revision, keys, it.result().to_owned()]
    });
    screen.rows(&["keyspace", "revision", "keys", "backup"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_difference_is_named() {
        let keys = |text: &str| -> Vec<KeyValue> {
            let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
            let kv = |(key, value): (&str, &str)| KeyValue {
                key: key.to_owned().into(),
                value: value.to_owned().into(),
                ..Default::default()
            };
            pairs.map(kv).collect()
        };
        assert_eq!(first_difference(&keys("a=1 b=2"), &keys("a=1 b=2")), None);
        for (archived, live, how) in [
            ("a=1 b=2", "a=1 b=3", "differs from the live one"),
            ("a=1 b=2 c=3", "a=1 c=3", "is only in the backup"),
            ("a=1 b=2", "a=1", "is only in the backup"),
            ("a=1 c=3", "a=1 b=2 c=3", "is missing in the backup"),
            ("", "b=2", "is missing in the backup"),
        ] {
            let found = first_difference(&keys(archived), &keys(live));
            assert_eq!(found, Some(format!("the key \"b\" {how}")));
        }
    }
}
