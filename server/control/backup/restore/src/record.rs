//! The rules for the records of restores: what a restore has done, what may follow it, and how to undo it. It does no
//! I/O.
//!
//! ```text
//!   unfinished ─┬─ the same request ─▶ continues with the recorded plan ─▶ done
//!               ├─ another request ─┬─ nothing is restored yet ─▶ given up; the other starts over
//!               │                   └─ otherwise ─▶ that request is refused
//!               └─ its undo, or --give-up ─▶ given up
//! ```
//!
//! - A record is written before the first change, and does not track progress. The registry shows which steps are done,
//!   so no interruption can make the record and the registry disagree.
//! - A keyspace is the target of at most one unfinished restore.

mod undo;
pub(crate) mod wording;

use std::collections::BTreeSet;

use holdfast_backup::time;
use holdfast_proto::v1::{
    Keyspace, KeyspaceSettings, PlannedKeyspace, RestoreLog, RestoreRecord,
    restore_record::{LeftOut, State, Step},
};
use prost::Message;

pub(crate) use self::undo::{Undo, undo};
use crate::{Addition, Error, Live, LiveKeyspace, Plan, Request, limits};

fn former_group(step: &Step) -> u64 {
    step.former.as_ref().map_or(0, |it| it.group_id)
}

fn targets(record: &RestoreRecord) -> BTreeSet<&str> {
    record.steps.iter().map(|it| it.target.as_str()).collect()
}

/// Returns the keyspace that `step` restores into, if that step has created the keyspace's current group.
pub(crate) fn made_by<'a>(step: &Step, live: &'a Live) -> Option<&'a LiveKeyspace> {
    let target = live.keyspaces.get(&step.target)?;
    let is_new = target.record.group_id != former_group(step);
    (is_new && target.record.restored_from == step.origin).then_some(target)
}

pub(crate) fn is_done(step: &Step, live: &Live) -> bool {
    made_by(step, live).is_some_and(LiveKeyspace::may_have_data)
}

/// Returns the keyspace that a step of a restore replaces or has replaced. It may have another name by now.
fn former<'a>(step: &Step, live: &'a Live) -> Option<&'a Keyspace> {
    let mut records = live.keyspaces.values().map(|it| &it.record);
    records.find(|it| it.group_id == former_group(step))
}

fn kept_by<'a>(step: &Step, live: &'a Live) -> Option<&'a Keyspace> {
    former(step, live).filter(|it| it.is_kept())
}

/// Returns whether a restore has loaded a keyspace or added a user.
fn has_effect(record: &RestoreRecord, live: &Live) -> bool {
    let mut users = live.accounts.users.iter();
    record.steps.iter().any(|it| is_done(it, live))
        || users.any(|it| record.new_users.contains(&it.name))
}

/// Like [`has_effect`], but a half-loaded keyspace counts too. The cluster's own catalog then lists that keyspace's
/// group, so a new plan would look for the group's backup.
pub(crate) fn has_begun(record: &RestoreRecord, live: &Live) -> bool {
    has_effect(record, live) || record.steps.iter().any(|it| made_by(it, live).is_some())
}

/// Returns whether a request must consider an earlier restore. That holds for an unfinished restore, and for a new
/// cluster's first restore until the cluster serves.
fn is_open(record: &RestoreRecord, request: &Request) -> bool {
    record.is_unfinished() || (request.is_first && record.state() == State::Done)
}

/// Returns whether earlier restores are ignored. A new cluster's first restore replaces data only after a recovery, and
/// a recovery may have lost a part of the loaded data.
fn discards_earlier(request: &Request) -> bool {
    request.is_first && request.replace
}

/// Returns the earlier restore that `new` repeats, if there is one.
pub(crate) fn repeated<'a>(
    log: &'a RestoreLog,
    new: &RestoreRecord,
    request: &Request,
) -> Option<&'a RestoreRecord> {
    if discards_earlier(request) {
        return None;
    }
    log.restores.iter().find(|old| {
        let is_recent = new.began_ms.abs_diff(old.began_ms) <= limits::SAME_AGE_MS_MAX;
        let is_same_age = new.age_ms.is_some() && new.age_ms == old.age_ms && is_recent;
        is_open(old, request)
            && old.request == new.request
            && (old.at_ms == new.at_ms || is_same_age)
    })
}

/// Returns the restores that conflict with `new`. They must end before it can begin.
pub(crate) fn rivals(
    log: &RestoreLog,
    new: &RestoreRecord,
    request: &Request,
) -> Vec<RestoreRecord> {
    let wanted = targets(new);
    let is_rival = |old: &&RestoreRecord| {
        let overlaps =
            request.is_first || old.request == new.request || !targets(old).is_disjoint(&wanted);
        is_open(old, request) && overlaps
    };
    log.restores.iter().filter(is_rival).cloned().collect()
}

/// Refuses the restore `new`, unless it may abandon the conflicting restore `old`.
pub(crate) fn check_start_over(
    old: &RestoreRecord,
    new: &RestoreRecord,
    live: &Live,
    request: &Request,
) -> Result<(), Error> {
    let kept = Vec::from_iter(old.steps.iter().filter_map(|it| kept_by(it, live)));
    let is_undo = kept
        .iter()
        .any(|kept| new.steps.iter().any(|it| it.source == kept.name));
    let covers =
        request.is_first || old.request == new.request || targets(old).is_subset(&targets(new));
    if is_undo || discards_earlier(request) || (covers && !has_effect(old, live)) {
        return Ok(());
    }
    let (id, began, command) = (old.id, time::show(old.began_ms), &old.command);
    let done = old.steps.iter().filter(|it| is_done(it, live)).count();
    let progress = format!("has restored {done} of {} keyspaces", old.steps.len());
    if request.is_first {
        return Err(Error::Refused(format!(
            "an attempt with another backup or other settings {progress}. Continue it with `{command}`, or start all \
             nodes again with empty directories"
        )));
    }
    let mut why = format!(
        "restore {id} of {began} {progress}, and is unfinished. Run one of these first:\n  {command}\n  \
         holdfastctl restore --give-up {id}"
    );
    if !kept.is_empty() {
        why += &format!("\n  holdfastctl restore --undo {id}");
    }
    Err(Error::Refused(why))
}

/// Gives each half-loaded keyspace its former settings. A plan would otherwise keep those of the interrupted restore,
/// as if an operator had chosen them.
pub(crate) fn forget_given_settings(record: &RestoreRecord, live: &mut Live) {
    for step in &record.steps {
        let is_as_given =
            |it: &LiveKeyspace| !it.may_have_data() && it.record.settings == step.given_settings;
        if made_by(step, live).is_some_and(is_as_given)
            && let Some(target) = live.keyspaces.get_mut(&step.target)
        {
            target.record.settings = step.former.clone().and_then(|it| it.settings);
        }
    }
}

/// Returns the current group id and settings of a keyspace. The cluster refuses to restore it if they change
/// afterwards.
pub(crate) fn as_seen(name: &str, live: &Live) -> PlannedKeyspace {
    let present = live.keyspaces.get(name).map(|it| &it.record);
    PlannedKeyspace {
        group_id: present.map_or(0, |it| it.group_id),
        settings: present.and_then(|it| it.settings.clone()),
    }
}

/// Writes a plan into the restore's record. A repeated command updates the remaining steps.
pub(crate) fn enter(record: &mut RestoreRecord, plan: &Plan, live: &Live) {
    for planned in &plan.steps {
        let saved = &planned.saved;
        let mut step = Step {
            target: saved.target.clone(),
            former: Some(as_seen(&saved.target, live)),
            kept_as: planned.kept_as().unwrap_or_default().to_owned(),
            origin: saved.origin.clone(),
            source: saved.contents.header.name.clone(),
            history: saved.source.and(saved.history.clone()).unwrap_or_default(),
            revision: saved.contents.header.revision,
            revision_seen: saved.seen.0,
            seen_at_ms: saved.seen.1,
            saved_settings: Some(saved.settings.clone()),
            later_settings: saved.later_settings.clone(),
            given_settings: planned.request.begin.clone().and_then(|it| it.settings),
            remark: saved.remark.clone().unwrap_or_default(),
        };
        let Some(earlier) = record.steps.iter_mut().find(|it| it.target == step.target) else {
            record.steps.push(step);
            continue;
        };
        // An undo must return to the state before the restore's first run, so keep what that run has recorded.
        if planned.replaced.is_none() || kept_by(earlier, live).is_some() {
            (step.former, step.kept_as) = (earlier.former.clone(), earlier.kept_as.clone());
        }
        *earlier = step;
    }
    let left_out = plan.left_out.iter().cloned();
    record.left_out = left_out
        .map(|(name, reason)| LeftOut { name, reason })
        .collect();
    for addition in &plan.import.additions {
        if let Addition::User { user, .. } = addition
            && !record.new_users.contains(user)
        {
            record.new_users.push(user.clone());
        }
    }
}

/// Adds a new restore, and removes the ended ones that can no longer be undone.
pub(crate) fn append(log: &mut RestoreLog, new: RestoreRecord, live: &Live) {
    let taken = BTreeSet::from_iter(new.steps.iter().map(former_group));
    for old in &mut log.restores {
        // The abandoned restore never replaced a group that `new` keeps. So its undo must not restore that group.
        if old.state() == State::GivenUp {
            old.steps.retain(|it| !taken.contains(&former_group(it)));
        }
    }
    let can_be_undone = |old: &RestoreRecord| old.steps.iter().any(|it| former(it, live).is_some());
    log.restores
        .retain(|it| it.is_unfinished() || can_be_undone(it));
    log.restores.push(new);
    while log.encoded_len() > limits::RECORDS_BYTES_MAX
        && let Some(oldest) = log.restores.iter().position(|it| !it.is_unfinished())
    {
        log.restores.remove(oldest);
    }
}

/// Sets the state of a restore. When the restore ends, its record drops the users and settings of the backup.
pub(crate) fn advance(log: &mut RestoreLog, id: u64, state: State) {
    let Some(record) = log.restores.iter_mut().find(|it| it.id == id) else {
        return;
    };
    // A restore program that still runs must not reopen a restore that an operator has ended.
    if record.is_unfinished() {
        record.set_state(state);
    }
    if !record.is_unfinished() {
        record.accounts = None;
        for step in &mut record.steps {
            step.saved_settings = None;
            step.later_settings.clear();
        }
    }
}

/// Returns the restore `id` if it was given up.
pub(crate) fn given_up(log: &RestoreLog, id: u64) -> Option<&RestoreRecord> {
    let mut all = log.restores.iter();
    all.find(|it| it.id == id && it.state() == State::GivenUp)
}

/// Ends the restores whose only remaining task was to turn authentication on. Returns whether there was any.
pub fn end_with_authentication(log: &mut RestoreLog) -> bool {
    let waiting = log
        .unfinished()
        .filter(|it| it.state() == State::AwaitsAuthentication);
    let ids = Vec::from_iter(waiting.map(|it| it.id));
    for id in &ids {
        advance(log, *id, State::Done);
    }
    !ids.is_empty()
}

/// Returns the half-loaded keyspaces of a restore that was given up, except those that another restore is replacing.
pub(crate) fn leftovers<'a>(
    record: &RestoreRecord,
    log: &RestoreLog,
    live: &'a Live,
) -> Vec<&'a Keyspace> {
    let taken = BTreeSet::from_iter(log.unfinished().flat_map(targets));
    let mut found = Vec::new();
    for step in record
        .steps
        .iter()
        .filter(|it| !taken.contains(&*it.target))
    {
        let suffix = format!("-{}", former_group(step));
        let is_staged =
            |it: &&LiveKeyspace| it.record.is_staged && it.record.name.ends_with(&suffix);
        found.extend(live.keyspaces.values().find(is_staged));
        found.extend(made_by(step, live).filter(|it| !it.may_have_data()));
    }
    found.into_iter().map(|it| &it.record).collect()
}

/// Returns the settings for recreating a half-loaded keyspace as empty, if it was empty before the restore.
pub(crate) fn empty_again(
    leftover: &Keyspace,
    record: &RestoreRecord,
    live: &Live,
) -> Option<KeyspaceSettings> {
    let step = record.steps.iter().find(|it| it.target == leftover.name)?;
    let former = step.former.clone()?.settings?;
    // The keyspace's data is kept under another name, so clients must not see an empty keyspace.
    if live
        .keyspaces
        .values()
        .any(|it| it.record.kept_from == leftover.name)
    {
        return None;
    }
    if leftover.settings == step.given_settings {
        return Some(former);
    }
    leftover.settings.clone()
}

#[cfg(test)]
mod tests;
