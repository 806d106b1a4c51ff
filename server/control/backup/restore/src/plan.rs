//! Decides which changes a restore makes to the cluster. It does no I/O.

use std::collections::VecDeque;

use holdfast_proto::v1::{BeginRestoreRequest, KeyspaceSettings, PlannedKeyspace, RestoreRequest};

use crate::{
    Addition, Backup, Change, Error, Import, Live, LiveKeyspace, Request, Saved, Users, overrides,
    settings, users,
};

/// The changes that a restore will make. `Display` formats them for the operator.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The unfinished restore that this run continues: its id, and when it began.
    pub continues: Option<(u64, u64)>,
    /// The ids of the unfinished restores that this one gives up.
    pub gives_up: Vec<u64>,
    /// The keyspaces that are restored.
    pub steps: Vec<Step>,
    /// The keyspaces that an earlier run has restored, each with a description of its source backup.
    pub already_restored: Vec<(String, String)>,
    /// The other keyspaces of the backup that are not restored, each with the reason.
    pub left_out: Vec<(String, String)>,
    /// The users and roles that are added.
    pub import: Import,
    /// Warnings about effects that may surprise an operator.
    pub warnings: Vec<String>,
}

/// The part of a plan that restores one keyspace.
#[derive(Clone, Debug)]
pub struct Step {
    /// The keyspace in the backup, and the name under which it is restored.
    pub saved: Saved,
    /// Whether the backup was written by the cluster into which it is restored.
    pub is_own: bool,
    /// The keyspace's current data, if it has any.
    pub replaced: Option<Replaced>,
    /// The settings that change.
    pub changes: Vec<Change>,
    /// The settings to try next if the cluster cannot place the keyspace.
    pub fallbacks: VecDeque<KeyspaceSettings>,
    /// The RPC request that begins the restore of this keyspace.
    pub request: RestoreRequest,
    /// Whether clients may renew the restored leases.
    pub keep_leases: bool,
}

impl Step {
    /// Returns the name under which the keyspace's current data is kept, if it is kept.
    pub fn kept_as(&self) -> Option<&str> {
        self.replaced.as_ref()?.kept_as.as_deref()
    }

    /// Returns each setting that does not get the value that it has in the backup.
    pub fn differences(&self) -> Vec<Change> {
        let settings = self.request.begin.clone().and_then(|it| it.settings);
        settings::changes(&self.saved.settings, &settings.unwrap_or_default())
    }

    /// Switches to the next fallback settings if `refusal` says that the keyspace cannot be placed. Returns whether it
    /// did.
    pub(crate) fn fall_back(&mut self, refusal: &str) -> bool {
        if !refusal.contains(overrides::ADVICE) {
            return false;
        }
        let Some(next) = self.fallbacks.pop_front() else {
            return false;
        };
        let present = self.request.planned.clone().and_then(|it| it.settings);
        self.changes = settings::changes(&present.unwrap_or_default(), &next);
        self.request.begin.get_or_insert_default().settings = Some(next);
        true
    }
}

/// The data that a restore replaces.
#[derive(Clone, Debug)]
pub struct Replaced {
    /// The revision of the keyspace when the plan was made, if it is known.
    pub revision: Option<i64>,
    /// Whether the restored state is an earlier state of the same keyspace, so that only the later writes are lost.
    pub is_rolled_back: bool,
    /// The name under which the replaced data is kept, unless it is deleted.
    pub kept_as: Option<String>,
}

/// Returns the plan of a restore, or refuses it.
pub fn decide(backup: &Backup, live: &Live, request: &Request) -> Result<Plan, Error> {
    let mut warnings = backup.warnings.clone();
    let mut plan = Plan {
        import: users::decide(backup, live, request, &mut warnings)?,
        ..Plan::default()
    };
    if request.users != Users::Only {
        plan.left_out.clone_from(&backup.left_out);
        let may_skip = request.is_whole() && !request.replace;
        for saved in &backup.keyspaces {
            let (name, present) = (saved.target.clone(), live.keyspaces.get(&saved.target));
            match present {
                Some(it)
                    if may_skip
                        && it.may_have_data()
                        && it.record.restored_from == saved.origin =>
                {
                    plan.already_restored
                        .push((name, it.record.restored_from.clone()));
                }
                Some(it) if saved.source.is_none() && it.may_have_data() => {
                    plan.left_out
                        .push((name, "the backup has only its settings".into()));
                }
                Some(it) if saved.source.is_none() && has_settings_of(saved, it) => {
                    warnings.extend(settings::not_restored(saved, it));
                }
                _ => plan.steps.push(step(saved, present, live, request)?),
            }
        }
    }
    // Authentication is switched on last, because it can lock this program out. A new cluster with `restore.from`
    // serves no client at all before that.
    let is_protected = plan.import.additions.contains(&Addition::Enable) && !request.is_first;
    for step in &mut plan.steps {
        step.request.is_protected = is_protected;
    }
    let replaces = plan.steps.iter().any(|it| it.replaced.is_some());
    if replaces && !request.no_undo && !live.can_keep_replaced {
        warnings.push(
            "this restore cannot be undone, because the feature `undo` is not enabled".into(),
        );
    }
    Ok(Plan { warnings, ..plan })
}

/// Returns whether an empty keyspace can stay as it is, when its backup has settings but no data.
fn has_settings_of(saved: &Saved, present: &LiveKeyspace) -> bool {
    let (is_unfinished, own) = (present.record.restored_revision > 0, present.settings());
    !is_unfinished && (own == saved.settings || !settings::is_unset(&own))
}

fn step(
    saved: &Saved,
    present: Option<&LiveKeyspace>,
    live: &Live,
    request: &Request,
) -> Result<Step, Error> {
    let name = &saved.target;
    // If the revision is unknown, the cluster makes this check: it refuses the first request if the keyspace has data.
    if let Some(revision @ 2..) = present.and_then(|it| it.revision)
        && !request.replace
    {
        return Err(Error::Refused(format!(
            "keyspace {name:?} exists and is at revision {revision}; restore it under another name with --as, or replace \
             its data with --replace"
        )));
    }
    let settings = settings::decide(saved, live, request)?;
    let settings = overrides::first_choice(settings, saved, live, request);
    let keep_replaced = request.replace && !request.no_undo && live.can_keep_replaced;
    let replaced = present
        .filter(|it| request.replace && it.may_have_data())
        .map(|it| Replaced {
            revision: it.revision,
            is_rolled_back: saved.history.as_ref().is_some_and(|id| it.writes(id)),
            kept_as: keep_replaced.then(|| it.record.name_when_kept()),
        });
    let header = &saved.contents.header;
    let (revision_seen, seen_at_ms) = saved.seen.max((header.revision, header.time_ms));
    Ok(Step {
        saved: saved.clone(),
        is_own: saved.history.as_ref().is_some_and(|id| live.is_own(id)),
        replaced,
        changes: settings::changes(
            &present.map(LiveKeyspace::settings).unwrap_or_default(),
            &settings,
        ),
        fallbacks: overrides::fallbacks(&settings, saved, live, request),
        keep_leases: request.keep_leases,
        request: RestoreRequest {
            begin: Some(BeginRestoreRequest {
                settings: Some(settings),
                backup_revision: header.revision,
                revision_bump: request.revision_bump,
                replace: request.replace,
                record_bytes_max: saved.contents.record_bytes_max,
                check_only: false,
            }),
            revision_seen,
            seen_at_ms,
            origin: saved.origin.clone(),
            stage: true,
            staged_group_id: 0,
            planned: Some(PlannedKeyspace {
                group_id: present.map_or(0, |it| it.record.group_id),
                settings: present.and_then(|it| it.record.settings.clone()),
            }),
            keep_replaced,
            restore_id: 0,
            is_protected: false,
            stored_bytes_min: saved.contents.stored_bytes_min,
        },
    })
}
