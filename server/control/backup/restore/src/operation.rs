//! Runs one restore from its request to its end, even across interruptions. `record.rs` has the rules.
//!
//! ```text
//!   plan:  read the records ─▶ read the backup, or what remains of it ─▶ decide ─▶ check
//!   run:   write the record ─▶ load the keyspaces ─▶ add the users ─▶ end the record
//! ```
//!
//! A node of an older version has no records. A restore then runs without one, and its plan says so.

mod giving_up;
mod recorder;
mod remainder;

use holdfast_backup::{
    Source,
    archive::{Archive, At},
};
use holdfast_proto::v1::{
    RestoreLog, RestoreRecord,
    restore_record::{State, Step},
};
use prost::Message;

use self::{
    giving_up::drop_leftovers,
    recorder::{find_progress, update},
};
pub use self::{
    giving_up::{GivenUp, give_up},
    recorder::{Recorder, Refusal},
};
pub use crate::record::end_with_authentication;
use crate::{
    Addition, Backup, Error, Live, Plan, Request, Users, decide, limits,
    load::{self, Event, Unfinished, stopped},
    record::{self, wording},
    survey::{self, Progress, Survey},
};

const NO_USERS: &str = "authentication was on where this backup was made, but it has no users, so every client could read \
    its keys. Use a snapshot that was saved with --all, or restore by hand into another new cluster";

/// Where the data of a restore comes from.
#[allow(clippy::large_enum_variant, reason = "a restore has only one")]
pub enum Origin<'a> {
    /// The archive of scheduled and continuous backups.
    Archive {
        /// The opened archive, with the private keys that decrypt it.
        archive: &'a Archive,
        /// The archive's directory or URL.
        location: &'a str,
    },
    /// A snapshot file, or etcd's data directory.
    File {
        /// The result of [`survey::of_file`].
        survey: Survey,
        /// The path of the snapshot file. Empty for etcd's directory.
        path: &'a str,
    },
    /// The keyspaces that an earlier restore has replaced.
    Kept {
        /// The id of the earlier restore, or the names under which the replaced keyspaces are kept.
        names: &'a [String],
        /// Returns the snapshot of the kept keyspace with the given name.
        open: &'a (dyn Fn(&str) -> Source + Sync),
    },
}

/// A restore that is planned and checked.
pub struct Operation {
    /// The plan for this run of the restore.
    pub plan: Plan,
    sources: Vec<Source>,
    live: Live,
    request: Request,
    /// The restore's record, with the id 0 until it is written. `None` if the restore is not recorded.
    record: Option<RestoreRecord>,
    /// The id of the source cluster, if all keyspaces of another cluster are restored.
    predecessor: Option<String>,
    /// The unfinished restores that conflict with this restore, and that it abandons.
    rivals: Vec<RestoreRecord>,
    /// The replaced keyspaces that this run and earlier runs have kept for an undo.
    kept: Vec<String>,
}

impl Operation {
    /// Plans a new restore, or the rest of an unfinished one that the request repeats. It changes nothing.
    pub async fn plan<C: Recorder>(
        cluster: &C,
        origin: Origin<'_>,
        live: &Live,
        request: &Request,
        progress: Progress<'_>,
    ) -> Result<Self, Refusal<C::Error>> {
        let log = cluster.restores().await.map_err(Refusal::Records)?;
        let (has_records, log) = (log.is_some(), log.unwrap_or_default());
        let is_of_archive = matches!(origin, Origin::Archive { .. });
        let mut live = live.clone();
        let (mut record, Survey { backup, sources }) =
            read(cluster, origin, &log, &mut live, request, progress).await?;
        let mut rivals = Vec::new();
        if record.id == 0 {
            let outline = outline(&record, &backup, request);
            rivals = record::rivals(&log, &outline, request);
            for rival in &rivals {
                find_progress(cluster, rival, &mut live).await?;
                record::check_start_over(rival, &outline, &live, request)?;
            }
        }
        let mut before = live.clone();
        for interrupted in rivals.iter().chain([&record]) {
            record::forget_given_settings(interrupted, &mut before);
        }
        let request = with_users(request, &backup, &record)?;
        let mut plan = decide(&backup, &before, &request)?;
        for step in &mut plan.steps {
            step.request.planned = Some(record::as_seen(&step.saved.target, &live));
        }
        let checked = load::check(&mut plan, cluster).await;
        checked.map_err(|(keyspace, error)| Refusal::Keyspace(keyspace, error))?;

        let mut kept = Vec::new();
        for step in record.steps.iter().filter(|it| record::is_done(it, &live)) {
            plan.already_restored
                .push((step.target.clone(), step.origin.clone()));
            kept.extend(Some(step.kept_as.clone()).filter(|it| !it.is_empty()));
        }
        plan.continues = (record.id > 0).then_some((record.id, record.began_ms));
        plan.gives_up = rivals.iter().map(|it| it.id).collect();
        record::enter(&mut record, &plan, &before);
        if is_of_archive {
            record.accounts.clone_from(&plan.import.accounts);
            record.warnings = backup.warnings;
        }
        record.was_protected = backup.was_protected;
        let obstacle = obstacle(&record, has_records);
        plan.warnings.extend(obstacle.map(|why| {
            format!("this restore is not recorded, because {why}; after an interruption, a repeat plans it again")
        }));
        let is_predecessor =
            request.is_whole() && request.users != Users::Only && backup.cluster != live.cluster;
        Ok(Self {
            predecessor: backup.cluster.filter(|_| is_predecessor),
            plan,
            sources,
            live,
            request,
            record: obstacle.is_none().then_some(record),
            rivals,
            kept,
        })
    }

    /// Returns the id of the restore, once it is recorded.
    pub fn id(&self) -> Option<u64> {
        self.record.as_ref().map(|it| it.id).filter(|id| *id > 0)
    }

    /// Returns the value for `--undo` that reverts this restore, once the restore has kept a replaced keyspace.
    pub fn undo(&self) -> Option<String> {
        let argument = self
            .id()
            .map_or_else(|| self.kept.join(","), |id| id.to_string());
        (!self.kept.is_empty()).then_some(argument)
    }

    /// Records the restore's plan in the cluster, and runs it.
    pub async fn run<C: Recorder>(
        &mut self,
        cluster: &C,
        report: &mut (dyn FnMut(Event<'_>) + Send),
    ) -> Result<(), Unfinished> {
        if self.record.is_some() || !self.rivals.is_empty() {
            self.begin(cluster).await?;
        }
        let kept = &mut self.kept;
        let mut on_event = |event: Event<'_>| {
            if let Event::Restored { step, .. } = &event {
                kept.extend(step.kept_as().map(str::to_owned));
            }
            report(event);
        };
        load::run(&self.plan, &self.sources, cluster, &mut on_event).await?;
        let mut additions = self.plan.import.additions.clone();
        let enable = additions.pop_if(|it| *it == Addition::Enable);
        if !additions.is_empty() {
            // Nodes refuse only the keyspace requests of an abandoned restore. So check the restore's state before
            // adding users.
            self.advance(cluster, State::Unfinished).await?;
            cluster.import(additions).await.map_err(stopped)?;
        }
        let Some(enable) = enable else {
            return self.advance(cluster, State::Done).await;
        };
        self.advance(cluster, State::AwaitsAuthentication).await?;
        cluster.import(vec![enable]).await.map_err(stopped)?;
        let ended = self.advance(cluster, State::Done).await;
        // Authentication is now on, and may lock this client out. The `AuthEnable` call has already ended the restore's
        // record.
        if self.request.is_first { ended } else { Ok(()) }
    }

    /// Writes the restore's record and abandons the conflicting restores, atomically.
    async fn begin<C: Recorder>(&mut self, cluster: &C) -> Result<(), Unfinished> {
        let (log, id) = update(cluster, |log| self.enter_into(log)).await?;
        if let Some(record) = &mut self.record {
            record.id = id;
        }
        for step in &mut self.plan.steps {
            step.request.restore_id = id;
        }
        for rival in &self.rivals {
            for step in &rival.steps {
                // The abandoned restore may have replaced this keyspace after the plan was made. An undo would miss
                // that replacement.
                if !step.kept_as.is_empty() {
                    let seen = record::as_seen(&step.target, &self.live);
                    load::check_unchanged(cluster, &step.target, seen)
                        .await
                        .map_err(stopped)?;
                }
            }
            drop_leftovers(cluster, rival, &log, &self.live).await?;
        }
        Ok(())
    }

    /// Returns the id that the restore has in `log`, or 0 if it is not recorded.
    fn enter_into(&self, log: &mut RestoreLog) -> Result<u64, Unfinished> {
        for rival in &self.rivals {
            record::advance(log, rival.id, State::GivenUp);
        }
        let Some(mut own) = self.record.clone() else {
            return Ok(0);
        };
        // The restore's record may exist already: from an earlier run, or from a call of this run whose answer was
        // lost.
        let is_own = |it: &&mut RestoreRecord| {
            (it.began_ms, it.state, &it.request) == (own.began_ms, own.state, &own.request)
        };
        if let Some(written) = log.restores.iter_mut().find(is_own) {
            *written = RestoreRecord {
                id: written.id,
                ..own
            };
            return Ok(written.id);
        }
        let rivals = record::rivals(log, &own, &self.request);
        if own.id > 0 || rivals.iter().any(RestoreRecord::is_unfinished) {
            return Err(stopped(
                "another command has begun or ended a restore of these keyspaces meanwhile",
            ));
        }
        let id = log.restores.last().map_or(1, |it| it.id + 1);
        own.id = id;
        if let Some(predecessor) = &self.predecessor {
            log.predecessor.clone_from(predecessor);
        }
        record::append(log, own, &self.live);
        Ok(id)
    }

    async fn advance<C: Recorder>(&self, cluster: &C, state: State) -> Result<(), Unfinished> {
        let Some(id) = self.id() else {
            return Ok(());
        };
        let change = |log: &mut RestoreLog| {
            if record::given_up(log, id).is_some() {
                return Err(stopped(format_args!(
                    "another command has given up restore {id}"
                )));
            }
            record::advance(log, id, state);
            Ok(())
        };
        update(cluster, change).await.map(drop)
    }
}

/// Returns the restore record that a request continues or begins, and the part of the backup that is still to load.
async fn read<C: Recorder>(
    cluster: &C,
    origin: Origin<'_>,
    log: &RestoreLog,
    live: &mut Live,
    request: &Request,
    progress: Progress<'_>,
) -> Result<(RestoreRecord, Survey), Refusal<C::Error>> {
    let mut undo = record::Undo::default();
    let mut new = match &origin {
        Origin::Archive { location, .. } => wording::of_archive(location, request),
        Origin::File { survey, path } => wording::of_file(path, &survey.backup, request),
        Origin::Kept { names, .. } => {
            undo = record::undo(names, log, live)?;
            wording::of_undo(names, &undo.kept, request)
        }
    };
    new.began_ms = live.now_ms;
    let mut repeated = record::repeated(log, &new, request);
    if let Some(earlier) = repeated {
        find_progress(cluster, earlier, live).await?;
        // If nothing is loaded yet, plan again: the archive may have a newer state than the recorded one by now.
        let wants_newest = matches!(origin, Origin::Archive { .. }) && request.at == At::Latest;
        if wants_newest && !record::has_begun(earlier, live) {
            repeated = None;
        }
    }
    let mut survey = match (origin, repeated) {
        (Origin::Archive { archive, .. }, None) => {
            survey::of_archive(archive, live, request, progress).await?
        }
        (Origin::Archive { archive, .. }, Some(earlier)) => {
            let read = remainder::of_archive(archive, earlier, live, progress).await;
            read.map_err(|why| {
                Error::Refused(format!(
                    "the unfinished restore {} cannot continue: {why}",
                    earlier.id
                ))
            })?
        }
        (Origin::File { survey, .. }, _) => survey,
        (Origin::Kept { open, .. }, _) => {
            undo.leave_out_done(log, live, repeated.is_some())?;
            survey::of_kept(&undo.kept, live, open, progress).await?
        }
    };
    survey.backup.left_out.extend(undo.left_out);
    let Some(earlier) = repeated else {
        return Ok((new, survey));
    };
    remainder::narrow(&mut survey, earlier, live);
    Ok((earlier.clone(), survey))
}

/// Returns a copy of the record `new` with one step for each keyspace that the plan may restore.
fn outline(new: &RestoreRecord, backup: &Backup, request: &Request) -> RestoreRecord {
    let keyspaces = backup
        .keyspaces
        .iter()
        .filter(|_| request.users != Users::Only);
    let steps = keyspaces.map(|saved| Step {
        target: saved.target.clone(),
        source: saved.contents.header.name.clone(),
        ..Step::default()
    });
    RestoreRecord {
        steps: steps.collect(),
        ..new.clone()
    }
}

/// Makes the restore of a new cluster include the backup's users. No operator can add them before the cluster serves.
fn with_users(
    request: &Request,
    backup: &Backup,
    record: &RestoreRecord,
) -> Result<Request, Error> {
    let mut request = request.clone();
    if request.is_first && backup.accounts.is_some() {
        request.users = Users::Also;
    } else if request.is_first && backup.was_protected == Some(true) && record.is_unfinished() {
        return Err(Error::Refused(NO_USERS.into()));
    }
    Ok(request)
}

/// Returns why a restore cannot be recorded, or `None` if it can.
fn obstacle(record: &RestoreRecord, has_records: bool) -> Option<&'static str> {
    if !has_records {
        return Some("a node has an older version");
    }
    let is_too_large = record.id == 0 && record.encoded_len() > limits::RECORDS_BYTES_MAX;
    is_too_large.then_some("its plan is too large")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_protected_cluster_do_not_come_back_without_its_users() {
        let backup = Backup {
            was_protected: Some(true),
            ..Backup::default()
        };
        let request = Request {
            is_first: true,
            ..Request::default()
        };
        let refusal = with_users(&request, &backup, &RestoreRecord::default());
        assert_eq!(refusal.unwrap_err().to_string(), NO_USERS);
    }
}
