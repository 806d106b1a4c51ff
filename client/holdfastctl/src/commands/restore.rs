//! `restore`: restores keyspaces from the archive of scheduled and continuous backups.

pub(super) mod accounts;
mod begin;
mod catalog;
mod histories;
pub(super) mod load;
pub(super) mod progress;
mod undelete;

use std::{ffi::OsString, io, path::PathBuf};

use clap::Args as ClapArgs;
use holdfast_backup::{
    Error, Location,
    archive::{self, Archive, At, History},
    encryption::Identities,
    time,
};
use holdfast_client::DEFAULT_KEYSPACE;
use serde_json::{Value, json};

use self::{
    accounts::UserFlags,
    catalog::Search,
    histories::Own,
    load::{Archived, Options},
};
use crate::{
    args::Global,
    exit::{Code, Failure},
    output::{Format, Screen},
};

pub const EXAMPLES: &str = "\
Examples:
  holdfastctl restore --list
  holdfastctl restore --at \"$(date -u +%FT%TZ)\" --as earlier
  holdfastctl keyspace drop earlier --confirm earlier --force";

#[derive(Debug, ClapArgs)]
pub struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX [default: backup.to of the cluster]
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    /// A revision, a time such as 2026-03-01T12:00:00Z, or an age such as 15m [default: the newest]
    #[arg(long, value_parser = point, value_name = "TIME|REVISION")]
    at: Option<At>,
    /// Restore every keyspace in the archive, including dropped ones, and the users
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// The backup history to restore from, as --list shows it. The part before its first - selects all histories of a
    /// cluster. With --all, repeat the option for each keyspace that has several histories
    #[arg(long, value_name = "ID")]
    history: Vec<String>,
    /// Restore only the keys under this prefix that one deletion after --at removed; later writes are kept
    #[arg(long, value_name = "PREFIX", requires = "at", conflicts_with_all = ["all", "list", "name", "replace", "UserFlags"])]
    undelete: Option<OsString>,
    /// Only show which revisions and times can be restored
    #[arg(long, conflicts_with_all = ["at", "history", "name", "replace", "UserFlags"])]
    list: bool,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    users: UserFlags,
}

#[derive(Debug, ClapArgs)]
pub struct Keys {
    /// File with the private key of an encrypted backup
    #[arg(long, env = "HOLDFAST_IDENTITY", value_name = "FILE")]
    identity: Option<PathBuf>,
}

impl Keys {
    pub fn read(&self) -> Result<Identities, Failure> {
        let read = self.identity.as_deref().map(Identities::read).transpose();
        Ok(read
            .map_err(|error| Failure::usage(error.to_string()))?
            .unwrap_or_default())
    }
}

fn point(text: &str) -> Result<At, String> {
    let text = text.trim();
    match (text.parse(), humantime::parse_duration(text)) {
        (Ok(revision @ 1..), _) => Ok(At::Revision(revision)),
        (Err(_), Ok(age)) => {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            Ok(At::Time(time::now_ms().saturating_sub(age_ms)))
        }
        _ => time::parse(text).map(At::Time).ok_or_else(|| {
            "expected a revision, a time with its zone such as 2026-03-01T12:00:00Z, or an age such as 15m".into()
        }),
    }
}

pub async fn run(
    global: &Global,
    mut args: RestoreArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    // `--users-only` implies `--all`, because the histories of all keyspaces determine which cluster's users to
    // restore.
    args.all |= args.users.users_only;
    let at = args.at.unwrap_or(At::Latest);
    if args.all && matches!(at, At::Revision(_)) {
        return Err(Failure::usage(
            "each keyspace has its own revisions; give a time with --all or --users-only",
        ));
    }
    if !args.all && args.history.len() > 1 {
        return Err(Failure::usage("only --all takes several --history"));
    }
    let from = match &args.from {
        Some(from) => Some(from.clone()),
        None => global.client().connect().await?.backup_location().await?,
    };
    let from = from.ok_or_else(|| {
        Failure::usage("the cluster has no backup.to; say where the backups are with --from")
    })?;
    let failed = |error| match error {
        Error::Location(why) => Failure::usage(format!("{from}: {why}")),
        error => Failure::Io(io::Error::other(format!("{from}: {error}"))),
    };
    let location: Location = from.parse().map_err(failed)?;
    let archive = Archive::open(&location, false).await.map_err(failed)?;
    let archive = archive.with_identities(args.keys.read()?);
    let names = match &global.keyspace {
        Some(name) if !args.all => vec![name.clone()],
        None if !args.all && !args.list => vec![DEFAULT_KEYSPACE.to_owned()],
        _ => archive.keyspaces().await.map_err(failed)?,
    };
    if args.list {
        return show(&periods(&archive, &names).await.map_err(failed)?, screen);
    }
    let client = global.client().connect().await?;
    let own = Own::ask(&client).await?;
    let own_cluster = own.cluster.as_deref();
    if let (Some(prefix), [keyspace]) = (&args.undelete, &names[..]) {
        let prefix = screen.encoding.decode_arg(prefix)?;
        let history = own.choose_for_undelete(&archive, keyspace, args.history.first(), at);
        let history = history.await.map_err(failed)?;
        // Name the keyspace, because the user may have another default keyspace.
        let client = client.keyspace(keyspace)?;
        return undelete::run(&client, &history, &prefix, at, screen).await;
    }
    let chosen = own.choose(&archive, &names, &args.history, at, args.all);
    let chosen = chosen.await.map_err(failed)?;
    let (mut plans, mut checked) = (Vec::new(), Vec::new());
    for (name, history) in chosen.iter().filter(|_| !args.users.users_only) {
        let (source, contents) = load::check_point(history, at).await.map_err(failed)?;
        checked.extend_from_slice(&contents);
        let mut plan = load::plan(source, contents, None, &args.options)?;
        let target = args.options.name.as_deref().unwrap_or(name);
        let clusters = [Some(history.cluster()), own_cluster];
        plan.archived = Some(Archived {
            origin: origin(history, at),
            seen: highest(&archive, target, clusters).await.map_err(failed)?,
            is_own_newest: at == At::Latest && own_cluster == Some(history.cluster()),
            is_of_all: args.all,
        });
        plans.push(plan);
    }
    let may_continue = args.all && at == At::Latest && !args.options.replace;
    let is_living = may_continue && accounts::has_own_users(&client).await?;
    let uses_origins = may_continue && (!is_living || args.users.are_required());
    let search = Search {
        restored: chosen.iter().map(|(_, it)| it.cluster()).collect(),
        history: args.history.first().map(String::as_str),
        own_cluster,
        origins: if uses_origins { &own.origins[..] } else { &[] },
        is_living,
        time_ms: match at {
            At::Latest => u64::MAX,
            At::Time(time_ms) => time_ms,
            At::Revision(_) => checked.first().map_or(0, |it| it.header.time_ms),
        },
    };
    let found = search
        .find(&archive, args.all, args.users)
        .await
        .map_err(failed)?;
    if chosen.is_empty() && found.is_none() {
        return Err(failed(Error::Missing("there is no backup".into())));
    }
    catalog::restore(
        &client,
        found,
        plans,
        &checked,
        &args.options,
        args.users,
        screen,
    )
    .await
}

fn origin(history: &History, at: At) -> String {
    let point = match at {
        At::Latest => "the newest state".to_owned(),
        At::Revision(revision) => format!("revision {revision}"),
        At::Time(time_ms) => format!("the state at {}", time::show(time_ms)),
    };
    format!("{point} of history {}", history.id())
}

/// Returns the highest revision that these clusters have archived for a keyspace name, and the time of that revision.
async fn highest(
    archive: &Archive,
    keyspace: &str,
    clusters: [Option<&str>; 2],
) -> Result<(i64, u64), Error> {
    let mut highest = (0, 0);
    for history in archive.histories(keyspace).await? {
        if clusters.contains(&Some(history.cluster()))
            && let Some(object) = history.newest_object().await?
        {
            highest = highest.max((object.through, object.time_ms));
        }
    }
    Ok(highest)
}

/// Consecutive revisions that can all be restored, with the times of the first and the last.
struct Period {
    keyspace: String,
    history: String,
    revisions: [i64; 2],
    times_ms: [u64; 2],
}

async fn periods(archive: &Archive, names: &[String]) -> Result<Vec<Period>, Error> {
    let mut all = Vec::new();
    for name in names {
        for history in archive.histories(name).await? {
            all.extend(periods_of(name, &history).await?);
        }
    }
    all.sort_by_key(|period| (period.keyspace.clone(), period.times_ms));
    Ok(all)
}

async fn periods_of(keyspace: &str, history: &History) -> Result<Vec<Period>, Error> {
    let bases = history.bases().await?;
    let changes = history.changes_after(0).await?;
    let mut periods = Vec::<Period>::new();
    for base in bases {
        if periods
            .last()
            .is_some_and(|it| it.revisions[1] >= base.through)
        {
            continue;
        }
        let end = archive::chain(base.through, &changes).pop();
        let end = end.as_ref().unwrap_or(&base);
        periods.push(Period {
            keyspace: keyspace.to_owned(),
            history: history.id().to_owned(),
            revisions: [base.through, end.through],
            times_ms: [base.time_ms, end.time_ms],
        });
    }
    Ok(periods)
}

fn show(periods: &[Period], screen: &mut Screen) -> Result<Code, Failure> {
    if screen.format == Format::Json {
        let periods = periods.iter().map(|it| {
            json!({
                "keyspace": it.keyspace,
                "history": it.history,
                "first_revision": it.revisions[0],
                "last_revision": it.revisions[1],
                "first_time": time::show(it.times_ms[0]),
                "last_time": time::show(it.times_ms[1]),
            })
        });
        screen.json(&json!({ "backups": periods.collect::<Value>() }))?;
    } else {
        let rows = periods.iter().map(|it| {
            [
                it.keyspace.clone(),
                it.history.clone(),
                format!("{} to {}", it.revisions[0], it.revisions[1]),
                time::show(it.times_ms[0]),
                time::show(it.times_ms[1]),
            ]
        });
        screen.rows(&["keyspace", "history", "revisions", "from", "to"], rows)?;
    }
    Ok(Code::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_is_a_revision_a_time_or_an_age() {
        assert_eq!(point("42"), Ok(At::Revision(42)));
        assert_eq!(point("1970-01-01T00:00:01Z\r"), Ok(At::Time(1000)));
        let recent = time::now_ms() - 900_000..time::now_ms() - 800_000;
        assert!(matches!(point("15m"), Ok(At::Time(ms)) if recent.contains(&ms)));
        for bad in ["0", "-1", "2026-03-01T12:00:00", "yesterday", ""] {
            assert!(point(bad).is_err(), "{bad}");
        }
    }
}
