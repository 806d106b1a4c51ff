//! The commands `placement explain` and `placement history`.

use clap::Subcommand;
use holdfast_backup::time::show as utc;
use holdfast_client::{
    Client,
    proto::v1::{ExplainedVoter, Explanation, PlacementRecord},
};
use serde_json::{Value, json};

use super::naming;
use crate::{
    exit::{Code, Failure},
    output::{Format, Screen, id, micros},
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
    [
        utc(record.at_ms),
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
            let explanation = client.admin().explain_placement(&name).await?;
            match screen.format {
                Format::Json => screen.json(&explanation_json(&explanation))?,
                Format::Table | Format::Plain => {
                    screen.rows(&["what", "why"], facts(&explanation))?
                }
            }
        }
        PlacementCommand::History { name } => {
            let records = client.admin().placement_history(name.as_deref()).await?;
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

/// Returns the rows of `placement explain`. Risks and pending moves come before the list of voters.
fn facts(explanation: &Explanation) -> Vec<[String; 2]> {
    let node = |node: u64| match node {
        0 => "no node".to_owned(),
        node => format!("node {}", id(node)),
    };
    let fact = |what: &str, why: String| [what.to_owned(), why];
    let name = naming::with_owner(&explanation.keyspace, &explanation.owner);
    let mut facts = vec![fact("keyspace", name)];
    facts.extend(
        explanation
            .risks
            .iter()
            .map(|risk| fact("at risk", risk.clone())),
    );
    let home = match (explanation.home.as_str(), explanation.home_saw.as_str()) {
        ("", _) => "none".to_owned(),
        (home, "") => home.to_owned(),
        (home, saw) => format!("{home}, chosen from its writes: {saw}"),
    };
    facts.push(fact("home", home));
    facts.push(if explanation.leader == explanation.wanted_leader {
        fact(
            "leader",
            format!(
                "{}: {}",
                node(explanation.leader),
                explanation.leader_reason
            ),
        )
    } else {
        fact(
            "leader",
            format!(
                "{}, and {} should lead: {}",
                node(explanation.leader),
                node(explanation.wanted_leader),
                explanation.leader_reason
            ),
        )
    });
    facts.extend(explanation.latencies.iter().map(|it| {
        let times = format!(
            "a write takes {}, a read {}",
            micros(it.write_us),
            micros(it.read_us)
        );
        fact(&format!("from {}", it.zone), times)
    }));
    facts.extend(
        explanation
            .waits
            .iter()
            .map(|wait| fact("waits for", wait.clone())),
    );
    if !explanation.next.is_empty() {
        facts.push(fact("next", explanation.next.clone()));
    }
    let voters = |what: &'static str, voters: &[ExplainedVoter]| {
        let voters = voters.iter();
        let voters =
            voters.map(|voter| fact(what, format!("{}: {}", node(voter.node_id), voter.reason)));
        voters.collect::<Vec<_>>()
    };
    facts.extend(voters("voter", &explanation.voters));
    facts.extend(voters("to become a voter", &explanation.joining));
    if explanation.decided_by != 0 {
        facts.push(fact("decided by", node(explanation.decided_by)));
    }
    facts
}

fn explanation_json(explanation: &Explanation) -> Value {
    let voters = |voters: &[ExplainedVoter]| -> Value {
        let voters = voters.iter().map(
            |voter| json!({ "node_id": voter.node_id, "zone": voter.zone, "reason": voter.reason }),
        );
        voters.collect()
    };
    let latencies = explanation
        .latencies
        .iter()
        .map(|it| json!({ "zone": it.zone, "write_us": it.write_us, "read_us": it.read_us }));
    json!({
        "keyspace": explanation.keyspace,
        "group_id": explanation.group_id,
        "owner": explanation.owner,
        "home": explanation.home,
        "home_saw": explanation.home_saw,
        "leader": explanation.leader,
        "wanted_leader": explanation.wanted_leader,
        "leader_reason": explanation.leader_reason,
        "voters": voters(&explanation.voters),
        "joining": voters(&explanation.joining),
        "latencies": Value::from_iter(latencies),
        "next": explanation.next,
        "waits": explanation.waits,
        "risks": explanation.risks,
        "decided_by": explanation.decided_by,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misplaced_leader_is_shown_with_the_wanted_leader_and_the_blocker() {
        let explanation = Explanation {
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
        let facts: Vec<String> = facts(&explanation)
            .iter()
            .map(|fact| fact.join(": "))
            .collect();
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
        assert_eq!(explanation_json(&explanation)["wanted_leader"], 1);
    }
}
