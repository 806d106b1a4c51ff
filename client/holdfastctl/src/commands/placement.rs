//! placement explain, history.

use std::time::{Duration, UNIX_EPOCH};

use clap::Subcommand;
use holdfast_client::{
    Client,
    proto::v1::{ExplainedVoter, Explanation, PlacementRecord},
};
use serde_json::{Value, json};

use super::naming;
use crate::{
    exit::{Code, Failure},
    output::{Format, Screen, id},
};

#[derive(Debug, Subcommand)]
pub enum PlacementCommand {
    /// Explain the leader and the voters of a keyspace, and any pending move
    Explain {
        /// Name of the keyspace
        name: String,
    },
    /// List recent placement decisions with their reasons and results, oldest first
    History {
        /// List only the decisions for this keyspace
        name: Option<String>,
    },
}

const HEAD: [&str; 5] = ["time", "keyspace", "action", "reason", "not done because"];

fn row(record: &PlacementRecord) -> [String; 5] {
    let at = UNIX_EPOCH + Duration::from_millis(record.at_ms);
    [
        humantime::format_rfc3339_millis(at).to_string(),
        record.keyspace.clone(),
        record.action.clone(),
        record.reason.clone(),
        record.failed_because.clone(),
    ]
}

pub async fn run(
    client: &Client,
    command: PlacementCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    match command {
        PlacementCommand::Explain { name } => {
            let told = client.explain_placement(&name).await?;
            match screen.format {
                Format::Json => screen.json(&explanation_json(&told))?,
                Format::Table | Format::Plain => screen.rows(&["what", "why"], facts(&told))?,
            }
        }
        PlacementCommand::History { name } => {
            let records = client.placement_history(name.as_deref()).await?;
            match screen.format {
                Format::Json => screen.json(&records.iter().map(record_json).collect())?,
                Format::Table | Format::Plain => screen.rows(&HEAD, records.iter().map(row))?,
            }
        }
    }
    Ok(Code::Ok)
}

fn record_json(record: &PlacementRecord) -> Value {
    json!({
        "at_ms": record.at_ms,
        "keyspace": record.keyspace,
        "action": record.action,
        "reason": record.reason,
        "failed_because": record.failed_because,
    })
}

/// A fact a row; what is to happen and what that waits for come before what is as it should be.
fn facts(told: &Explanation) -> Vec<[String; 2]> {
    let node = |node: u64| match node {
        0 => "nobody".to_owned(),
        node => format!("node {}", id(node)),
    };
    let fact = |what: &str, why: String| [what.to_owned(), why];
    let name = naming::with_owner(&told.keyspace, &told.owner);
    let mut facts = vec![fact("keyspace", name)];
    facts.extend(told.risks.iter().map(|risk| fact("at risk", risk.clone())));
    let home = match (told.home.as_str(), told.home_saw.as_str()) {
        ("", _) => "none".to_owned(),
        (home, "") => home.to_owned(),
        (home, saw) => format!("{home}, found by its writes: {saw}"),
    };
    facts.push(fact("home", home));
    facts.push(match told.leader == told.wanted_leader {
        true => fact(
            "leader",
            format!("{}: {}", node(told.leader), told.leader_reason),
        ),
        false => fact(
            "leader",
            format!(
                "{}, and {} should lead: {}",
                node(told.leader),
                node(told.wanted_leader),
                told.leader_reason
            ),
        ),
    });
    facts.extend(
        told.waits
            .iter()
            .map(|wait| fact("waits for", wait.clone())),
    );
    if !told.next.is_empty() {
        facts.push(fact("next", told.next.clone()));
    }
    let voters = |what: &'static str, voters: &[ExplainedVoter]| {
        let voters = voters.iter();
        let voters =
            voters.map(|voter| fact(what, format!("{}: {}", node(voter.node_id), voter.reason)));
        voters.collect::<Vec<_>>()
    };
    facts.extend(voters("voter", &told.voters));
    facts.extend(voters("to become a voter", &told.joining));
    if told.decided_by != 0 {
        facts.push(fact("decided by", node(told.decided_by)));
    }
    facts
}

fn explanation_json(told: &Explanation) -> Value {
    let voters = |voters: &[ExplainedVoter]| -> Value {
        let voters = voters.iter().map(
            |voter| json!({ "node_id": voter.node_id, "zone": voter.zone, "reason": voter.reason }),
        );
        voters.collect()
    };
    json!({
        "keyspace": told.keyspace,
        "group_id": told.group_id,
        "owner": told.owner,
        "home": told.home,
        "home_saw": told.home_saw,
        "leader": told.leader,
        "wanted_leader": told.wanted_leader,
        "leader_reason": told.leader_reason,
        "voters": voters(&told.voters),
        "joining": voters(&told.joining),
        "next": told.next,
        "waits": told.waits,
        "risks": told.risks,
        "decided_by": told.decided_by,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_is_away_is_told_with_who_should_lead_and_what_that_waits_for() {
        let told = Explanation {
            keyspace: "orders".into(),
            owner: "shop@a.b".into(),
            home: "zone-a".into(),
            leader: 2,
            wanted_leader: 1,
            leader_reason: "home zone-a (node 1) comes before zone-b (node 2)".into(),
            waits: vec!["home zone-a (node 1) is down".into()],
            risks: vec!["survival goal zone".into()],
            voters: vec![ExplainedVoter {
                node_id: 1,
                zone: "zone-a".into(),
                reason: "home zone-a".into(),
            }],
            decided_by: 3,
            ..Default::default()
        };
        let facts: Vec<String> = facts(&told).iter().map(|fact| fact.join(": ")).collect();
        assert_eq!(
            facts,
            [
                "keyspace: orders (shop@a.b)",
                "at risk: survival goal zone",
                "home: zone-a",
                "leader: node 2, and node 1 should lead: home zone-a (node 1) comes before zone-b (node 2)",
                "waits for: home zone-a (node 1) is down",
                "voter: node 1: home zone-a",
                "decided by: node 3",
            ]
        );
        assert_eq!(explanation_json(&told)["wanted_leader"], 1);
    }
}
