//! What must hold after a command, given what held before it. It shares no code with the server, and does no I/O.
//!
//! The model does not predict whether a command succeeds. It takes the exit code as a claim, and checks the claim:
//!
//! | outcome | the cluster afterwards |
//! | --- | --- |
//! | done | has the whole result, and has lost only what the command is meant to take back |
//! | refused | is as before |
//! | in doubt | has lost only what the command is meant to take back, also during the next steps |

pub mod placement;
mod results;
pub mod rights;

use std::collections::{BTreeMap, BTreeSet};

use self::rights::{Proof, Rights};
use super::{
    plan::{Fact, Intent, Name, Restore, Setting},
    promise::{Findings, Promise},
    tools::Outcome,
    view::{Keys, View},
};

/// The prefix of the operator's keys.
pub const OWN_KEYS: &str = "k/";

/// What a backup must hold.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    /// The keys that were acknowledged before it began, and their revision, by keyspace.
    pub keyspaces: BTreeMap<String, (Keys, i64)>,
    /// Each client's key above this one was written after the backup had ended.
    pub last_key: String,
    pub facts: BTreeSet<Fact>,
    pub is_protected: bool,
    pub is_of_lost_cluster: bool,
    /// The archive id of the cluster, and a time at which it had exactly these keys. Empty for a file.
    pub cluster: String,
    pub time: String,
    /// The keyspaces that were restored from it, with their groups.
    restored: BTreeSet<(String, u64)>,
}

/// The last restore that has replaced keyspaces.
#[derive(Clone, Debug)]
pub struct Replacement {
    pub id: u64,
    /// The name under which each keyspace was kept.
    pub kept: BTreeMap<String, String>,
    /// The keyspaces that an undo has brought back. No later undo may touch them.
    undone: BTreeSet<String>,
}

/// One step, as the harness has seen it.
pub struct Transition<'a> {
    pub intent: &'a Intent,
    pub outcome: Outcome,
    pub output: &'a str,
    /// The peer URL of the step's node.
    pub node: &'a str,
    pub before: &'a View,
    pub after: &'a View,
    /// The writes of clients between the two views.
    pub acknowledged: &'a BTreeMap<String, Keys>,
}

#[derive(Clone, Debug, Default)]
pub struct Model {
    pub rights: Rights,
    pub backups: BTreeMap<Name, Backup>,
    pub replacement: Option<Replacement>,
    /// The commands that may still take effect.
    pub in_doubt: Vec<Intent>,
    /// The keyspaces whose voters no one has chosen, with what `default` survived when they were created.
    pub unchosen: BTreeMap<String, Option<placement::Survival>>,
    /// The cluster is new, and clients wait for its restore.
    pub awaits_restore: bool,
    /// The keys that a mirror has copied: the source, the destination and the key.
    mirrored: BTreeSet<(Name, Name, String)>,
}

impl Replacement {
    /// Returns the keyspaces that an undo of one keyspace, or of all, brings back. Each has the name of its kept copy.
    fn pending(&self, only: Option<Name>) -> impl Iterator<Item = (&String, &String)> {
        let pending = self
            .kept
            .iter()
            .filter(|(name, _)| !self.undone.contains(*name));
        pending.filter(move |(name, _)| only.is_none_or(|it| it == *name))
    }
}

impl Backup {
    /// Describes a backup of one keyspace or of all, which began at `view`.
    pub fn of(view: &View, keyspace: Option<Name>, rights: &Rights, last_key: String) -> Self {
        let saved = view.in_use();
        let saved = saved.filter(|(name, _)| keyspace.is_none_or(|it| it == *name));
        let saved = saved.map(|(name, it)| (name.clone(), (it.keys.clone(), it.header.revision)));
        Self {
            keyspaces: saved.collect(),
            last_key,
            facts: rights.facts.clone(),
            is_protected: rights.is_protected && view.has_authentication(),
            ..Self::default()
        }
    }

    /// Returns the keyspaces that a restore reads, each with the name that it gets.
    pub fn targets(&self, restore: &Restore) -> Vec<(String, String)> {
        let sources = self.keyspaces.keys();
        let sources = sources.filter(|name| restore.keyspace.is_none_or(|it| it == *name));
        let target = |name: &String| restore.new_name.map_or(name.clone(), str::to_owned);
        sources.map(|name| (name.clone(), target(name))).collect()
    }
}

impl Model {
    /// Forgets all but the backups.
    pub fn lose_cluster(&mut self) {
        let mut backups = std::mem::take(&mut self.backups);
        for backup in backups.values_mut() {
            backup.is_of_lost_cluster = true;
            backup.restored.clear();
        }
        *self = Self {
            backups,
            awaits_restore: true,
            ..Self::default()
        };
    }

    /// Checks the promises about keys and results. It changes nothing, so the caller can look again.
    pub fn judge(&self, step: &Transition) -> Findings {
        let mut findings = Findings::default();
        self.check_writes(step, &mut findings);
        check_limits_on_zones(step, &mut findings);
        let is_finished = |it: &Intent| it == step.intent && step.outcome == Outcome::Done;
        if self.in_doubt.iter().all(is_finished) {
            results::check(self, step, &mut findings);
        }
        findings
    }

    fn check_writes(&self, step: &Transition, findings: &mut Findings) {
        // A refusal that has changed something breaks another promise.
        let intents: Vec<&Intent> = self.in_doubt.iter().chain([step.intent]).collect();
        for (name, had) in step.before.in_use() {
            let has = step.after.keyspaces.get(name);
            let kept = step.after.keyspaces.values();
            let kept: Vec<_> = kept.filter(|it| it.kept_from == *name).collect();
            let may_be_replaced = intents.iter().any(|it| self.may_replace(it, name));
            let written = step.acknowledged.get(name).into_iter().flatten();
            for (key, value) in had.keys.iter().chain(written) {
                if has.is_some_and(|it| it.keys.get(key) == Some(value)) {
                    findings.kept(Promise::WritesStay, 1);
                } else if intents.iter().any(|it| may_change(it, name, key)) {
                    continue;
                } else if may_be_replaced {
                    // What a restore replaces stays for its undo.
                    let is_kept = kept.iter().any(|it| it.keys.get(key) == Some(value));
                    findings.check(Promise::WritesStay, is_kept, || {
                        format!("{key} is neither in {name} nor in a copy that was kept of it")
                    });
                } else {
                    findings.broke(Promise::WritesStay, format!("{key} is gone from {name}"));
                }
            }
        }
    }

    fn may_replace(&self, intent: &Intent, name: &str) -> bool {
        match intent {
            Intent::Restore(restore) => {
                let backup = self.backups.get(restore.backup);
                let targets = backup.map(|it| it.targets(restore)).unwrap_or_default();
                restore.replaces && targets.iter().any(|(_, target)| target == name)
            }
            Intent::Undo(only) => {
                let mut pending = self.replacement.iter().flat_map(|it| it.pending(*only));
                pending.any(|(it, _)| it == name)
            }
            _ => false,
        }
    }

    /// Takes a step's effects into the model.
    pub fn apply(&mut self, step: &Transition) {
        for name in step.before.keyspaces.keys() {
            if step.after.group_of(name).is_none() {
                self.rights.end_keyspace(name);
                self.unchosen.remove(name);
            }
        }
        if step.outcome != Outcome::Refused {
            self.apply_possible(step);
        }
        match step.outcome {
            Outcome::Done => self.apply_certain(step),
            Outcome::InDoubt if !matches!(step.intent, Intent::Other | Intent::Save(_)) => {
                self.in_doubt.push(step.intent.clone());
            }
            Outcome::InDoubt | Outcome::Refused => {}
        }
        for intent in &self.in_doubt {
            if let Intent::Grant(facts) = intent {
                facts.iter().for_each(|it| self.rights.grant(it.clone()));
            }
        }
        let may_open = self
            .in_doubt
            .contains(&Intent::Revoke(Fact::Authentication));
        self.rights.is_protected |= step.after.has_authentication() && !may_open;
    }

    /// Applies what widens the model, because the command may have taken effect.
    fn apply_possible(&mut self, step: &Transition) {
        match step.intent {
            Intent::Grant(facts) => facts.iter().for_each(|it| self.rights.grant(it.clone())),
            Intent::Revoke(Fact::Authentication) => self.rights.is_protected = false,
            Intent::ChangePassword(user, password) => {
                if step.outcome == Outcome::Done {
                    self.rights.end_passwords(user);
                }
                let (user, password) = ((*user).to_owned(), password.clone());
                self.rights.grant(Fact::Password { user, password });
            }
            Intent::Create(names, setting) if !chooses_voters(setting) => {
                let down = BTreeSet::new();
                let had = placement::Survival::of(&step.before.placement, "default", &down);
                let is_new = |name: &&Name| step.before.group_of(name).is_none();
                let names = names.iter().filter(is_new);
                self.unchosen
                    .extend(names.map(|name| ((*name).to_owned(), had)));
            }
            Intent::Create(names, _) => self.unchosen.retain(|it, _| !names.contains(&it.as_str())),
            Intent::Alter(name, setting) if chooses_voters(setting) => {
                self.unchosen.remove(*name);
            }
            Intent::Restore(restore) => self.apply_restore(restore, step),
            Intent::Undo(_) => {
                if let Some(last) = &mut self.replacement {
                    let is_new = |it: &&String| step.before.group_of(it) != step.after.group_of(it);
                    last.undone.extend(last.kept.keys().filter(is_new).cloned());
                }
            }
            _ => {}
        }
    }

    fn apply_restore(&mut self, restore: &Restore, step: &Transition) {
        let Some(backup) = self.backups.get_mut(restore.backup) else {
            return;
        };
        let mut kept = BTreeMap::new();
        for (_, target) in backup.targets(restore) {
            self.unchosen.remove(&target);
            let [had, has] = [step.before, step.after].map(|view| view.group_of(&target));
            let is_new = has != had || step.outcome == Outcome::Done;
            let restored = has.filter(|_| is_new).map(|it| (target.clone(), it));
            backup.restored.extend(restored);
            let mut all = step.after.keyspaces.iter();
            let former = all.find(|(_, it)| it.kept_from == target && Some(it.group) == had);
            if let Some((name, _)) = former {
                kept.insert(target, name.clone());
            }
        }
        // In the cluster that has ended a right, only `--users` may bring it back.
        if restore.users.unwrap_or(backup.is_of_lost_cluster) {
            let facts = backup.facts.iter().cloned();
            facts.for_each(|fact| self.rights.grant(fact));
        }
        if restore.users.unwrap_or(self.awaits_restore) {
            self.rights.is_protected |= backup.is_protected && step.outcome == Outcome::Done;
        }
        match (&mut self.replacement, step.after.last_restore) {
            (Some(last), Some(id)) if last.id == id => last.kept.extend(kept),
            (_, Some(id)) if !kept.is_empty() => {
                let undone = BTreeSet::new();
                self.replacement = Some(Replacement { id, kept, undone });
            }
            _ => {}
        }
    }

    /// Applies what narrows the model, because the command has succeeded.
    fn apply_certain(&mut self, step: &Transition) {
        match step.intent {
            Intent::Revoke(fact) => self.rights.end(fact),
            Intent::RotateSecret => self.rights.end_tokens(|_| true),
            Intent::RevokeCertificates(name) => {
                let mut theirs = self.rights.certificates();
                theirs.retain(|it| matches!(it, Proof::Certificate { user, .. } if user == name));
                self.rights.revoke(theirs);
            }
            Intent::Renew => self.rights.install(),
            Intent::Mirror(from, to) => {
                let keys = own_keys(step.before, from).into_keys();
                self.mirrored.extend(keys.map(|key| (*from, *to, key)));
            }
            _ => {}
        }
    }
}

fn chooses_voters(setting: &Setting) -> bool {
    matches!(
        setting,
        Setting::Zones(_) | Setting::Survive(_) | Setting::Replicas(_)
    )
}

/// Returns whether it is the purpose of a command to change or delete this key.
fn may_change(intent: &Intent, keyspace: &str, key: &str) -> bool {
    match intent {
        Intent::Write(name, keys) => *name == keyspace && keys.iter().any(|it| it.0 == key),
        Intent::Rewrite(name, prefix) => *name == keyspace && key.starts_with(prefix),
        Intent::Mirror(_, to) => *to == keyspace && key.starts_with(OWN_KEYS),
        Intent::Drop(name) => *name == keyspace,
        _ => false,
    }
}

/// Returns the operator's keys in a keyspace.
fn own_keys(view: &View, keyspace: &str) -> Keys {
    let keys = view.keyspaces.get(keyspace).into_iter();
    let keys = keys.flat_map(|it| it.keys.clone());
    keys.filter(|(key, _)| key.starts_with(OWN_KEYS)).collect()
}

fn check_limits_on_zones(step: &Transition, findings: &mut Findings) {
    if !matches!(step.intent, Intent::Restore(_) | Intent::Undo(_)) {
        return;
    }
    for (name, had) in step.before.in_use() {
        let had = &had.settings.zones;
        if let Some(has) = step.after.keyspaces.get(name).filter(|_| !had.is_empty()) {
            let has = &has.settings.zones;
            let holds = !has.is_empty() && has.iter().all(|zone| had.contains(zone));
            findings.check(Promise::ProtectionsHold, holds, || {
                format!("the zones of {name} were limited to {had:?}, and now to {has:?}")
            });
        }
    }
}

#[cfg(test)]
mod tests;
