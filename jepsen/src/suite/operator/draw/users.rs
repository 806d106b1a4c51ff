//! Draws commands for users, roles and certificates.
//!
//! A set-up with users has `ann` in the role `shop`, which may use both keyspaces, and `bob` in the role `saver`, which
//! has the right `backup`.

use super::{Draw, KEYSPACES};
use crate::suite::operator::plan::{DEFAULT, Event, Fact, Intent, Name, Tool};

const ACCOUNTS: [(Name, Name); 5] = [
    ("ann", "shop"),
    ("ann", "shop"),
    ("bob", "saver"),
    ("bob", "saver"),
    ("ann", "saver"),
];

impl Draw {
    pub(super) fn users(&mut self) {
        let (user, role) = self.one_of(&ACCOUNTS);
        let keyspace = self.one_of(&KEYSPACES);
        let password = self.unique("secret");
        let has_role = Fact::HasRole {
            user: user.into(),
            role: role.into(),
        };
        match self.below(16) {
            0..=2 => {
                let intent = Intent::Revoke(Fact::User(user.into()));
                self.either(DEFAULT, format!("user delete {user}"), intent);
                if self.chance(0.6) {
                    let line = format!("user add {user}:{password}");
                    let user = user.to_owned();
                    let facts = vec![Fact::User(user.clone()), Fact::Password { user, password }];
                    self.either(DEFAULT, line, Intent::Grant(facts));
                }
            }
            3 => {
                let line = format!("user passwd {user} --interactive=false");
                let input = format!("{password}\n");
                self.either_with(DEFAULT, line, input, Intent::ChangePassword(user, password));
            }
            4 | 5 => {
                let words = format!("{user} {role}");
                self.grant_or_revoke(DEFAULT, "user", "role", [&words, &words], has_role);
            }
            6 => {
                let fact = Fact::Role(role.into());
                let intent = Intent::Revoke(fact.clone());
                self.either(DEFAULT, format!("role delete {role}"), intent);
                if self.chance(0.7) {
                    self.either(
                        DEFAULT,
                        format!("role add {role}"),
                        Intent::Grant(vec![fact]),
                    );
                }
            }
            7 | 8 => {
                let grant = format!("{role} readwrite w/ --prefix");
                let revoke = format!("{role} w/ --prefix");
                let fact = Fact::Permission {
                    role: role.into(),
                    keyspace: keyspace.into(),
                };
                self.grant_or_revoke(keyspace, "role", "permission", [&grant, &revoke], fact);
            }
            9 => self.right(role, keyspace),
            10 => {
                let line = format!("user set-default-keyspace {user} {keyspace}");
                let fact = Fact::DefaultKeyspace {
                    user: user.into(),
                    keyspace: keyspace.into(),
                };
                self.ctl(line, Intent::Grant(vec![fact]));
            }
            11 => self.ctl("auth rotate-secret", Intent::RotateSecret),
            12 => {
                if self.chance(0.7) {
                    self.either(
                        DEFAULT,
                        "auth disable",
                        Intent::Revoke(Fact::Authentication),
                    );
                }
                let intent = Intent::Grant(vec![Fact::Authentication]);
                self.either(DEFAULT, "auth enable", intent);
            }
            13 => self.event(Event::RestartAll),
            _ => self.drop_and_perhaps_create("orders"),
        }
    }

    fn grant_or_revoke(
        &mut self,
        keyspace: Name,
        group: &str,
        object: &str,
        [grant, revoke]: [&str; 2],
        fact: Fact,
    ) {
        if self.chance(0.4) {
            let line = format!("{group} grant-{object} {grant}");
            self.either(keyspace, line, Intent::Grant(vec![fact]));
        } else {
            let line = format!("{group} revoke-{object} {revoke}");
            self.either(keyspace, line, Intent::Revoke(fact));
        }
    }

    fn right(&mut self, role: Name, keyspace: Name) {
        let (words, fact) = if self.chance(0.5) {
            (format!("{role} backup"), Fact::Backup { role: role.into() })
        } else {
            let fact = Fact::Own {
                role: role.into(),
                keyspace: keyspace.into(),
            };
            (format!("{role} own {keyspace}"), fact)
        };
        if self.chance(0.6) {
            let intent = Intent::Grant(vec![fact.clone()]);
            self.ctl(format!("role grant-right {words}"), intent);
        }
        if self.chance(0.6) {
            self.ctl(format!("role revoke-right {words}"), Intent::Revoke(fact));
        }
    }

    pub(super) fn certificates(&mut self) {
        let user = self.one_of(&["ann", "bob"]);
        match self.below(10) {
            0 => {
                let line = format!("cert client {user} --dir {{site}}/ca --force");
                self.ctl(line, Intent::Issue(user));
            }
            1..=4 => {
                let line = format!("cert revoke {user} --dir {{site}}/ca");
                self.ctl(line, Intent::RevokeCertificates(user));
                self.renew();
            }
            5 | 6 => {
                self.event(Event::AddCa);
                self.renew();
                if self.chance(0.4) {
                    self.event(Event::DropOldCa);
                    self.renew();
                }
            }
            7 => self.event(Event::WrongList),
            8 => self.event(Event::RestartAll),
            _ => self.ctl("cert node spare --dir {site}/ca --force", Intent::Other),
        }
    }

    fn renew(&mut self) {
        let line = "init {site} --renew".to_owned();
        self.command(Tool::Holdfast, line, String::new(), Intent::Renew);
    }
}
