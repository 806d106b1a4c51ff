//! Draws commands for keys, leases and keyspaces.

use super::{Draw, KEYSPACES, ZONES};
use crate::suite::operator::plan::{DEFAULT, Intent, Name, Setting, Tool};

/// The operator's keys. Clients write other ones.
const KEYS: [&str; 3] = ["k/a", "k/b", "k/c"];

impl Draw {
    pub(super) fn keys(&mut self) {
        let keyspace = self.one_of(&KEYSPACES);
        match self.below(18) {
            0..=2 => self.put(keyspace),
            3 | 4 => self.delete(keyspace),
            5 => {
                let value = self.unique("value");
                let input = format!("\nput k/a {value}\ndel k/b\n\n\n");
                let keys = vec![("k/a".to_owned(), Some(value)), ("k/b".to_owned(), None)];
                let intent = Intent::Write(keyspace, keys);
                self.either_with(keyspace, "txn".to_owned(), input, intent);
            }
            6 => self.either(keyspace, "lease grant 600", Intent::Other),
            7 => self.either(keyspace, "lease revoke {lease}", Intent::EndLease(keyspace)),
            8 => self.either(DEFAULT, "lease keep-alive {lease} --once", Intent::Other),
            9 => self.either(DEFAULT, "lock job -- true", Intent::Other),
            10 if self.chance(0.5) => self.ctl("elect chair me -- true", Intent::Other),
            10 => self.endless(Tool::Etcdctl, "elect board me", Intent::Other),
            11 => self.either(keyspace, "compaction {revision}", Intent::Compact(keyspace)),
            12 => self.either(DEFAULT, "defrag", Intent::Other),
            13 => self.either(DEFAULT, "alarm disarm", Intent::Other),
            14 => {
                let line = "make-mirror {endpoint} --prefix k/ --dest-prefix m/";
                self.endless(Tool::Etcdctl, line, Intent::Rewrite(DEFAULT, "m/"));
            }
            _ => self.mirror(),
        }
    }

    fn put(&mut self, keyspace: Name) {
        let (key, value) = (self.one_of(&KEYS), self.unique("value"));
        let line = format!("put {key} {value}");
        let intent = Intent::Write(keyspace, vec![(key.to_owned(), Some(value))]);
        self.either(keyspace, line, intent);
    }

    pub(super) fn delete(&mut self, keyspace: Name) {
        let key = self.one_of(&KEYS);
        let (line, keys) = if self.chance(0.3) {
            ("del k/ --prefix".to_owned(), KEYS.to_vec())
        } else {
            (format!("del {key}"), vec![key])
        };
        let keys = keys.into_iter().map(|key| (key.to_owned(), None));
        self.either(keyspace, line, Intent::Write(keyspace, keys.collect()));
    }

    fn mirror(&mut self) {
        let (from, to) =
            self.one_of(&[(DEFAULT, "orders"), ("orders", DEFAULT), (DEFAULT, "sales")]);
        let prune = self.one_of(&["", "", " --prune"]);
        let line = format!(
            "mirror {{endpoint}} --keyspace {from} --dest-keyspace {to} --prefix k/ --once{prune} {{destination}}"
        );
        self.ctl(&line, Intent::Mirror(from, to));
        if self.chance(0.6) {
            if self.chance(0.5) {
                self.put(from);
            } else {
                self.delete(from);
            }
            self.ctl(line, Intent::Mirror(from, to));
        }
    }

    pub(super) fn keyspaces(&mut self) {
        let name = self.one_of(&["orders", "orders", "sales"]);
        match self.below(6) {
            0 => self.create(vec![name]),
            1 => {
                // One of the names may be taken, or not valid.
                let wrong = self.one_of(&["orders", DEFAULT, "Wrong_Name"]);
                let mut names = vec!["sales", "stock"];
                let at = self.below(3) as usize;
                names.insert(at, wrong);
                self.create(names);
            }
            2 | 3 => {
                let (name, setting) = (self.one_of(&KEYSPACES), self.setting());
                let line = format!("keyspace alter {name}{}", flag(&setting));
                self.ctl(line, Intent::Alter(name, setting));
            }
            _ => self.drop_and_perhaps_create(name),
        }
    }

    pub(super) fn drop_and_perhaps_create(&mut self, name: Name) {
        let force = self.one_of(&[" --force", " --force", " --force", ""]);
        let line = format!("keyspace drop {name} --confirm {name}{force}");
        self.ctl(line, Intent::Drop(name));
        if self.chance(0.7) {
            self.create(vec![name]);
        }
    }

    pub(super) fn create(&mut self, names: Vec<Name>) {
        let setting = if self.chance(0.4) {
            self.setting()
        } else {
            Setting::None
        };
        let line = format!("keyspace create {}{}", names.join(" "), flag(&setting));
        self.ctl(line, Intent::Create(names, setting));
    }

    fn setting(&mut self) -> Setting {
        match self.below(7) {
            0 | 1 => Setting::Home(self.one_of(&["a", "a", "b", "c"])),
            2 => Setting::Failover(self.one_of(&ZONES)),
            3 => Setting::Zones(self.one_of(&["a", "a,b", "a,b,c"])),
            4 => Setting::Survive(self.one_of(&["node", "zone"])),
            5 => Setting::Replicas(self.one_of(&[1, 3])),
            _ => Setting::Owner(self.unique("team")),
        }
    }
}

fn flag(setting: &Setting) -> String {
    match setting {
        Setting::None => String::new(),
        Setting::Owner(owner) => format!(" --owner {owner}"),
        Setting::Home(zone) => format!(" --home {zone}"),
        Setting::Failover(zone) => format!(" --failover {zone}"),
        Setting::Zones(zones) => format!(" --zones {zones}"),
        Setting::Survive(goal) => format!(" --survive {goal}"),
        Setting::Replicas(voters) => format!(" --replicas {voters}"),
    }
}
