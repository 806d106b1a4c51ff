//! `restore`: restores keyspaces from the archive of scheduled and continuous backups, or undoes a restore.
//! `holdfast-restore` makes the plan.

pub(super) mod accounts;
pub(super) mod apply;
mod give_up;
mod list;
pub(super) mod options;
pub(super) mod progress;
pub(super) mod remote;
mod undelete;

use std::{
    ffi::OsString,
    time::{Duration, Instant},
};

use clap::Args as ClapArgs;
use holdfast_backup::{
    Location,
    archive::{Archive, At},
    time,
};
use holdfast_restore::{
    Error, Live, Request, Users,
    limits::CATCH_UP_MAX,
    operation::{Operation, Origin, Refusal},
    undelete::Span,
};

use self::{
    apply::{apply, explained, refused},
    options::{Keys, Options},
    progress::Progress,
    remote::Remote,
};
use crate::{
    args::Global,
    exit::{Code, Failure},
    output::Screen,
};

pub const EXAMPLES: &str = "\
Examples:
  holdfastctl restore --list
  holdfastctl restore --at 0s --replace --dry-run
  holdfastctl restore --at 0s --as earlier
  holdfastctl keyspace drop earlier --confirm earlier --force";

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, ClapArgs)]
pub struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX [default: backup.to of the cluster]
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    /// A revision, a time such as 2026-03-01T12:00:00Z, or an age such as 15m [default: the newest]
    #[arg(long, value_parser = point_and_age, value_name = "TIME|REVISION")]
    at: Option<(At, Option<u64>)>,
    /// If the archive may lack writes before --at, restore the last state that it has
    #[arg(long, requires = "at")]
    allow_earlier: bool,
    /// If the archive has lost objects for good, restore what is left. The plan names what is missing
    #[arg(long, conflicts_with_all = ["undo", "list", "undelete"])]
    allow_incomplete: bool,
    /// Restore every keyspace that the cluster had at that point, and the users
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// The backup history to restore from, as --list shows it. The part before its first - selects all histories of a
    /// cluster. With --all, repeat the option for each keyspace that has several histories
    #[arg(long, value_name = "ID")]
    history: Vec<String>,
    /// Restore only the keys under this prefix that were deleted after --at; later writes are kept
    #[arg(long, value_name = "PREFIX", requires = "at", conflicts_with_all = ["all", "list", "name", "replace", "UserFlags"])]
    undelete: Option<OsString>,
    /// With --undelete: leave the deletions after this point alone [default: now]
    #[arg(long, value_parser = point, value_name = "TIME|REVISION", requires = "undelete")]
    until: Option<At>,
    /// With --undelete: give the keys the values that they had at --at, and not their last ones
    #[arg(long, requires = "undelete")]
    old_values: bool,
    /// Undo a --replace: give the id that it has printed, or some of the keyspaces that it has kept
    #[arg(long, value_name = "ID|KEPT,...", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["from", "at", "all", "history", "list", "name", "default_settings", "UserFlags"])]
    undo: Vec<String>,
    /// End an unfinished restore, which `status` names. What it has restored stays, and a partial load is discarded
    #[arg(long, value_name = "ID")]
    #[arg(conflicts_with_all = ["from", "at", "all", "history", "list", "undo", "name", "replace", "dry_run", "UserFlags"])]
    give_up: Option<u64>,
    /// Only show which revisions and times can be restored
    #[arg(long, conflicts_with_all = ["at", "history", "name", "replace", "UserFlags"])]
    list: bool,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    options: Options,
}

fn point(text: &str) -> Result<At, String> {
    point_and_age(text).map(|(at, _)| at)
}

/// Also returns the age in milliseconds, if the point is given as one.
fn point_and_age(text: &str) -> Result<(At, Option<u64>), String> {
    let text = text.trim();
    match (text.parse(), holdfast_units::time(text)) {
        (Ok(revision @ 1..), _) => Ok((At::Revision(revision), None)),
        (Err(_), Ok(age)) => {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            Ok((At::Time(time::now_ms().saturating_sub(age_ms)), Some(age_ms)))
        }
        _ => time::parse(text).map(|time_ms| (At::Time(time_ms), None)).ok_or_else(|| {
            "expected a revision, a time with its zone such as 2026-03-01T12:00:00Z, or an age such as 15m".into()
        }),
    }
}

pub async fn run(global: &Global, args: RestoreArgs, screen: &mut Screen) -> Result<Code, Failure> {
    if let Some(id) = args.give_up {
        return give_up::run(global, id, screen).await;
    }
    let (at, age_ms) = args.at.unwrap_or_default();
    let mut request = Request {
        at,
        age_ms,
        history: args.history.clone(),
        allow_earlier: args.allow_earlier,
        allow_incomplete: args.allow_incomplete,
        ..args.options.request()
    };
    // `--users-only` also reads the histories of all keyspaces, because they decide which cluster's users to restore.
    let is_all = args.all || request.users == Users::Only;
    if is_all && matches!(request.at, At::Revision(_)) {
        return Err(Failure::usage(
            "each keyspace has its own revisions; give a time with --all or --users-only",
        ));
    }
    if !is_all && args.history.len() > 1 {
        return Err(Failure::usage("only --all takes several --history"));
    }
    if !args.undo.is_empty() {
        return undo(global, &args, screen).await;
    }
    let (from, archive) = open(global, &args).await?;
    if args.list {
        let names = match &global.keyspace {
            Some(name) if !args.all => vec![name.clone()],
            _ => archive
                .keyspaces()
                .await
                .map_err(|it| refused(&from, it.into()))?,
        };
        let periods = list::periods(&archive, &names).await;
        return list::show(&periods.map_err(|it| refused(&from, it.into()))?, screen);
    }
    let remote = Remote::connect(global).await?;
    request.keyspace = (!is_all).then(|| remote.selected().to_owned());
    let planner = Planner {
        remote: &remote,
        request: &request,
        from: &from,
    };
    let mut progress = Progress::of_check();
    if let Some(prefix) = &args.undelete {
        let span = Span {
            request: &request,
            prefix: &screen.encoding.decode_arg(prefix)?,
            until: args.until.unwrap_or_default(),
            old_values: args.old_values,
        };
        let plan = async |live: &Live| {
            Ok(holdfast_restore::undelete::plan(&archive, live, &span, &mut progress).await?)
        };
        let plan = planner.when_archived(plan).await?;
        return undelete::run(&remote.client, plan, args.options.dry_run, screen).await;
    }
    let plan = async |live: &Live| {
        let origin = Origin::Archive {
            archive: &archive,
            location: &from,
        };
        Operation::plan(&remote, origin, live, &request, &mut progress).await
    };
    let operation = planner.when_archived(plan).await?;
    apply(&remote, operation, args.options.dry_run, screen).await
}

/// Opens the archive, and returns it with its location.
async fn open(global: &Global, args: &RestoreArgs) -> Result<(String, Archive), Failure> {
    let from = match &args.from {
        Some(from) => Some(from.clone()),
        None => {
            global
                .client()
                .connect()
                .await?
                .admin()
                .backup_location()
                .await?
        }
    };
    let from = from.ok_or_else(|| {
        Failure::usage("the cluster has no backup.to; say where the backups are with --from")
    })?;
    let location = from
        .parse::<Location>()
        // The refused text may hold a password.
        .map_err(|it| refused("--from", it.into()))?;
    if let Some(warning) = location.warning() {
        crate::exit::warn(format_args!("warning: {warning}"));
    }
    let opened = Archive::open(&location, false);
    let archive = opened.await.map_err(|it| refused(&from, it.into()))?;
    Ok((from, archive.with_identities(args.keys.read()?)))
}

async fn undo(global: &Global, args: &RestoreArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let request = Request {
        replace: true,
        users: Users::No,
        ..args.options.request()
    };
    let remote = Remote::connect(global).await?;
    let live = remote.live(|_| true).await?;
    let origin = Origin::Kept {
        names: &args.undo,
        open: &|name: &str| remote.snapshot(name),
    };
    let planned =
        Operation::plan(&remote, origin, &live, &request, &mut Progress::of_check()).await;
    let operation = explained(planned, &remote, "the kept keyspace").await?;
    apply(&remote, operation, args.options.dry_run, screen).await
}

struct Planner<'a> {
    remote: &'a Remote,
    request: &'a Request,
    from: &'a str,
}

impl Planner<'_> {
    /// Reads the cluster, and then the archive. Repeats that for a while if the archive is about to get the wanted time.
    async fn when_archived<T>(
        &self,
        mut read: impl AsyncFnMut(&Live) -> Result<T, Refusal<holdfast_client::Error>>,
    ) -> Result<T, Failure> {
        let Request { keyspace, name, .. } = self.request;
        let is_involved = |it: &str| {
            keyspace.as_deref().is_none_or(|one| one == it) || name.as_deref() == Some(it)
        };
        let give_up_at = Instant::now() + CATCH_UP_MAX;
        let mut live = self.remote.live(is_involved).await?;
        loop {
            match read(&live).await {
                Err(Refusal::Plan(Error::NotYet(_))) if Instant::now() < give_up_at => {}
                read => return explained(read, self.remote, self.from).await,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            // Keep the revisions to restore fixed. If they advanced, a busy keyspace's archive would never catch up.
            self.remote.add_histories(&mut live).await;
        }
    }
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
