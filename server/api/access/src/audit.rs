//! The audit log: one line of JSON for each request that the rules select.
//!
//! ```text
//!   Entry ─ rules ─▶ line ─▶ bounded queue ─▶ thread ─▶ file or standard output
//! ```
//!
//! A line records effects: the object that the request acted on, the branch that ran, and the revision. The rules match
//! that object. A request can be refused before its message is parsed. The rules then assume that it could have named
//! any object, so that no refusal is missed.
//!
//! An entry has no field for a value, a password or a token. A request never waits for the log: lines that do not fit
//! into the queue are dropped, and the log says how many.

mod effects;
mod writer;

use std::{fmt::Write, io, sync::Arc, time::SystemTime};

use holdfast_config::{AuditConfig, AuditKind, AuditRule};
use serde::Serialize;

use self::{effects::Effects, writer::Writer};
use crate::{Mode, Use, limits};

/// The audit record of one request.
#[derive(Clone, Debug, Serialize)]
pub struct Entry {
    /// The authenticated user, if there is one.
    pub user: Option<Arc<str>>,
    /// The address of the client.
    pub from: String,
    /// The category of the request, which the audit rules match.
    pub kind: AuditKind,
    /// The service and the method, such as `KV/Put`.
    pub method: &'static str,
    /// The keyspace that the request acts on. `None` if it acts on the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<String>,
    /// True until the message is parsed, if the message names the keyspace.
    #[serde(skip)]
    pub keyspace_unknown: bool,
    /// The subject of the request, if it is a user, a role, a lease, a member or a keyspace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<Keys>,
    #[serde(skip_serializing_if = "Option::is_none")]
    more_keys: Option<usize>,
    #[serde(flatten)]
    effects: Effects,
    /// For each rule with a prefix, by index: whether any key was inside the prefix, and whether any key was outside.
    #[serde(skip)]
    matches: Vec<(bool, bool)>,
    /// True if the request is audited as a write only when it writes one of its keys, as a transaction is.
    #[serde(skip)]
    pub may_write: bool,
    /// Whether the request can concern any key: it acts on a whole keyspace, or failed before its keys were recorded.
    #[serde(skip)]
    pub keys_unknown: bool,
}

#[derive(Clone, Debug, Serialize)]
struct Keys {
    access: &'static str,
    key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    end: String,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    node: u64,
    #[serde(flatten)]
    entry: &'a Entry,
    result: &'a str,
}

impl Entry {
    /// Creates an entry without a user, a keyspace and keys.
    pub fn new(kind: AuditKind, method: &'static str, from: String) -> Self {
        Self {
            user: None,
            from,
            kind,
            method,
            keyspace: None,
            keyspace_unknown: false,
            about: None,
            keys: Vec::new(),
            more_keys: None,
            effects: Effects::default(),
            matches: Vec::new(),
            may_write: false,
            keys_unknown: false,
        }
    }

    /// Records the keyspace that the request acts on, or that it acts on none.
    pub fn acts_on(&mut self, keyspace: Option<&str>) {
        self.keyspace = keyspace.map(|name| text(name.as_bytes()));
        self.keyspace_unknown = false;
    }
}

/// Converts bytes to text, truncated to the limit. A backslash is doubled, and a byte that is not UTF-8 becomes `\xNN`.
pub fn text(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(limits::AUDIT_TEXT_BYTES_MAX)];
    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        text.push_str(&chunk.valid().replace('\\', "\\\\"));
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").expect("a string takes any text");
        }
    }
    if shown.len() < bytes.len() {
        text.push_str("\\...");
    }
    text
}

fn now() -> String {
    humantime::format_rfc3339_millis(SystemTime::now()).to_string()
}

/// The audit log of one node.
pub struct AuditLog {
    node: u64,
    rules: Vec<AuditRule>,
    shows_keys: bool,
    writer: Writer,
}

impl AuditLog {
    /// Opens the audit log of a resolved configuration. Returns `None` if no audit log is configured.
    pub fn open(config: &AuditConfig, node: u64) -> io::Result<Option<Self>> {
        if config.to.as_os_str().is_empty() {
            return Ok(None);
        }
        Ok(Some(Self {
            node,
            rules: config
                .rules()
                .expect("the configuration has checked the rules"),
            shows_keys: config.keys,
            writer: Writer::start(config)?,
        }))
    }

    /// Returns whether the lines or the rules depend on the keys of a request.
    pub fn needs_keys(&self) -> bool {
        self.shows_keys || self.rules.iter().any(|rule| rule.prefix.is_some())
    }

    /// Records a key access in an audit entry. The audit rules match on the key even if the log does not show keys.
    pub fn note(&self, entry: &mut Entry, used: Use<'_>) {
        if used.mode == Mode::Write && entry.kind == AuditKind::Read {
            entry.kind = AuditKind::Write;
        }
        // `matches` gets at least one element here. So an empty `matches` means that no key of the request was
        // recorded.
        entry
            .matches
            .resize(self.rules.len().max(1), (false, false));
        for (rule, (any_inside, any_outside)) in self.rules.iter().zip(&mut entry.matches) {
            let Some(prefix) = &rule.prefix else { continue };
            *any_inside |= used.overlaps_prefix(prefix.as_bytes());
            *any_outside |= !used.is_within_prefix(prefix.as_bytes());
        }
        if !self.shows_keys {
            return;
        }
        if entry.keys.len() == limits::AUDIT_KEYS_MAX {
            *entry.more_keys.get_or_insert(0) += 1;
            return;
        }
        entry.keys.push(Keys {
            access: match used.mode {
                Mode::Read => "read",
                Mode::Write => "write",
            },
            key: text(used.key),
            end: text(used.end),
        });
    }

    /// Returns whether an entry is logged. The first matching rule decides. One matching key is enough to log a
    /// request, but all keys must match to skip it.
    fn selects(&self, entry: &Entry) -> bool {
        let matches = |(at, rule): &(usize, &AuditRule)| {
            let without_keys = (entry.keys_unknown, entry.keys_unknown);
            let (any_inside, any_outside) = entry.matches.get(*at).copied().unwrap_or(without_keys);
            let is_of = |keyspace: &String| {
                entry.keyspace.as_ref() == Some(keyspace) || (entry.keyspace_unknown && rule.logs)
            };
            (rule.kinds.is_empty() || rule.kinds.contains(&entry.kind))
                && (rule.user.is_none() || rule.user.as_deref() == entry.user.as_deref())
                && rule.keyspace.as_ref().is_none_or(is_of)
                && (rule.prefix.is_none() || any_inside && (rule.logs || !any_outside))
        };
        let rule = self.rules.iter().enumerate().find(matches);
        rule.is_none_or(|(_, rule)| rule.logs)
    }

    /// Writes an entry if the rules select it. `result` is the name of its gRPC status.
    pub fn record(&self, entry: &Entry, result: &str) {
        let can_have_keys = matches!(entry.kind, AuditKind::Read | AuditKind::Write);
        if result != "OK" && can_have_keys && entry.matches.is_empty() {
            let as_write = entry.may_write.then_some(AuditKind::Write);
            let mut guesses = as_write.into_iter().chain([entry.kind]).map(|kind| Entry {
                kind,
                keys_unknown: true,
                ..entry.clone()
            });
            if let Some(selected) = guesses.find(|guess| self.selects(guess)) {
                self.write(&selected, result);
            }
        } else if self.selects(entry) {
            self.write(entry, result);
        }
    }

    fn write(&self, entry: &Entry, result: &str) {
        let line = Line {
            time: now(),
            node: self.node,
            entry,
            result,
        };
        self.writer
            .send(serde_json::to_vec(&line).expect("a line has only text and numbers"));
    }

    /// Returns the number of lines that were lost since the start, because the queue was full or a write failed.
    pub fn dropped(&self) -> u64 {
        self.writer.dropped()
    }

    /// Returns why audit lines are being lost, or `None` if the log works.
    pub fn fault(&self) -> Option<String> {
        let why = self.writer.loses_lines_because()?;
        Some(format!("its audit log loses lines: {why}"))
    }

    /// Blocks until the queued lines are written, for at most one second.
    pub fn flush(&self) {
        self.writer.flush();
    }
}

#[cfg(test)]
mod tests;
