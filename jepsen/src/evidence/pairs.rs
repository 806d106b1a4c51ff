//! Which pairs of values the suite `mixed` has run together, for its scoreboard.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The values of other choices that one value can be combined with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partners {
    /// Those that it had in a valid run.
    pub run: Vec<String>,
    /// All others.
    pub missing: Vec<String>,
}

/// The partners of each value, by `choice: value`. Each pair stands under both of its values.
pub type Pairs = BTreeMap<String, Partners>;

/// Says in one line how many pairs have run.
pub(super) fn summary(pairs: &Pairs) -> String {
    let run = pairs.values().map(|it| it.run.len()).sum::<usize>() / 2;
    let missing = pairs.values().map(|it| it.missing.len()).sum::<usize>() / 2;
    format!(
        "{run} of {} possible pairs of values had a valid run",
        run + missing
    )
}

/// Returns one line for each value. It names the partners that have run, or the missing ones if those are fewer.
pub(super) fn lines(pairs: &Pairs) -> impl Iterator<Item = String> {
    pairs.iter().map(|(value, Partners { run, missing })| {
        if missing.is_empty() {
            format!("{value} ran with all {} possible values", run.len())
        } else if run.is_empty() {
            format!("{value} had no valid run")
        } else if missing.len() < run.len() {
            format!("{value} ran with all but {}", missing.join(", "))
        } else {
            format!("{value} ran only with {}", run.join(", "))
        }
    })
}
