//! `slo`: prints the error budgets of keyspaces.

use clap::Args;
use holdfast_client::{Client, ErrorKind, proto::v1::Budget};
use serde_json::{Value, json};

use crate::{
    exit::{Code, Failure, warn},
    output::{Format, Screen, time},
};

pub const EXAMPLES: &str = "Examples:
  holdfastctl keyspace alter default --availability 99 --latency p90=5s
  holdfastctl slo
  holdfastctl slo default -o json
  holdfastctl keyspace alter default --availability none --latency none";

#[derive(Debug, Args)]
pub struct SloArgs {
    /// Only these keyspaces [default: all that have an objective]
    #[arg(value_name = "KEYSPACE")]
    names: Vec<String>,
    /// Exit with code 6 if an error budget is exhausted
    #[arg(long)]
    pub check: bool,
}

pub async fn run(client: &Client, args: &SloArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let answer = client.admin().budgets().await?;
    let mut budgets = answer.budgets;
    let has_budget = |name: &&String| budgets.iter().any(|it| it.keyspace == **name);
    if let Some(name) = args.names.iter().find(|name| !has_budget(name)) {
        let why = format!(
            "no keyspace {name:?} has an objective; set one with `keyspace alter --availability`"
        );
        return Err(Failure::Stopped(Code::NotFound, why));
    }
    budgets.retain(|it| args.names.is_empty() || args.names.contains(&it.keyspace));
    if screen.format == Format::Json {
        let budgets: Value = budgets.iter().map(json).collect();
        screen.json(&json!({ "days": answer.days, "budgets": budgets }))?;
    } else if budgets.is_empty() {
        warn(
            "no keyspace has an objective; set one with `keyspace alter --availability` or `--latency`",
        );
    } else {
        let requests = format!("requests, {} days", answer.days);
        let head = [
            "keyspace",
            "objective",
            &requests,
            "bad, of allowed",
            "budget left",
            "burn, 5 min",
            "burn, 1 h",
            "owner",
        ];
        screen.rows(&head, budgets.iter().map(row))?;
    }
    let is_spent = args.check && budgets.iter().any(|it| it.is_spent);
    Ok(if is_spent { Code::AtRisk } else { Code::Ok })
}

/// Fails if any error budget is exhausted. Succeeds on older nodes, which do not track budgets.
pub(super) async fn require_budgets(client: &Client) -> Result<(), Failure> {
    let budgets = match client.admin().budgets().await {
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => return Ok(()),
        answer => answer?.budgets,
    };
    let Some(spent) = budgets.iter().find(|it| it.is_spent) else {
        return Ok(());
    };
    let why = format!(
        "the {} budget of keyspace {} is spent (see `holdfastctl slo`); to go on anyway, add --ignore-budget",
        spent.objective, spent.keyspace
    );
    Err(Failure::Stopped(Code::AtRisk, why))
}

fn row(budget: &Budget) -> [String; 8] {
    let percent = f64::from(budget.target_ppm) / 1e4;
    [
        budget.keyspace.clone(),
        match budget.within_ms {
            0 => format!("{percent}% available"),
            ms => format!("{percent}% within {}", time(ms)),
        },
        budget.requests.to_string(),
        format!("{} of {}", budget.bad_requests, budget.allowed_bad_requests),
        if budget.is_spent {
            "spent".to_owned()
        } else {
            format!("{:.1}%", budget.remaining * 100.0)
        },
        format!("{:.2}", budget.burn_rate_5m),
        format!("{:.2}", budget.burn_rate_1h),
        budget.owner.clone(),
    ]
}

fn json(budget: &Budget) -> Value {
    json!({
        "keyspace": budget.keyspace,
        "owner": budget.owner,
        "objective": budget.objective,
        "target_ppm": budget.target_ppm,
        "within_ms": budget.within_ms,
        "requests": budget.requests,
        "bad_requests": budget.bad_requests,
        "allowed_bad_requests": budget.allowed_bad_requests,
        "remaining": budget.remaining,
        "burn_rate_5m": budget.burn_rate_5m,
        "burn_rate_1h": budget.burn_rate_1h,
        "is_spent": budget.is_spent,
    })
}
