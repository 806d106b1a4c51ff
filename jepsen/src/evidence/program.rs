//! What a run has observed of a tester's own program (`--exec`), and the resulting verdict.

use std::{collections::BTreeMap, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

use crate::checker::{Anomaly, Finding};

/// The file in a run's directory with all output of the program.
pub const OUTPUT_FILE: &str = "program.log";
/// The exit codes with which a shell says that it cannot execute or find a command.
const NOT_STARTED: [i32; 2] = [126, 127];

/// The names of all hazards, which are the kinds of unsafe behaviour of a program.
pub const HAZARD_NAMES: [&str; 5] = [
    "repeated-write",
    "repeated-update",
    "watch-gap",
    "watch-abandoned",
    "unfenced-write",
];

/// The name with which `--accept-unsafe` accepts calls that the harness could not read.
pub const UNREAD_CALLS: &str = "unread-calls";

/// The outcome of running a tester's own program.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ProgramRun {
    /// The shell command.
    pub command: String,
    /// How the program ended.
    pub ending: Ending,
    /// The number of connections that the program opened to the nodes.
    pub connections: u64,
    /// The number of calls that the program made, in gRPC and in JSON.
    pub calls: u64,
    /// Which of the program's calls the harness could decode. `None` in the results of older versions.
    #[serde(default)]
    pub coverage: Option<Coverage>,
    /// The program's standard output and standard error.
    pub output: Output,
    /// All hazards, in the order of their time.
    pub hazards: Vec<Hazard>,
    /// The number of hazards, including the harmless and the accepted ones.
    pub hazards_found: u64,
    /// Whether the run can be valid although the harness could not read some calls.
    #[serde(default)]
    pub accepts_unread_calls: bool,
}

/// Counts the program's calls that faults can affect and that are checked for hazards. Other calls, such as status
/// calls and those that a node refused, are not counted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Coverage {
    /// The number of answered key-value, watch, lease and lock calls, by keyspace.
    pub read: BTreeMap<String, u64>,
    /// The number of calls that the harness could not decode, by reason.
    pub unread: BTreeMap<String, u64>,
    /// The time from the start of the first call to the end of the last one. Results of older versions lack it.
    #[serde(default)]
    pub active_ns: Option<RangeInclusive<u64>>,
}

impl Coverage {
    pub(crate) fn note_activity(&mut self, at_ns: u64) {
        let active = self.active_ns.get_or_insert(at_ns..=at_ns);
        *active = at_ns.min(*active.start())..=at_ns.max(*active.end());
    }

    /// Returns whether a fault ended before the program's first call, or began after its last call.
    pub(crate) fn misses(&self, begin_ns: u64, healed_ns: Option<u64>) -> bool {
        let Some(active) = &self.active_ns else {
            return false;
        };
        begin_ns > *active.end() || healed_ns.is_some_and(|healed_ns| healed_ns < *active.start())
    }

    /// Formats the counts for the terminal and the report.
    pub fn words(&self) -> String {
        let list = |counts: &BTreeMap<String, u64>, link: &str| {
            if counts.is_empty() {
                return "none".to_owned();
            }
            let parts = counts
                .iter()
                .map(|(name, count)| format!("{count} {link} {name}"));
            Vec::from_iter(parts).join(", ")
        };
        format!(
            "read: {}; could not be read: {}",
            list(&self.read, "in keyspace"),
            list(&self.unread, "in")
        )
    }
}

/// Why a hazard does not fail the run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Excuse {
    /// The unsafe behaviour did not change any value.
    Harmless,
    /// The user has accepted this hazard with `--accept-unsafe`.
    Accepted,
}

/// How a program has ended.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Ending {
    /// The program's exit code, if it has exited.
    pub code: Option<i32>,
    /// The signal that ended the program, if any.
    pub signal: Option<i32>,
    /// Whether the program was still running at the end of the run, and got SIGTERM.
    pub was_stopped: bool,
}

/// The start and the end of a program's output.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Output {
    /// The first lines of the program's output.
    pub first: Vec<Line>,
    /// The number of output lines that are omitted between `first` and `last`.
    pub left_out: u64,
    /// The last lines of the program's output, excluding those in `first`.
    pub last: Vec<Line>,
}

/// A line of output or of evidence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The time of the line, in nanoseconds since the run began.
    pub at_ns: u64,
    /// The text of the line, without control characters.
    pub text: String,
}

/// Unsafe behaviour of a program that the harness has seen.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Hazard {
    /// One of [`HAZARD_NAMES`].
    pub name: String,
    /// The name of the keyspace of `key`.
    #[serde(default)]
    pub keyspace: String,
    /// The key that the program wrote unsafely or whose change it missed. For a key range, the start of the range.
    #[serde(default)]
    pub key: String,
    /// Why this hazard does not fail the run. `None` if it counts as unsafe.
    #[serde(default)]
    pub excuse: Option<Excuse>,
    /// What happened, why it is unsafe, and what to do.
    pub explanation: String,
    /// The observations that prove the hazard, in time order.
    pub evidence: Vec<Line>,
}

impl Hazard {
    /// Returns `unsafe`, `harmless` or `accepted`.
    pub fn rating(&self) -> &'static str {
        match self.excuse {
            None => "unsafe",
            Some(Excuse::Harmless) => "harmless",
            Some(Excuse::Accepted) => "accepted",
        }
    }

    /// Returns the time of the last observation that proves this hazard.
    pub fn at_ns(&self) -> u64 {
        self.evidence.last().map_or(0, |line| line.at_ns)
    }
}

impl Output {
    /// Returns the output lines that were kept: the first and the last ones.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &Line> {
        self.first.iter().chain(&self.last)
    }
}

impl Ending {
    /// Describes how the program ended, as the rest of a sentence that starts with "The program".
    pub fn words(self) -> String {
        let how = match (self.code, self.signal) {
            (Some(code), _) => format!("exited with {code}"),
            (None, Some(signal)) => format!("was ended by signal {signal}"),
            (None, None) => "did not end".to_owned(),
        };
        if self.was_stopped {
            format!("still ran when the run was over, got SIGTERM, and {how}")
        } else {
            how
        }
    }
}

impl ProgramRun {
    /// Returns the checker findings that determine the verdict of the program's run.
    pub fn findings(&self) -> Vec<Finding> {
        vec![self.judge_ending(), self.judge_hazards()]
    }

    /// Returns the hazards that are neither harmless nor accepted.
    pub fn unsafe_hazards(&self) -> impl Iterator<Item = &Hazard> {
        self.hazards.iter().filter(|it| it.excuse.is_none())
    }

    /// Returns the first `count` hazards of each name and rating. The unsafe ones come first.
    pub fn examples(&self, count: usize) -> Vec<&Hazard> {
        let mut counts = BTreeMap::<_, usize>::new();
        let mut examples = Vec::new();
        for hazard in &self.hazards {
            let seen = counts.entry((&hazard.name, hazard.rating())).or_default();
            *seen += 1;
            examples.extend((*seen <= count).then_some(hazard));
        }
        examples.sort_by_key(|it| it.excuse.is_some());
        examples
    }

    fn has_read_no_call(&self) -> bool {
        self.coverage
            .as_ref()
            .map_or(self.calls == 0, |it| it.read.is_empty())
    }

    fn judge_hazards(&self) -> Finding {
        let anomaly = |it: &Hazard| Anomaly::new(&it.name, it.explanation.clone(), Vec::new());
        let anomalies = Vec::from_iter(self.unsafe_hazards().map(anomaly));
        let has_unread = !self.accepts_unread_calls
            && self
                .coverage
                .as_ref()
                .is_some_and(|it| !it.unread.is_empty());
        if anomalies.is_empty() && (has_unread || self.has_read_no_call()) {
            return Finding::unknown(
                "unsafe",
                self.calls,
                format!(
                    "the harness has read no call, or not all of them; --accept-unsafe {UNREAD_CALLS} accepts some"
                ),
            );
        }
        let summary = match anomalies.len() {
            0 => format!(
                "looked for {}, and saw none. These patterns miss most mistakes: let the program check its own invariant, \
                 and exit with an error",
                HAZARD_NAMES.join(", ")
            ),
            1 => "unsafe behaviour was seen once".to_owned(),
            count => format!("unsafe behaviour was seen {count} times"),
        };
        Finding::new("unsafe", self.calls, summary, anomalies)
    }

    fn judge_ending(&self) -> Finding {
        let summary = format!("the program {}", self.ending.words());
        let unknown = |why| Finding::unknown("program", self.calls, format!("{summary}, {why}"));
        // A shell reports a signal that has ended its command as 128 plus its number.
        let is_by_signal = self.ending.code.is_none_or(|code| code > 128);
        match self.ending.code {
            _ if self.ending.was_stopped && is_by_signal => {
                unknown("so it gave no verdict; let it exit in time, or with a code after SIGTERM")
            }
            Some(code) if NOT_STARTED.contains(&code) => {
                unknown("so the shell could not run a command")
            }
            Some(0) if self.connections == 0 => {
                unknown("but never connected to HOLDFAST_ENDPOINTS")
            }
            Some(0) if self.has_read_no_call() => {
                unknown("but the harness read no call about keys, watches, leases or locks")
            }
            Some(0) => Finding::new("program", self.calls, &summary, Vec::new()),
            _ => {
                let last = self.output.lines().next_back();
                let words = last.map_or_else(
                    || "It printed nothing".to_owned(),
                    |line| format!("Its last line: {}", line.text),
                );
                Finding::new(
                    "program",
                    self.calls,
                    &summary,
                    vec![Anomaly::new("program-failed", words, Vec::new())],
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict::{Invalid, Unknown, Valid};

    #[test]
    fn a_fault_misses_the_program_before_its_first_call_and_after_its_last() {
        let mut coverage = Coverage::default();
        coverage.note_activity(20);
        coverage.note_activity(10);
        for (begin_ns, healed_ns, misses) in [
            (1, Some(9), true),
            (1, Some(10), false),
            (1, None, false),
            (20, Some(30), false),
            (21, Some(30), true),
        ] {
            assert_eq!(
                coverage.misses(begin_ns, healed_ns),
                misses,
                "{begin_ns} {healed_ns:?}"
            );
        }
    }

    #[test]
    fn a_pass_needs_calls_that_were_read() {
        let verdicts = |read: &[&str], unread: &[&str], accepts_unread_calls| {
            let counts = |names: &[&str]| names.iter().map(|it| (it.to_string(), 1)).collect();
            let run = ProgramRun {
                ending: Ending {
                    code: Some(0),
                    ..Default::default()
                },
                connections: 1,
                calls: 2,
                coverage: Some(Coverage {
                    read: counts(read),
                    unread: counts(unread),
                    active_ns: None,
                }),
                accepts_unread_calls,
                ..Default::default()
            };
            Vec::from_iter(run.findings().iter().map(|it| it.verdict))
        };
        assert_eq!(verdicts(&["default"], &[], false), [Valid, Valid]);
        assert_eq!(
            verdicts(&["default"], &["WebSocket"], false),
            [Valid, Unknown]
        );
        assert_eq!(verdicts(&["default"], &["WebSocket"], true), [Valid, Valid]);
        assert_eq!(verdicts(&[], &[], true), [Unknown, Unknown]);
    }

    #[test]
    fn the_exit_code_decides_unless_the_run_proves_nothing() {
        for (code, was_stopped, connections, expected) in [
            (Some(0), false, 1, Valid),
            (Some(0), true, 1, Valid),
            (Some(7), false, 0, Invalid),
            (Some(7), true, 1, Invalid),
            (None, false, 1, Invalid),
            (None, true, 1, Unknown),
            (Some(143), true, 1, Unknown),
            (Some(127), false, 0, Unknown),
            (Some(0), false, 0, Unknown),
        ] {
            let ending = Ending {
                code,
                signal: None,
                was_stopped,
            };
            let run = ProgramRun {
                ending,
                connections,
                calls: connections,
                ..Default::default()
            };
            assert_eq!(run.judge_ending().verdict, expected, "{run:?}");
        }
    }
}
