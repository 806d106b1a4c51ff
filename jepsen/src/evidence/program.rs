//! What a run knows of a tester's own program, and the verdict that follows from it.

use serde::{Deserialize, Serialize};

use crate::checker::{Anomaly, Finding};

/// The file in a run's directory with all output of the program.
pub const OUTPUT_FILE: &str = "program.log";
/// The exit codes with which a shell says that it cannot execute or find a command.
const NOT_STARTED: [i32; 2] = [126, 127];

/// The outcome of a program.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ProgramRun {
    /// The shell command.
    pub command: String,
    /// How it has ended.
    pub ending: Ending,
    /// The number of its connections to the nodes.
    pub connections: u64,
    /// The number of its gRPC calls.
    pub calls: u64,
    /// Its standard output and standard error.
    pub output: Output,
    /// The first hazards of each name.
    pub hazards: Vec<Hazard>,
    /// The number of hazards, including those that are not listed.
    pub hazards_found: u64,
    /// Whether a hazard makes the run invalid.
    pub fails_on_hazards: bool,
}

/// How a program has ended.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Ending {
    /// Its exit code, if it has exited.
    pub code: Option<i32>,
    /// The signal that has ended it, if any.
    pub signal: Option<i32>,
    /// Whether it still ran when the run was over, and got SIGTERM.
    pub was_stopped: bool,
}

/// The start and the end of a program's output.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Output {
    /// The first lines.
    pub first: Vec<Line>,
    /// The number of lines between the first and the last ones.
    pub left_out: u64,
    /// The last lines, without those in `first`.
    pub last: Vec<Line>,
}

/// A line of output or of evidence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The time since the run began.
    pub at_ns: u64,
    /// The text, without control characters.
    pub text: String,
}

/// Unsafe behaviour of a program that the harness has seen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hazard {
    /// `repeated-write`, `watch-gap` or `unfenced-write`.
    pub name: String,
    /// What happened, why it is unsafe, and what to do.
    pub explanation: String,
    /// The facts that prove it, in the order of their time.
    pub evidence: Vec<Line>,
}

impl Hazard {
    /// Returns the time of the last fact.
    pub fn at_ns(&self) -> u64 {
        self.evidence.last().map_or(0, |line| line.at_ns)
    }
}

impl Output {
    /// Returns all lines that were kept.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &Line> {
        self.first.iter().chain(&self.last)
    }
}

impl Ending {
    /// Completes the sentence "The program …".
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
    /// Returns the findings that decide the verdict.
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = vec![self.judge_ending()];
        if self.fails_on_hazards {
            let anomaly = |it: &Hazard| Anomaly::new(&it.name, it.explanation.clone(), Vec::new());
            let anomalies = self.hazards.iter().map(anomaly).collect();
            let summary = format!("unsafe behaviour was seen {} times", self.hazards_found);
            findings.push(Finding {
                anomalies_found: self.hazards_found,
                ..Finding::new("unsafe", self.calls, summary, anomalies)
            });
        }
        findings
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
                ..Default::default()
            };
            assert_eq!(run.judge_ending().verdict, expected, "{run:?}");
        }
    }
}
