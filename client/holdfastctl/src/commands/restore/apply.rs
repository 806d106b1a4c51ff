//! Prints the plan of a restore, runs it, and reports what it has done.

use std::{fmt::Display, io};

use holdfast_backup::{archive::cluster_of, time};
use holdfast_restore::{
    Addition, Error, Step,
    load::Event,
    operation::{Operation, Refusal},
};
use serde_json::{Value, json};

use super::{
    progress::Loading,
    remote::{self, Remote},
};
use crate::{
    exit::{Code, Failure, warn},
    output::{Format, Screen},
};

/// Converts the reason why a restore from the backup at `from` was refused into the command's failure.
pub fn refused(from: &str, error: Error) -> Failure {
    match error {
        Error::Usage(why) => Failure::usage(why),
        Error::Refused(why) | Error::NotYet(why) => Failure::Stopped(Code::Failed, why),
        Error::Unreadable(holdfast_backup::Error::Location(why)) => {
            Failure::usage(format!("{from}: {why}"))
        }
        Error::Unreadable(error) => Failure::Io(io::Error::other(format!("{from}: {error}"))),
    }
}

/// Converts a refused restore into a failure, like [`refused`]. Also handles an error that the cluster has returned.
pub async fn explained<T>(
    planned: Result<T, Refusal<holdfast_client::Error>>,
    remote: &Remote,
    from: &str,
) -> Result<T, Failure> {
    match planned {
        Ok(planned) => Ok(planned),
        Err(Refusal::Plan(error)) => Err(refused(from, error)),
        Err(Refusal::Keyspace(name, error)) => {
            Err(remote::explain(&remote.client, &name, error).await)
        }
        Err(Refusal::Records(error)) => Err(error.into()),
    }
}

/// Prints a plan. With JSON, standard output is kept for the one document at the end.
pub fn show(plan: &impl Display, screen: &mut Screen) -> Result<(), Failure> {
    for line in plan.to_string().lines() {
        if screen.format == Format::Json {
            warn(line);
        } else {
            screen.line(line)?;
        }
    }
    screen.flush()
}

pub async fn apply(
    remote: &Remote,
    mut operation: Operation,
    is_dry_run: bool,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    show(&operation.plan, screen)?;
    for warning in &operation.plan.warnings {
        warn(format_args!("warning: {warning}"));
    }
    let mut report = Report::default();
    if is_dry_run {
        return report.finish(
            &operation,
            "this was a dry run; nothing was changed",
            screen,
        );
    }
    let mut loading = None;
    let mut on_event = |event: Event<'_>| match event {
        Event::Loading(Step { saved, .. }, keys) => {
            let loading = loading.get_or_insert_with(Loading::begin);
            loading.show(&saved.target, keys, saved.contents.keys);
        }
        Event::Restored { step, revision } => {
            loading = None;
            report.add(step, revision, screen);
        }
    };
    if let Err(failure) = operation.run(remote, &mut on_event).await {
        drop(loading);
        warn(failure);
        return Err(interrupted(&operation));
    }
    let imported = operation.plan.import.accounts.as_ref().map(|it| {
        let state = if it.is_enabled {
            "; authentication is on"
        } else {
            ""
        };
        format!(
            "{} users and {} roles were imported{state}",
            it.users.len(),
            it.roles.len()
        )
    });
    let mut last_lines = Vec::from_iter(imported);
    last_lines.extend(undo(&operation).map(|it| format!("to undo this within a day, run: {it}")));
    report.finish(&operation, &last_lines.join("\n"), screen)
}

/// What a restore has done so far.
#[derive(Default)]
struct Report {
    restored: Vec<Value>,
}

impl Report {
    fn add(&mut self, step: &Step, revision: i64, screen: &mut Screen) {
        let mut restored = json_of(step);
        restored["revision"] = revision.into();
        self.restored.push(restored);
        if screen.format != Format::Json {
            let (name, contents) = (&step.saved.target, &step.saved.contents);
            let time = backup_time(step)
                .map(|time| format!(" ({time})"))
                .unwrap_or_default();
            // Ignore a write error, because a closed pipe must not stop the restore of the remaining keyspaces.
            let _ = screen.line(format!(
                "restored {name}: {} keys and {} leases of revision {}{time}; it continues at revision {revision}",
                contents.keys, contents.leases, contents.header.revision
            ));
            let _ = screen.flush();
        }
    }

    fn finish(
        self,
        operation: &Operation,
        text: &str,
        screen: &mut Screen,
    ) -> Result<Code, Failure> {
        let plan = &operation.plan;
        show(&text, screen)?;
        if screen.format != Format::Json {
            return Ok(Code::Ok);
        }
        let names = |all: &[(String, String)]| all.iter().map(|it| it.0.clone()).collect::<Value>();
        let mut document = json!({
            "plan": {
                "keyspaces": plan.steps.iter().map(json_of).collect::<Value>(),
                "users": plan.import.additions.iter().map(ToString::to_string).collect::<Value>(),
                "warnings": plan.warnings,
            },
            "already_restored": names(&plan.already_restored),
            "left_out": names(&plan.left_out),
            "restore_id": operation.id(),
            "undo": undo(operation),
            "keyspaces": self.restored,
        });
        if let Some(accounts) = &plan.import.accounts {
            document["users"] = accounts.users.len().into();
            document["roles"] = accounts.roles.len().into();
            document["enabled"] = accounts.is_enabled.into();
        }
        screen.json(&document).map(|()| Code::Ok)
    }
}

fn undo(operation: &Operation) -> Option<String> {
    Some(format!("holdfastctl restore --undo {}", operation.undo()?))
}

/// Says what an operator can do with a restore that has stopped.
fn interrupted(operation: &Operation) -> Failure {
    let additions = &operation.plan.import.additions;
    if additions.contains(&Addition::Enable) {
        warn("the restored keyspaces serve no client until authentication is on");
    }
    if let Some(undo) = undo(operation) {
        warn(format_args!("to undo the finished part, run: {undo}"));
    }
    match operation.id() {
        Some(id) => warn(format_args!(
            "to end it here, run: holdfastctl restore --give-up {id}"
        )),
        None if !additions.is_empty() => {
            warn("if all keyspaces are restored, --users-only adds the users")
        }
        None => {}
    }
    Failure::Stopped(
        Code::EffectUnknown,
        "the restore is unfinished; run it again".to_owned(),
    )
}

fn backup_time(step: &Step) -> Option<String> {
    let time_ms = step.saved.contents.header.time_ms;
    (time_ms > 0).then(|| time::show(time_ms))
}

fn json_of(step: &Step) -> Value {
    let (saved, contents) = (&step.saved, &step.saved.contents);
    let differences = step.differences().into_iter();
    let differences =
        differences.map(|it| json!({ "name": it.name, "backup": it.from, "restored": it.to }));
    let changes = step.changes.iter();
    let changes = changes.map(|it| json!({ "name": it.name, "from": it.from, "to": it.to }));
    json!({
        "keyspace": saved.target,
        "backup_keyspace": contents.header.name,
        "cluster": saved.history.as_deref().map(cluster_of),
        "history": saved.history,
        "keys": contents.keys,
        "leases": contents.leases,
        "backup_revision": contents.header.revision,
        "backup_time": backup_time(step),
        "note": saved.remark,
        "replaced_revision": step.replaced.as_ref().and_then(|it| it.revision),
        "kept_as": step.kept_as(),
        "differs_from_backup": differences.collect::<Value>(),
        "settings": changes.collect::<Value>(),
    })
}
