//! Writes histories in Jepsen's EDN format, for the checkers Knossos and Elle.
//!
//! Each line is one operation map, in the order of the history, as `jepsen.history` expects.
//!
//! | operation | `:f` | `:value` invoked | `:value` when ok |
//! | --- | --- | --- | --- |
//! | read | `:read` | `[k nil]` | `[k v]`, `[k :absent]` if there was no key |
//! | write | `:write` | `[k v]` | the same |
//! | delete | `:write` | `[k :absent]` | the same |
//! | compare-and-set | `:cas` | `[k [old new]]` | the same |
//! | transaction on lists | `:txn` | `[[:append k v] [:r k nil]]` | `[[:append k v] [:r k [1 2]]]` |
//! | add to a set | `:add` | `x` | the same |
//! | read of a set | `:read` | `nil` | `#{1 2}` |
//! | transfer | `:transfer` | `{:from a :to b :amount n}` | the same |
//! | read of the accounts | `:read` | `nil` | `{0 10, 1 7}` |
//! | increment | `:add` | `1` | the same |
//! | read of a counter | `:read` | `nil` | the number of increments |
//! | read of all versions; watches, leases and locks | omitted, because Jepsen has no model for them; this leaves a gap in the indices | | |
//!
//! `:type` is `:invoke`, `:ok`, `:fail` or `:info`. A `:fail` or `:info` line repeats the value of the invocation, so a
//! failed compare-and-set does not show the value that it found. `[k v]` stands for a tuple of `jepsen.independent`.
//! EDN has no syntax for these, so the reader must convert them, as shown below. Sets and counters
//! also use such pairs, `[set x]` and `[k 1]`, if the history has more than one of them.
//!
//! A missing key is `:absent`, not `nil`, because Knossos lets a read of `nil` match any state. The model must start in
//! that state: `(knossos.model/cas-register :absent)`.
//!
//! `:error` has the error message. `:serializable true` marks a read that may be stale; remove those before checking
//! linearizability. `:final? true` marks the reads after all faults were healed.
//!
//! A fault is `{:process :nemesis, :type :info, :f :kill-leader}`, with a description in `:value`, its number in
//! `:fault`, and `:phase` and `:nodes`.
//!
//! Elle reads an `append` history directly:
//!
//! ```clojure
//! (require '[jepsen.history :as h] '[elle.list-append :as list-append])
//! (defn operations [file]
//!   (with-open [in (java.io.PushbackReader. (clojure.java.io/reader file))]
//!     (vec (take-while some? (repeatedly #(clojure.edn/read {:eof nil} in))))))
//! (list-append/check {:consistency-models [:strict-serializable]} (h/history (operations "history.edn")))
//! ```
//!
//! Knossos checks a `register` history key by key.
//!
//! ```clojure
//! (require '[jepsen.independent :as independent] '[knossos.competition :as knossos] '[knossos.model :as model])
//! (let [paired (fn [op] (let [[k v] (:value op)] (assoc op :value (independent/tuple k v))))
//!       reads  (->> (operations "history.edn") (remove :serializable) vec h/history h/client-ops (h/map paired))
//!       keys   (independent/history-keys reads)]
//!   (into {} (for [[k part] (independent/subhistories keys reads)]
//!              [k (:valid? (knossos/analysis (model/cas-register :absent) (mapv #(into {} (seq %)) part)))])))
//! ```

use std::{
    collections::BTreeSet,
    fmt::{self, Display, Write as _},
    io,
};

use super::{
    ClientEvent, Data, Event, FaultEvent, History, Kind, Op, Phase, Reply, Step, Value, What,
};

/// The EDN value of a key that does not exist.
const ABSENT: &str = ":absent";

/// Writes a history as EDN, in the format that the module's documentation describes.
///
/// # Errors
///
/// Returns any error of the writer.
pub fn write(history: &History, out: &mut impl io::Write) -> io::Result<()> {
    let tuples = Tuples::of(history);
    for event in &history.events {
        if let Some(line) = tuples.line(event) {
            writeln!(out, "{line}")?;
        }
    }
    Ok(())
}

/// Whether set and counter operations need `[key value]` tuples, because the history has several sets or counters.
struct Tuples {
    sets: bool,
    counters: bool,
}

impl Tuples {
    fn of(history: &History) -> Self {
        let (mut sets, mut counters) = (BTreeSet::new(), BTreeSet::new());
        for event in &history.events {
            let What::Client(client) = &event.what else {
                continue;
            };
            match client.op {
                Op::Add { set, .. } | Op::ReadSet { set } => sets.insert(set),
                Op::Increment { key, .. } | Op::ReadCounter { key } => counters.insert(key),
                _ => false,
            };
        }
        Self {
            sets: sets.len() > 1,
            counters: counters.len() > 1,
        }
    }

    /// Returns the EDN operation map of an event, or `None` if the export omits the event.
    fn line(&self, event: &Event) -> Option<String> {
        let mut line = format!("{{:index {} :time {} ", event.index, event.time);
        match &event.what {
            What::Client(client) => self.client(client, &mut line)?,
            What::Fault(fault) => {
                write_fault(fault, &mut line).expect("writing to a string cannot fail");
            }
        }
        line.push('}');
        Some(line)
    }

    fn client(&self, client: &ClientEvent, line: &mut String) -> Option<()> {
        let asked = self.value(&client.op, None)?;
        let answered = match (client.kind, &client.reply) {
            (Kind::Ok, Some(reply)) => self.value(&client.op, Some(reply)),
            (Kind::Ok, None) => None,
            _ => Some(asked.clone()),
        };
        // A reply that does not match its request says nothing about the effect, so export it as `:info`.
        let (kind, error) = match answered {
            Some(_) => (client.kind, client.error.as_deref()),
            None => (Kind::Info, Some("the answer is of another operation")),
        };
        let kind = match kind {
            Kind::Invoke => "invoke",
            Kind::Ok => "ok",
            Kind::Fail => "fail",
            Kind::Info => "info",
        };
        let f = match client.op {
            Op::Read { .. }
            | Op::ReadSet { .. }
            | Op::ReadAccounts
            | Op::ReadCounter { .. }
            | Op::ReadChain { .. } => "read",
            Op::Write { .. } | Op::Delete { .. } => "write",
            Op::Cas { .. } => "cas",
            Op::Add { .. } | Op::Increment { .. } => "add",
            Op::Txn { .. } => "txn",
            Op::OpenAccounts { .. } => "open",
            Op::Transfer { .. } => "transfer",
            Op::Coordinate(_) => return None,
        };
        let value = answered.unwrap_or(asked);
        let process = client.process;
        let mut put = |text: fmt::Arguments<'_>| {
            line.write_fmt(text)
                .expect("writing to a string cannot fail");
        };
        put(format_args!(
            ":process {process} :type :{kind} :f :{f} :value {value}"
        ));
        if let Op::Read {
            serializable: true, ..
        } = client.op
        {
            put(format_args!(" :serializable true"));
        }
        if client.last {
            put(format_args!(" :final? true"));
        }
        if let Some(error) = error {
            put(format_args!(" :error {}", Quoted(error)));
        }
        Some(())
    }

    /// Returns the EDN `:value` of an invocation, or of a completion if `reply` is given. Returns `None` if the
    /// operation is not exported, or if the reply does not match it.
    fn value(&self, op: &Op, reply: Option<&Reply>) -> Option<String> {
        let data = reply.map(|reply| &reply.data);
        let tuple = |wanted: bool, key: u64, value: String| {
            if wanted {
                format!("[{key} {value}]")
            } else {
                value
            }
        };
        let nil = || "nil".to_owned();
        Some(match op {
            Op::Read { key, .. } => {
                let value = match data {
                    None => nil(),
                    Some(Data::Version(None)) => ABSENT.to_owned(),
                    Some(Data::Version(Some(version))) => value(&version.value),
                    Some(_) => return None,
                };
                tuple(true, *key, value)
            }
            Op::Write { key, value } => tuple(true, *key, value.to_string()),
            Op::Delete { key } => tuple(true, *key, ABSENT.to_owned()),
            Op::Cas { key, old, new } => tuple(true, *key, format!("[{old} {new}]")),
            Op::Add { set, element } => tuple(self.sets, *set, element.to_string()),
            Op::ReadSet { set } => {
                let value = match data {
                    None => nil(),
                    Some(Data::Versions(versions)) => {
                        format!("#{{{}}}", spaced(versions.iter().map(|(key, _)| key)))
                    }
                    Some(_) => return None,
                };
                tuple(self.sets, *set, value)
            }
            Op::Txn { steps } => {
                let seen = match data {
                    None => vec![None; steps.len()],
                    Some(Data::Steps(seen)) if seen.len() == steps.len() => seen.clone(),
                    Some(_) => return None,
                };
                let steps = steps.iter().zip(seen).map(|(step, seen)| match step {
                    Step::Append { key, value } => format!("[:append {key} {value}]"),
                    Step::Read { key } => match seen {
                        None => format!("[:r {key} nil]"),
                        Some(list) => format!("[:r {key} {}]", value(&Value::List(list))),
                    },
                });
                format!("[{}]", spaced(steps))
            }
            Op::Transfer { from, to, amount } => {
                format!("{{:from {from} :to {to} :amount {amount}}}")
            }
            Op::ReadAccounts => match data {
                None => nil(),
                Some(Data::Versions(versions)) => {
                    let accounts: Vec<String> = versions
                        .iter()
                        .map(|(key, version)| format!("{key} {}", value(&version.value)))
                        .collect();
                    format!("{{{}}}", accounts.join(", "))
                }
                Some(_) => return None,
            },
            Op::Increment { key, .. } => tuple(self.counters, *key, "1".to_owned()),
            Op::ReadCounter { key } => {
                let value = match data {
                    None => nil(),
                    Some(Data::Version(version)) => version
                        .as_ref()
                        .map_or(0, |version| version.version)
                        .to_string(),
                    Some(_) => return None,
                };
                tuple(self.counters, *key, value)
            }
            Op::OpenAccounts { .. } | Op::ReadChain { .. } | Op::Coordinate(_) => return None,
        })
    }
}

fn write_fault(fault: &FaultEvent, line: &mut String) -> fmt::Result {
    let phase = match fault.phase {
        Phase::Begin => "begin",
        Phase::Broken => "broken",
        Phase::Seen => "seen",
        Phase::Unseen => "unseen",
        Phase::Disproved => "disproved",
        Phase::Skipped => "skipped",
        Phase::Heal => "heal",
        Phase::Healed => "healed",
        Phase::Error => "error",
    };
    // Replace the characters of a nemesis name that are not safe in an EDN keyword.
    let f: String = fault
        .nemesis
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || "-_.".contains(c) {
                c
            } else {
                '-'
            }
        })
        .collect();
    let f = if f.is_empty() { "fault" } else { &f };
    let words = if fault.detail.is_empty() {
        phase.to_owned()
    } else {
        format!("{phase}: {}", fault.detail)
    };
    write!(
        line,
        ":process :nemesis :type :info :f :{f} :value {} :fault {} :phase :{phase} :nodes [{}]",
        Quoted(&words),
        fault.fault,
        spaced(&fault.nodes),
    )
}

fn value(value: &Value) -> String {
    match value {
        Value::Number(number) => number.to_string(),
        Value::List(list) => format!("[{}]", spaced(list)),
    }
}

fn spaced<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(" ")
}

/// Displays a string as an EDN string literal.
struct Quoted<'a>(&'a str);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for c in self.0.chars() {
            match c {
                '"' => f.write_str("\\\"")?,
                '\\' => f.write_str("\\\\")?,
                '\n' => f.write_str("\\n")?,
                '\r' => f.write_str("\\r")?,
                '\t' => f.write_str("\\t")?,
                c if c.is_control() => write!(f, "\\u{:04x}", u32::from(c))?,
                c => f.write_char(c)?,
            }
        }
        f.write_char('"')
    }
}

#[cfg(test)]
mod tests;
