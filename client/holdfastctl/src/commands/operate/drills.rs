//! `drills`: prints the latest drill result for each scenario and keyspace.

use std::collections::BTreeSet;

use clap::Args;
use holdfast_backup::time::show as utc;
use holdfast_client::{Client, proto::v1::Drill};
use serde_json::json;

use super::markdown;
use crate::{
    exit::{Code, Failure, warn},
    output::{Format, Screen},
};

pub const EXAMPLES: &str = "Examples:
  holdfastctl drills
  holdfastctl drills --markdown";

#[derive(Debug, Args)]
pub struct DrillsArgs {
    /// Print a Markdown table with one row per keyspace and one column per scenario
    #[arg(long)]
    markdown: bool,
}

pub async fn run(client: &Client, args: &DrillsArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let drills = client.admin().drills().await?;
    let results = drills
        .iter()
        .flat_map(|drill| drill.results.iter().map(move |it| (&drill.scenario, it)));
    if args.markdown {
        let keyspaces = client
            .admin()
            .keyspaces()
            .await?
            .into_iter()
            .map(|it| it.name);
        screen.line(format!(
            "# Drills\n\n{}",
            scoreboard(&drills, &keyspaces.collect())
        ))?;
    } else if screen.format == Format::Json {
        let results = results.map(|(scenario, it)| {
            json!({
                "scenario": scenario,
                "keyspace": it.keyspace,
                "drilled_at_ms": it.drilled_at_ms,
                "verdict": it.verdict,
                "summary": it.summary,
            })
        });
        screen.json(&results.collect())?;
    } else if drills.is_empty() {
        warn("no drill has run; see `holdfast-jepsen drill --help`");
    } else {
        let rows = results.map(|(scenario, it)| {
            [
                scenario,
                &it.keyspace,
                &utc(it.drilled_at_ms),
                &it.verdict,
                &it.summary,
            ]
            .map(String::clone)
        });
        screen.rows(
            &["scenario", "keyspace", "time", "verdict", "measured"],
            rows,
        )?;
    }
    Ok(Code::Ok)
}

fn scoreboard(drills: &[Drill], keyspaces: &BTreeSet<String>) -> String {
    let scenarios = drills.iter().map(|drill| drill.scenario.as_str());
    let head: Vec<&str> = ["keyspace"].into_iter().chain(scenarios).collect();
    let rows = keyspaces.iter().map(|keyspace| {
        let cells = drills.iter().map(|drill| {
            let found = drill
                .results
                .binary_search_by_key(&keyspace, |it| &it.keyspace);
            found.map(|at| &drill.results[at]).map_or_else(
                |_| "never".to_owned(),
                |it| {
                    format!(
                        "{} on {}: {}",
                        it.verdict,
                        &utc(it.drilled_at_ms)[..10],
                        it.summary
                    )
                },
            )
        });
        [keyspace.clone()]
            .into_iter()
            .chain(cells)
            .collect::<Vec<_>>()
    });
    markdown::table(&head, rows)
}
