//! Compares what an exit code claims with what has changed.

use holdfast_client::proto::v1::{KeyspaceSettings, MemberState, SurvivalGoal};

use super::{Model, OWN_KEYS, Transition, own_keys};
use crate::suite::operator::{
    clients::WRITTEN,
    plan::{ARCHIVE, Fact, Intent, Name, Restore, Setting},
    promise::{Findings, Promise},
    tools::Outcome,
    view::View,
};

/// The part of the result that is missing, or the change that the exit code denies.
type Checked = Result<(), String>;

pub(super) fn check(model: &Model, step: &Transition, findings: &mut Findings) {
    let (claim, checked) = match step.outcome {
        Outcome::Done if *step.intent == Intent::Other => return,
        Outcome::Done => ("succeeds", has_result(model, step)),
        Outcome::Refused => ("claims to have changed nothing", is_unchanged(step)),
        Outcome::InDoubt => return,
    };
    match checked.and_then(|()| names_compaction(step)) {
        Ok(()) => findings.kept(Promise::WholeResult, 1),
        Err(what) => findings.broke(
            Promise::WholeResult,
            format!("the command {claim}, but {what}"),
        ),
    }
}

fn require(holds: bool, what: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(what()) }
}

fn is_unchanged(step: &Transition) -> Checked {
    let keyspaces = |view: &View| -> Vec<_> {
        let all = view.keyspaces.iter();
        all.map(|(name, it)| (name.clone(), it.group)).collect()
    };
    let [had, has] = [step.before, step.after].map(keyspaces);
    require(had == has, || {
        format!("the keyspaces and their groups were {had:?}, and are {has:?}")
    })?;
    for (name, had) in step.before.in_use() {
        let has = &step.after.keyspaces[name];
        require(had.settings == has.settings, || {
            format!("the settings of {name} have changed")
        })?;
        require(
            own_keys(step.before, name) == own_keys(step.after, name),
            || format!("the keys of {name} have changed"),
        )?;
    }
    let changed: Vec<&Fact> = step
        .before
        .facts
        .symmetric_difference(&step.after.facts)
        .collect();
    require(changed.is_empty(), || format!("{changed:?} has changed"))?;
    // A removal that an earlier command has begun goes on.
    let members = step.before.placement.members.iter();
    for had in members.filter(|it| matches!(it.state, MemberState::Active | MemberState::Draining))
    {
        let has = step.after.placement.member_at(&had.peer_url);
        require(has.is_some_and(|it| it.state == had.state), || {
            format!("{} is no longer {:?}", had.name, had.state)
        })?;
    }
    Ok(())
}

fn names_compaction(step: &Transition) -> Checked {
    let is_named = matches!(step.intent, Intent::Compact(_)) || step.output.contains("ompact");
    let mut keyspaces = step.after.keyspaces.iter();
    match keyspaces.find(|(_, it)| it.has_lost_history && !is_named) {
        Some((name, _)) => Err(format!("it has compacted {name} without a word")),
        None => Ok(()),
    }
}

fn has_result(model: &Model, step: &Transition) -> Checked {
    let (before, after) = (step.before, step.after);
    match step.intent {
        Intent::Write(name, keys) => keys.iter().try_for_each(|(key, value)| {
            let has = own_keys(after, name).remove(key);
            require(has == *value, || format!("{key} in {name} is {has:?}"))
        }),
        Intent::Mirror(from, to) => has_mirrored(model, step, from, to),
        Intent::Create(names, setting) => names
            .iter()
            .try_for_each(|name| has_setting(after, name, setting)),
        Intent::Alter(name, setting) => has_setting(after, name, setting),
        Intent::Drop(name) => require(after.group_of(name).is_none(), || format!("{name} exists")),
        Intent::Grant(facts) => facts.iter().try_for_each(|fact| {
            let is_visible = !matches!(fact, Fact::Password { .. });
            require(after.facts.contains(fact) == is_visible, || {
                format!("{fact:?} is missing")
            })
        }),
        Intent::Revoke(fact) => require(!after.facts.contains(fact), || format!("{fact:?} holds")),
        Intent::Restore(restore) => has_restored(model, step, restore),
        Intent::Undo(only) => {
            let mut pending = model.replacement.iter().flat_map(|it| it.pending(*only));
            pending.try_for_each(|(name, kept)| {
                let mut keys = before
                    .keyspaces
                    .get(kept)
                    .into_iter()
                    .flat_map(|it| &it.keys);
                let has = after.keyspaces.get(name).map(|it| &it.keys);
                let is_back =
                    keys.all(|(key, value)| has.and_then(|it| it.get(key)) == Some(value));
                require(is_back, || format!("{name} lacks keys of {kept}"))
            })
        }
        Intent::Undelete(name) => {
            let saved = model
                .backups
                .get(ARCHIVE)
                .and_then(|it| it.keyspaces.get(*name));
            let keys = saved.into_iter().flat_map(|(keys, _)| keys.keys());
            keys.filter(|key| key.starts_with(OWN_KEYS))
                .try_for_each(|key| {
                    require(own_keys(after, name).contains_key(key), || {
                        format!("{key} is not back in {name}")
                    })
                })
        }
        Intent::GiveUp => require(
            after.unfinished_restore != before.unfinished_restore,
            || "the restore is still unfinished".to_owned(),
        ),
        Intent::Drain { .. } => {
            let id = after.placement.member_at(step.node).map(|it| it.id);
            let mut voters = after.placement.voters.values().flatten();
            require(!voters.any(|it| Some(*it) == id), || {
                "the node still votes".to_owned()
            })
        }
        Intent::Remove { .. } => require(after.placement.member_at(step.node).is_none(), || {
            "the node is still a member".to_owned()
        }),
        _ => Ok(()),
    }
}

fn has_setting(view: &View, name: &str, setting: &Setting) -> Checked {
    let Some(keyspace) = view.keyspaces.get(name) else {
        return Err(format!("{name} does not exist"));
    };
    let has: &KeyspaceSettings = &keyspace.settings;
    let holds = match setting {
        Setting::None => true,
        Setting::Owner(owner) => has.owner == *owner,
        Setting::Home(zone) => has.home == *zone,
        Setting::Failover(zone) => has.failover == [*zone],
        Setting::Zones(zones) => has.zones.join(",") == *zones,
        Setting::Survive("zone") => has.survive() == SurvivalGoal::Zone,
        Setting::Survive(_) => has.survive() == SurvivalGoal::Node,
        Setting::Replicas(voters) => has.replicas == *voters,
    };
    require(holds, || format!("{name} lacks {setting:?}"))
}

fn has_mirrored(model: &Model, step: &Transition, from: Name, to: Name) -> Checked {
    let (source, copy) = (own_keys(step.after, from), own_keys(step.after, to));
    for (key, value) in &source {
        require(copy.get(key) == Some(value), || format!("{to} lacks {key}"))?;
    }
    for key in copy.keys().filter(|key| !source.contains_key(*key)) {
        require(!model.mirrored.contains(&(from, to, key.clone())), || {
            format!("{to} keeps {key}, which {from} has deleted")
        })?;
    }
    Ok(())
}

fn has_restored(model: &Model, step: &Transition, restore: &Restore) -> Checked {
    let Some(backup) = model.backups.get(restore.backup) else {
        return Ok(());
    };
    for (source, target) in backup.targets(restore) {
        let (saved, _) = &backup.keyspaces[&source];
        let Some(has) = step.after.keyspaces.get(&target).filter(|it| it.serves) else {
            return Err(format!("{target} does not serve"));
        };
        // A command that is run twice does its work once.
        let is_same_group = step.before.group_of(&target) == Some(has.group);
        if is_same_group && backup.restored.contains(&(target.clone(), has.group)) {
            continue;
        }
        for (key, value) in saved {
            require(has.keys.get(key) == Some(value), || {
                format!("{target} lacks {key}, which was written before the backup")
            })?;
        }
        let had = step.before.keyspaces.get(&target).into_iter();
        let mut later = had.flat_map(|it| it.keys.keys());
        let is_later = |key: &&String| key.starts_with(WRITTEN) && **key > backup.last_key;
        if let Some(key) = later.find(|key| is_later(key) && has.keys.contains_key(*key)) {
            return Err(format!(
                "{target} has {key}, which was written after the backup"
            ));
        }
    }
    Ok(())
}
