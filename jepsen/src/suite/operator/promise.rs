//! The ten promises that hold after every command of an operator, and what a run has seen of each.

use std::{collections::BTreeMap, fmt};

use crate::checker::Verdict;

/// A promise of Holdfast with default settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    WritesStay = 1,
    RightsEnd,
    ProtectionsHold,
    WholeResult,
    NothingFalls,
    OneHolder,
    ChosenKeyspace,
    DefaultsFollow,
    SurvivalStays,
    CheckIsTrue,
}

/// Each promise, with its words and with what counts as evidence for it.
#[rustfmt::skip]
pub const PROMISES: [(Promise, &str, &str); 10] = [
    (Promise::WritesStay, "an acknowledged write stays", "keys found again"),
    (Promise::RightsEnd, "a right ends with what it belongs to", "lost rights refused"),
    (Promise::ProtectionsHold, "a protection holds", "protections tried"),
    (Promise::WholeResult, "exit code 0 means the whole result", "results compared"),
    (Promise::NothingFalls, "revisions and terms never fall", "headers and events compared"),
    (Promise::OneHolder, "a lock has one holder", "held locks found again"),
    (Promise::ChosenKeyspace, "a call reaches the chosen keyspace", "ways tried"),
    (Promise::DefaultsFollow, "what no one chose follows the cluster", "keyspaces that had to follow"),
    (Promise::SurvivalStays, "no command lowers what a keyspace survives", "placements compared"),
    (Promise::CheckIsTrue, "status --check passes only if all is well", "faults that the check reported"),
];

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "promise {}", *self as u8)
    }
}

/// The evidence for each promise, and the first break of each.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    pub evidence: BTreeMap<Promise, usize>,
    pub broken: BTreeMap<Promise, String>,
}

impl Findings {
    /// Counts observations that could have broken the promise, and did not.
    pub fn kept(&mut self, promise: Promise, times: usize) {
        *self.evidence.entry(promise).or_default() += times;
    }

    pub fn broke(&mut self, promise: Promise, how: String) {
        self.broken.entry(promise).or_insert(how);
    }

    /// Records one observation.
    pub fn check(&mut self, promise: Promise, holds: bool, how: impl FnOnce() -> String) {
        if holds {
            self.kept(promise, 1);
        } else {
            self.broke(promise, how());
        }
    }

    pub fn add(&mut self, other: Findings) {
        for (promise, times) in other.evidence {
            self.kept(promise, times);
        }
        for (promise, how) in other.broken {
            self.broke(promise, how);
        }
    }

    pub fn evidence_for(&self, promise: Promise) -> usize {
        self.evidence.get(&promise).copied().unwrap_or(0)
    }

    pub fn verdict_on(&self, promise: Promise) -> Verdict {
        if self.broken.contains_key(&promise) {
            Verdict::Invalid
        } else if self.evidence_for(promise) == 0 {
            Verdict::Unknown
        } else {
            Verdict::Valid
        }
    }
}
