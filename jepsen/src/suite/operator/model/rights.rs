//! The most that each client may do.
//!
//! The model holds every right that an operator has given, or may have given, and that has not ended for certain. So a
//! right that works and is not in the model is a fault.

use std::{collections::BTreeSet, fmt};

use crate::suite::operator::plan::Fact;

/// What a client shows to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    /// No token, and at most a certificate that names no user.
    None,
    Password {
        user: String,
        password: String,
    },
    Token {
        user: String,
        token: String,
    },
    Certificate {
        user: String,
        file: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Save,
}

#[derive(Clone, Debug, Default)]
pub struct Rights {
    /// Authentication must be on.
    pub is_protected: bool,
    pub facts: BTreeSet<Fact>,
    /// Every proof that a client has had, oldest first.
    proofs: Vec<Proof>,
    /// The tokens and certificates that have ended.
    ended: BTreeSet<Proof>,
    /// The certificates that end when the nodes get their next files.
    ending: BTreeSet<Proof>,
}

impl Rights {
    pub fn proofs(&self) -> Vec<Proof> {
        [&[Proof::None], &self.proofs[..]].concat()
    }

    pub fn grant(&mut self, fact: Fact) {
        if let Fact::Password { user, password } = fact.clone() {
            let proof = Proof::Password { user, password };
            if !self.proofs.contains(&proof) {
                self.proofs.push(proof);
            }
        }
        self.facts.insert(fact);
    }

    /// Ends a fact, and all that belongs to it.
    pub fn end(&mut self, ended: &Fact) {
        self.facts.retain(|fact| !belongs_to(fact, ended));
        if let Fact::User(user) = ended {
            self.end_tokens(|owner| owner == user);
        }
    }

    pub fn end_keyspace(&mut self, name: &str) {
        self.facts.retain(|fact| match fact {
            Fact::Permission { keyspace, .. } | Fact::Own { keyspace, .. } => keyspace != name,
            _ => true,
        });
    }

    pub fn end_passwords(&mut self, owner: &str) {
        let is_theirs = |fact: &Fact| matches!(fact, Fact::Password { user, .. } if user == owner);
        self.facts.retain(|fact| !is_theirs(fact));
        self.end_tokens(|user| user == owner);
    }

    pub fn end_tokens(&mut self, is_meant: impl Fn(&str) -> bool) {
        let is_ended = |it: &&Proof| matches!(it, Proof::Token { user, .. } if is_meant(user));
        let ended = self.proofs.iter().filter(is_ended);
        self.ended.extend(ended.cloned());
    }

    /// Returns the passwords that may be right, of the users who have no token.
    pub fn passwords_without_token(&self) -> Vec<(String, String)> {
        let has_token = |owner: &String| {
            let mut valid = self.proofs.iter().filter(|it| !self.ended.contains(it));
            valid.any(|it| matches!(it, Proof::Token { user, .. } if user == owner))
        };
        let passwords = self.facts.iter().filter_map(|fact| match fact {
            Fact::Password { user, password } => Some((user.clone(), password.clone())),
            _ => None,
        });
        passwords.filter(|(user, _)| !has_token(user)).collect()
    }

    pub fn add_token(&mut self, user: String, token: String) {
        self.proofs.push(Proof::Token { user, token });
    }

    pub fn add_certificate(&mut self, user: String, file: String) {
        self.proofs.push(Proof::Certificate { user, file });
    }

    pub fn certificates(&self) -> Vec<Proof> {
        let mut all = self.proofs.clone();
        all.retain(|it| matches!(it, Proof::Certificate { .. }));
        all
    }

    /// Marks certificates that the nodes must refuse after [`Self::install`].
    pub fn revoke(&mut self, certificates: impl IntoIterator<Item = Proof>) {
        self.ending.extend(certificates);
    }

    pub fn install(&mut self) {
        self.ended.append(&mut self.ending);
    }

    pub fn is_revoked(&self, proof: &Proof) -> bool {
        matches!(proof, Proof::Certificate { .. }) && self.ended.contains(proof)
    }

    pub fn allows(&self, proof: &Proof, access: Access, keyspace: &str) -> bool {
        if self.is_revoked(proof) {
            return false;
        }
        if !self.is_protected {
            return true;
        }
        let user = match proof.clone() {
            Proof::None => return false,
            Proof::Password { user, password } => {
                let owner = user.clone();
                if !self.facts.contains(&Fact::Password { user, password }) {
                    return false;
                }
                owner
            }
            Proof::Token { .. } if self.ended.contains(proof) => return false,
            Proof::Token { user, .. } | Proof::Certificate { user, .. } => user,
        };
        let has = |role: &String| {
            let (user, role) = (user.clone(), role.clone());
            self.facts.contains(&Fact::HasRole { user, role })
        };
        self.facts.iter().any(|fact| match (fact, access) {
            (Fact::Backup { role }, _) => has(role),
            (Fact::Permission { role, keyspace: it }, Access::Read)
            | (Fact::Own { role, keyspace: it }, Access::Save) => it == keyspace && has(role),
            _ => false,
        })
    }
}

fn belongs_to(fact: &Fact, owner: &Fact) -> bool {
    match (fact, owner) {
        (
            Fact::Password { user, .. }
            | Fact::DefaultKeyspace { user, .. }
            | Fact::HasRole { user, .. },
            Fact::User(name),
        ) => user == name,
        (
            Fact::HasRole { role, .. }
            | Fact::Permission { role, .. }
            | Fact::Backup { role }
            | Fact::Own { role, .. },
            Fact::Role(name),
        ) => role == name,
        _ => fact == owner,
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Proof::None => write!(f, "a client without a user"),
            Proof::Password { user, password } => write!(f, "{user} with the password {password}"),
            Proof::Token { user, .. } => write!(f, "a token of {user}"),
            Proof::Certificate { file, .. } => write!(f, "the certificate {file}"),
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Access::Read => "read",
            Access::Save => "save a snapshot of",
        })
    }
}
