//! Stores the latest result of each drill (a planned failure of the running cluster), by scenario and keyspace.

use std::{collections::BTreeMap, time::Instant};

use holdfast_keyspace::ChangeError;
use holdfast_proto::v1::Drill;

use crate::{Monitor, MonitorError, limits, records::DRILLS};

const VERDICTS: [&str; 3] = ["passed", "failed", "aborted"];

fn check(drill: &Drill) -> Result<(), String> {
    let (characters, keyspaces) = (limits::DRILL_CHARACTERS_MAX, limits::RECORD_KEYSPACES_MAX);
    let is_line =
        |text: &str| text.chars().count() <= characters && !text.contains(char::is_control);
    if drill.scenario.is_empty() || !is_line(&drill.scenario) {
        return Err(format!(
            "scenario: must be one line of 1 to {characters} characters"
        ));
    }
    if drill.results.len() > keyspaces {
        return Err(format!("results: must be at most {keyspaces}"));
    }
    for result in &drill.results {
        if !VERDICTS.contains(&&*result.verdict) {
            return Err(format!("verdict: must be one of {}", VERDICTS.join(", ")));
        }
        if !is_line(&result.summary) {
            return Err(format!(
                "summary: must be one line of at most {characters} characters"
            ));
        }
    }
    Ok(())
}

impl Monitor {
    /// Replaces the results of a scenario for the keyspaces of this drill. Removes the results of dropped keyspaces.
    pub async fn record_drill(&self, drill: Drill, deadline: Instant) -> Result<(), MonitorError> {
        check(&drill).map_err(MonitorError::Invalid)?;
        let registry = &self.sources.registry;
        let before = DRILLS.get(registry, &drill.scenario, deadline).await?;
        let contents = registry.known().ok_or(ChangeError::NotRunning)?;
        let results = before.results.into_iter().chain(drill.results);
        let results = results.filter(|result| contents.keyspaces.contains_key(&result.keyspace));
        let results: BTreeMap<_, _> = results.map(|it| (it.keyspace.clone(), it)).collect();
        let merged = Drill {
            scenario: drill.scenario,
            results: results.into_values().collect(),
        };
        Ok((DRILLS.put(registry, &merged.scenario, &merged, deadline)).await?)
    }

    /// Returns the latest drill results from the local replica of `system`.
    pub fn drills(&self) -> Result<Vec<Drill>, MonitorError> {
        Ok(DRILLS.list(&self.sources.registry, "")?)
    }
}
