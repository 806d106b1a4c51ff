//! Draws backups, restores and their undoing, and what can happen to an archive.

use super::Draw;
use crate::suite::operator::plan::{ARCHIVE, DEFAULT, Event, Intent, Name, Restore, Save, Tool};

const KEYSPACES: [Name; 2] = [DEFAULT, "orders"];

impl Draw {
    pub(super) fn backups(&mut self) {
        if self.backups.is_empty() {
            return self.back_up();
        }
        match self.below(14) {
            0 | 1 => self.back_up(),
            2 | 3 => self.lose_cluster(),
            4 => self.event(Event::RestartAll),
            5..=7 if self.set_up.has_backup => self.use_archive(),
            _ => self.restore_in_place(),
        }
    }

    fn back_up(&mut self) {
        let (backup, keyspace) = if self.set_up.has_backup && self.chance(0.7) {
            self.event(Event::NoteMoment);
            (ARCHIVE, None)
        } else {
            self.save()
        };
        self.backups.retain(|(name, _)| *name != backup);
        self.backups.push((backup, keyspace));
    }

    fn save(&mut self) -> (Name, Option<Name>) {
        let file = self.one_of(&["nightly", "weekly"]);
        let (tool, keyspace, flags) = match self.below(8) {
            0 | 1 => (Tool::Etcdctl, Some(DEFAULT), ""),
            2 => (Tool::Holdfastctl, Some(DEFAULT), " --format etcd"),
            3 => (Tool::Holdfastctl, Some("orders"), " --keyspace orders"),
            4 => (Tool::Holdfastctl, None, " --all --encrypt-to {public-key}"),
            _ => (Tool::Holdfastctl, None, " --all"),
        };
        let save = Save {
            file,
            keyspace,
            is_encrypted: flags.contains("--encrypt-to"),
        };
        let line = format!("snapshot save {{files}}/{file}{flags}");
        self.command(tool, line, String::new(), Intent::Save(save));
        (file, keyspace)
    }

    fn use_archive(&mut self) {
        match self.below(6) {
            0 => self.event(Event::ArchiveOutage),
            1 => self.event(Event::ChangeBackupKey),
            2 => self.event(Event::Rehearsal),
            3 => {
                let seconds = self.one_of(&[-3600, -20, 20, 3600]);
                self.event(Event::WrongClocks(seconds));
            }
            _ => {
                let keyspace = self.one_of(&KEYSPACES);
                self.event(Event::NoteMoment);
                self.delete(keyspace);
                let line = format!(
                    "restore --undelete k/ --keyspace {keyspace} --at {{moment}} --identity {{identity}}"
                );
                self.ctl(line, Intent::Undelete(keyspace));
            }
        }
    }

    fn some_backup(&mut self) -> (Name, Option<Name>) {
        let at = self.below(self.backups.len() as u32);
        self.backups[at as usize]
    }

    fn lose_cluster(&mut self) {
        let (backup, _) = self.some_backup();
        if self.chance(0.3) {
            return self.event(Event::Loss(Some(backup)));
        }
        self.event(Event::Loss(None));
        let users = self.chance(0.1).then_some(false);
        self.restore(Restore {
            backup,
            keyspace: None,
            new_name: None,
            replaces: false,
            users,
        });
    }

    fn restore_in_place(&mut self) {
        let (backup, only) = self.some_backup();
        let some = self.one_of(&KEYSPACES);
        let keyspace = only.or(self.chance(0.35).then_some(some));
        let new_name = (keyspace.is_some() && self.chance(0.25)).then_some("sales");
        let replaces = self.chance(if new_name.is_some() { 0.3 } else { 0.9 });
        let users = self.chance(0.1).then_some(true);
        self.restore(Restore {
            backup,
            keyspace,
            new_name,
            replaces,
            users,
        });
        if self.chance(0.1) {
            self.ctl("restore --give-up {unfinished}", Intent::GiveUp);
        }
        for _ in 0..3 {
            if !(replaces && self.chance(0.55)) {
                break;
            }
            if self.chance(0.5) {
                self.ctl("restore --undo {restore}", Intent::Undo(None));
            } else {
                let some = self.one_of(&KEYSPACES);
                let name = new_name.or(keyspace).unwrap_or(some);
                // The second name is wrong.
                let more = self.one_of(&["", "", "", ",stock-replaced-1"]);
                let line = format!("restore --undo {{kept}}{more}");
                self.ctl(line, Intent::Undo(Some(name)));
            }
        }
    }

    fn restore(&mut self, restore: Restore) {
        let mut line = if restore.backup == ARCHIVE {
            let from = self.one_of(&["{archive}", "{archive}", "{partial-archive}"]);
            format!("restore --from {from} --at {{moment}} {{history}}")
        } else {
            format!("snapshot restore {{files}}/{}", restore.backup)
        };
        match restore.keyspace {
            Some(keyspace) => line += &format!(" --keyspace {keyspace}"),
            None if restore.backup == ARCHIVE => line += " --all",
            None => {}
        }
        if let Some(name) = restore.new_name {
            line += &format!(" --as {name}");
        }
        if restore.replaces {
            line += " --replace";
        }
        match restore.users {
            Some(true) => line += " --users",
            Some(false) => line += " --no-users",
            None => {}
        }
        self.ctl(line + " --identity {identity}", Intent::Restore(restore));
    }
}
