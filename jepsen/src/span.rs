//! Pairs each invocation with its completion, and describes operations for reports.
//!
//! Checkers use [`History::operations`] instead. That function gives an operation with unknown outcome no end time, and
//! rejects a malformed history. Reports need the end time that the harness observed, and must also show a malformed
//! history.

use std::collections::HashMap;

use crate::{
    history::{ClientEvent, Data, Event, History, Kind, NodeId, Op, Step, Value, Version, What},
    workload::store::REFUSALS,
};

/// An operation from its invocation to its completion.
#[derive(Clone, Copy, Debug)]
pub struct Span<'a> {
    /// The event that started the operation.
    pub invoke: &'a ClientEvent,
    /// Position of the invocation in the history.
    pub invoked: u64,
    /// Time of the invocation, in nanoseconds since the run began.
    pub invoked_at: u64,
    /// The completion, if the harness saw one.
    pub completion: Option<&'a ClientEvent>,
    /// Position of the completion in the history.
    pub completed: Option<u64>,
    /// Time of the completion, in nanoseconds since the run began.
    pub completed_at: Option<u64>,
}

impl Span<'_> {
    /// Returns how the operation ended. Without a completion, the outcome is unknown. Never returns [`Kind::Invoke`].
    pub fn kind(&self) -> Kind {
        self.completion.map_or(Kind::Info, |event| event.kind)
    }

    /// Returns true if the operation failed in a way that a correct store allows, such as a failed comparison.
    pub fn is_refused(&self) -> bool {
        let error = self.completion.and_then(|event| event.error.as_deref());
        self.kind() == Kind::Fail && error.is_some_and(|error| REFUSALS.contains(&error))
    }

    /// Returns `ok`, `refused`, `fail` or `info`. The word is also a CSS class.
    pub fn outcome(&self) -> &'static str {
        if self.is_refused() {
            "refused"
        } else {
            kind_word(self.kind())
        }
    }

    /// Returns true if the operation counts for availability. Final reads do not. Calls of watches, leases and locks do
    /// not either, because they wait on purpose and continue after the load.
    pub fn is_load(&self) -> bool {
        !self.invoke.last && !matches!(self.op(), Op::Coordinate(_))
    }

    /// Returns the positions of the invocation and, if there is one, of the completion.
    pub fn events(&self) -> Vec<u64> {
        [self.invoked].into_iter().chain(self.completed).collect()
    }

    /// Returns the operation that the client requested.
    pub fn op(&self) -> &Op {
        &self.invoke.op
    }

    /// Returns the nanoseconds from invocation to completion, or `None` without a completion.
    pub fn latency(&self) -> Option<u64> {
        Some(self.completed_at?.saturating_sub(self.invoked_at))
    }
}

/// Returns the spans of a history in order of invocation. Completions without an invocation are ignored.
pub fn spans(history: &History) -> Vec<Span<'_>> {
    let mut spans: Vec<Span<'_>> = Vec::with_capacity(history.events.len() / 2);
    let mut open: HashMap<u64, usize> = HashMap::new();
    for Event { index, time, what } in &history.events {
        let What::Client(client) = what else {
            continue;
        };
        if client.kind == Kind::Invoke {
            open.insert(client.process, spans.len());
            spans.push(Span {
                invoke: client,
                invoked: *index,
                invoked_at: *time,
                completion: None,
                completed: None,
                completed_at: None,
            });
        } else if let Some(at) = open.remove(&client.process) {
            let span = &mut spans[at];
            span.completion = Some(client);
            span.completed = Some(*index);
            span.completed_at = Some(*time);
        }
    }
    spans
}

/// Returns the name of an operation, as in the history's JSON.
pub fn name(op: &Op) -> &'static str {
    match op {
        Op::Read {
            serializable: false,
            ..
        } => "read",
        Op::Read { .. } => "read-serializable",
        Op::Write { .. } => "write",
        Op::Delete { .. } => "delete",
        Op::Cas { .. } => "cas",
        Op::Add { .. } => "add",
        Op::ReadSet { .. } => "read-set",
        Op::Txn { .. } => "txn",
        Op::OpenAccounts { .. } => "open-accounts",
        Op::Transfer { .. } => "transfer",
        Op::ReadAccounts => "read-accounts",
        Op::Increment { .. } => "increment",
        Op::ReadCounter { .. } => "read-counter",
        Op::ReadChain { .. } => "read-chain",
        Op::Coordinate(call) => call.name(),
    }
}

/// Returns true for operations that modify the store, except the calls of watches, leases and locks.
pub fn is_write(op: &Op) -> bool {
    match op {
        Op::Write { .. }
        | Op::Delete { .. }
        | Op::Cas { .. }
        | Op::Add { .. }
        | Op::OpenAccounts { .. }
        | Op::Transfer { .. }
        | Op::Increment { .. } => true,
        Op::Txn { steps } => steps.iter().any(|step| matches!(step, Step::Append { .. })),
        Op::Read { .. }
        | Op::ReadSet { .. }
        | Op::ReadAccounts
        | Op::ReadCounter { .. }
        | Op::ReadChain { .. }
        | Op::Coordinate(_) => false,
    }
}

/// Returns Jepsen's name for a kind of event: `invoke`, `ok`, `fail` or `info`.
pub fn kind_word(kind: Kind) -> &'static str {
    match kind {
        Kind::Invoke => "invoke",
        Kind::Ok => "ok",
        Kind::Fail => "fail",
        Kind::Info => "info",
    }
}

/// Formats node ids as `n1 n3`.
pub fn node_words(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(|node| format!("n{node}")).collect();
    nodes.join(" ")
}

/// Describes a request briefly, such as `write 5 = 10`.
pub fn asked(op: &Op) -> String {
    match op {
        Op::Read {
            key,
            serializable: false,
        } => format!("read {key}"),
        Op::Read { key, .. } => format!("read {key} (serializable)"),
        Op::Write { key, value } => format!("write {key} = {value}"),
        Op::Delete { key } => format!("delete {key}"),
        Op::Cas { key, old, new } => format!("cas {key}: {old} → {new}"),
        Op::Add { set, element } => format!("add {element} to set {set}"),
        Op::ReadSet { set } => format!("read set {set}"),
        Op::Txn { steps } => txn(steps, None),
        Op::Transfer { from, to, amount } => format!("transfer {amount}: {from} → {to}"),
        Op::OpenAccounts { accounts, balance } => {
            format!("open {accounts} accounts with {balance} each")
        }
        Op::ReadAccounts => "read accounts".to_owned(),
        Op::Increment { key, id } => format!("increment {key} (id {id})"),
        Op::ReadCounter { key } => format!("read counter {key}"),
        Op::ReadChain { key } => format!("read chain {key}"),
        Op::Coordinate(call) => call.to_string(),
    }
}

/// Describes the response and the error of an event. Returns an empty string if it has neither.
pub fn answered(event: &ClientEvent) -> String {
    let mut words = Vec::new();
    if let Some(reply) = &event.reply {
        let data = match &reply.data {
            Data::None => String::new(),
            Data::Version(None) => "none".to_owned(),
            Data::Version(Some(version)) => version_words(version),
            Data::Versions(versions) => format!(
                "{{{}}}",
                elided(versions, |(key, version)| format!(
                    "{key}: {}",
                    value_words(&version.value)
                ))
            ),
            Data::Steps(seen) => match &event.op {
                Op::Txn { steps } if steps.len() == seen.len() => txn(steps, Some(seen)),
                _ => format!("{seen:?}"),
            },
            Data::Chain(versions) => format!("[{}]", elided(versions, version_words)),
            Data::Count(count) => format!("{count} deleted"),
            Data::Call(answer) => answer.to_string(),
        };
        if !data.is_empty() {
            words.push(data);
        }
        words.push(format!("at revision {}", reply.revision));
    }
    if let Some(error) = &event.error {
        words.push(error.clone());
    }
    words.join(", ")
}

/// Describes an operation and its response, briefly enough for a label in a drawing.
pub fn drawn(span: &Span<'_>) -> String {
    let op = span.op();
    let reply = span.completion.and_then(|event| event.reply.as_ref());
    let Some(reply) = reply else {
        return asked(op);
    };
    let answer = match &reply.data {
        Data::None | Data::Count(_) => return asked(op),
        Data::Call(answer) => answer.to_string(),
        Data::Version(None) => "none".to_owned(),
        Data::Version(Some(version)) => match op {
            Op::Increment { .. } | Op::ReadCounter { .. } => format!("{} times", version.version),
            _ => value_words(&version.value),
        },
        Data::Steps(seen) => match op {
            Op::Txn { steps } if steps.len() == seen.len() => return txn(steps, Some(seen)),
            _ => return asked(op),
        },
        Data::Versions(versions) => format!(
            "{{{}}}",
            elided(versions, |(key, version)| match op {
                Op::ReadSet { .. } => key.to_string(),
                _ => format!("{key}: {}", value_words(&version.value)),
            })
        ),
        Data::Chain(versions) => {
            format!(
                "[{}]",
                elided(versions, |version| value_words(&version.value))
            )
        }
    };
    match op {
        Op::Cas { .. } if span.kind() == Kind::Fail => format!("{} (found {answer})", asked(op)),
        Op::Increment { .. } => format!("{}, before: {answer}", asked(op)),
        _ => format!("{}: {answer}", asked(op)),
    }
}

fn txn(steps: &[Step], seen: Option<&[Option<Vec<i64>>]>) -> String {
    let steps: Vec<String> = steps
        .iter()
        .enumerate()
        .map(|(at, step)| match step {
            Step::Append { key, value } => format!("append {key} {value}"),
            Step::Read { key } => match seen.and_then(|seen| seen[at].as_ref()) {
                Some(list) => format!("read {key} [{}]", elided(list, i64::to_string)),
                None => format!("read {key}"),
            },
        })
        .collect();
    steps.join(", ")
}

fn value_words(value: &Value) -> String {
    match value {
        Value::Number(number) => number.to_string(),
        Value::List(list) => format!("[{}]", elided(list, i64::to_string)),
    }
}

fn version_words(version: &Version) -> String {
    format!(
        "{} (mod {}, version {})",
        value_words(&version.value),
        version.modified,
        version.version
    )
}

/// Maximum number of list items to show. A longer list shows both ends, because new items are at its end.
const ITEMS_MAX: usize = 24;

fn elided<T>(items: &[T], words: impl Fn(&T) -> String) -> String {
    if items.len() <= ITEMS_MAX {
        let items: Vec<String> = items.iter().map(words).collect();
        return items.join(" ");
    }
    let half = ITEMS_MAX / 2;
    let shown: Vec<String> = items[..half].iter().map(&words).collect();
    let tail: Vec<String> = items[items.len() - half..].iter().map(&words).collect();
    format!(
        "{} … {} more … {}",
        shown.join(" "),
        items.len() - ITEMS_MAX,
        tail.join(" ")
    )
}
