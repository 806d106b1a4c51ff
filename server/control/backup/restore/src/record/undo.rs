//! Decides which kept keyspaces an undo brings back. It does no I/O.
//!
//! - A kept keyspace comes back once, however it is named. A second time would only discard the writes since then.
//! - The id of a restore replaces only what that restore has put in place.

use holdfast_proto::v1::RestoreLog;

use super::{former, is_done, made_by};
use crate::{Error, Live, LiveKeyspace, live::origin_of_undo};

/// The keyspaces that the argument of `--undo` selects.
#[derive(Debug, Default)]
pub(crate) struct Undo {
    /// The kept keyspaces that the undo restores.
    pub kept: Vec<String>,
    /// The restored keyspaces that the undo leaves unchanged, each with the reason.
    pub left_out: Vec<(String, String)>,
}

impl Undo {
    /// Leaves out each keyspace that an undo has already brought back. Fails if none remains, unless the command
    /// continues an unfinished undo (`is_repeat`).
    pub(crate) fn leave_out_done(
        &mut self,
        log: &RestoreLog,
        live: &Live,
        is_repeat: bool,
    ) -> Result<(), Error> {
        for name in self.kept.extract_if(.., |name| is_back(name, log, live)) {
            let why = format!("an undo has already brought {name:?} back");
            self.left_out
                .push((live.keyspaces[&name].record.kept_from.clone(), why));
        }
        if self.kept.is_empty() && !is_repeat {
            return Err(Error::Refused(
                "this undo was already done; nothing was changed".into(),
            ));
        }
        Ok(())
    }
}

/// Returns whether the keyspace that serves under the former name of the kept keyspace `name` was restored from it.
fn is_back(name: &str, log: &RestoreLog, live: &Live) -> bool {
    let kept = live.keyspaces.get(name);
    let target = kept.and_then(|it| live.keyspaces.get(&it.record.kept_from));
    let Some(target) = target.filter(|it| it.may_have_data()) else {
        return false;
    };
    // Up to version 0.3, only the record of an undo names its source.
    let mut steps = log.restores.iter().flat_map(|it| &it.steps);
    target.record.restored_from == origin_of_undo(name)
        || steps.any(|step| {
            step.source == name && step.target == target.record.name && is_done(step, live)
        })
}

/// Resolves the argument of `--undo`: the id of a restore, or names of kept keyspaces.
pub(crate) fn undo(names: &[String], log: &RestoreLog, live: &Live) -> Result<Undo, Error> {
    let mut undo = Undo::default();
    // The name of a kept keyspace is never a number, so a number is the id of a restore.
    let Ok(id) = names.join(",").parse::<u64>() else {
        undo.kept = names.to_vec();
        return Ok(undo);
    };
    let Some(record) = log.restores.iter().find(|it| it.id == id) else {
        return Err(Error::Refused(format!(
            "this node has no record of a restore {id}; --undo also takes the kept keyspaces that `holdfastctl status` names"
        )));
    };
    let (mut lost, mut replaced_since) = (Vec::new(), Vec::new());
    for step in &record.steps {
        match former(step, live) {
            Some(kept) if kept.is_kept() => {
                let target = live.keyspaces.get(&step.target);
                let has_data = target.is_some_and(LiveKeyspace::may_have_data);
                if has_data && made_by(step, live).is_none() && !is_back(&kept.name, log, live) {
                    replaced_since.push(&step.target);
                }
                undo.kept.push(kept.name.clone());
            }
            None if !step.kept_as.is_empty() => lost.push(&step.kept_as),
            None if is_done(step, live) => {
                let why = format!("restore {id} has kept no earlier data of it");
                undo.left_out.push((step.target.clone(), why));
            }
            // This keyspace's step of the restore has not run.
            _ => {}
        }
    }
    if undo.kept.is_empty() {
        let hint = if record.is_unfinished() {
            "; --give-up ends it"
        } else {
            ""
        };
        return Err(Error::Refused(format!(
            "restore {id} has no kept keyspace to bring back{hint}"
        )));
    }
    if !lost.is_empty() {
        return Err(Error::Refused(format!(
            "restore {id} cannot be undone as a whole, because {lost:?} no longer exist; --undo {} brings back the others",
            undo.kept.join(",")
        )));
    }
    if !replaced_since.is_empty() {
        return Err(Error::Refused(format!(
            "{replaced_since:?} no longer have the data of restore {id}, because they were replaced or created again \
             since; to replace them all the same, run `holdfastctl restore --undo {}`",
            undo.kept.join(",")
        )));
    }
    Ok(undo)
}
