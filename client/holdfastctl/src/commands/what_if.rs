//! `what-if`: predicts how the loss of zones or nodes would affect every keyspace. It changes nothing.
//!
//! In a table, keyspaces with the same outcome share a row. Plain and JSON output list each keyspace.

use std::collections::BTreeMap;

use clap::Args;
use holdfast_client::{
    Client,
    proto::v1::{KeyspaceOutlook, WhatIfResponse, WriteOutlook},
};
use serde_json::{Value, json};

use super::{cluster::nodes, naming};
use crate::{
    exit::{Code, Failure},
    output::{self, Format, Screen, id},
};

#[derive(Clone, Debug, Args)]
pub struct WhatIfArgs {
    /// Zones or nodes that fail together, separated by commas; write a node as `node-5` or `5`
    #[arg(long, required = true, value_delimiter = ',', value_name = "ZONE|NODE")]
    pub lose: Vec<String>,
    /// Exit with code 6 if anything would break, or if the endpoints belong to different clusters
    #[arg(long)]
    pub check: bool,
}

/// The predicted outcome for a keyspace, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Stops,
    Breaks,
    Moves,
    Stays,
}

impl Fate {
    fn of(outlook: &KeyspaceOutlook) -> Self {
        match outlook {
            _ if outlook.leader_then == 0 => Self::Stops,
            _ if !outlook.broken.is_empty() => Self::Breaks,
            _ if outlook.leader_then != outlook.leader_now => Self::Moves,
            _ => Self::Stays,
        }
    }
}

pub async fn run(client: &Client, args: WhatIfArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let (nodes, response) = tokio::join!(nodes(client), client.admin().what_if(args.lose.clone()));
    let (nodes, response) = (nodes?, response?);
    let zones: BTreeMap<u64, &str> = nodes
        .iter()
        .map(|(id, node)| (*id, node.zone.as_str()))
        .collect();
    match screen.format {
        Format::Json => screen.json(&json(&response))?,
        Format::Table => {
            screen.line(summary(&args.lose, &response))?;
            show(&response.keyspaces, &zones, true, screen)?;
        }
        Format::Plain => show(&response.keyspaces, &zones, false, screen)?,
    }
    let is_bad = |outlook: &KeyspaceOutlook| Fate::of(outlook) <= Fate::Breaks;
    Ok(if args.check && response.keyspaces.iter().any(is_bad) {
        Code::AtRisk
    } else {
        Code::Ok
    })
}

/// Returns one sentence that counts the keyspaces that stop, get another leader, or keep their leader.
fn summary(lost: &[String], response: &WhatIfResponse) -> String {
    let nodes: Vec<String> = response.lost_nodes.iter().map(|node| id(*node)).collect();
    let count = |wanted: &dyn Fn(&KeyspaceOutlook) -> bool| {
        let found = response.keyspaces.iter().filter(|outlook| wanted(outlook));
        found.count()
    };
    let stop = count(&|outlook| outlook.leader_then == 0);
    let stay =
        count(&|outlook| outlook.leader_then != 0 && outlook.leader_then == outlook.leader_now);
    let all = response.keyspaces.len();
    format!(
        "without {} (node {}): of {all} keyspaces {stop} stop, {} get another leader, {stay} keep theirs",
        lost.join(", "),
        nodes.join(", "),
        all - stop - stay,
    )
}

/// Formats a leader's id with its zone: "2 zone-b".
fn leader(node: u64, zones: &BTreeMap<u64, &str>) -> String {
    match node {
        0 => "none".to_owned(),
        node => format!("{} {}", id(node), zones.get(&node).unwrap_or(&"")),
    }
}

fn change(now: String, then: String) -> String {
    if now == then {
        now
    } else {
        format!("{now} → {then}")
    }
}

fn write(outlook: &WriteOutlook) -> String {
    let shown = |us: Option<u64>| us.map_or_else(|| "?".to_owned(), output::micros);
    change(shown(outlook.now_us), shown(outlook.then_us))
}

/// Returns the table cells of a keyspace, without its name.
fn cells(outlook: &KeyspaceOutlook, zones: &BTreeMap<u64, &str>) -> Vec<String> {
    let left = outlook.voters_left.len();
    let mut cells = vec![
        change(
            leader(outlook.leader_now, zones),
            leader(outlook.leader_then, zones),
        ),
        format!("{left}, needs {}", outlook.quorum),
    ];
    cells.extend(outlook.writes.iter().map(write));
    let readers = outlook
        .readers_left
        .iter()
        .filter(|_| outlook.leader_then == 0);
    let readers = readers.map(|node| format!("reader {} keeps a copy", id(*node)));
    let breaks: Vec<String> = outlook.broken.iter().cloned().chain(readers).collect();
    cells.push(breaks.join("; "));
    cells
}

fn show(
    outlooks: &[KeyspaceOutlook],
    zones: &BTreeMap<u64, &str>,
    grouped: bool,
    screen: &mut Screen,
) -> Result<(), Failure> {
    let writes = outlooks
        .first()
        .map_or(&[][..], |outlook| &outlook.writes[..]);
    let writes: Vec<String> = writes
        .iter()
        .map(|write| format!("write from {}", write.zone))
        .collect();
    let mut head = vec!["keyspace", "leader", "voters left"];
    head.extend(writes.iter().map(String::as_str));
    head.push("breaks");
    let mut rows: Vec<(Fate, Vec<String>, Vec<String>)> = Vec::new();
    for outlook in outlooks {
        let (fate, cells) = (Fate::of(outlook), cells(outlook, zones));
        let name = naming::with_owner(&outlook.name, &outlook.owner);
        let same = rows
            .iter_mut()
            .find(|(other, _, shown)| grouped && *other == fate && *shown == cells);
        match same {
            Some((_, names, _)) => names.push(name),
            None => rows.push((fate, vec![name], cells)),
        }
    }
    rows.sort_by_key(|(fate, names, _)| (*fate, std::cmp::Reverse(names.len())));
    let rows = rows.into_iter().map(|(_, names, cells)| {
        let mut row = vec![naming::some_of(&names)];
        row.extend(cells);
        row
    });
    screen.rows(&head, rows)
}

fn json(response: &WhatIfResponse) -> Value {
    let keyspaces = response.keyspaces.iter().map(|outlook| {
        let writes = outlook.writes.iter().map(
            |write| json!({ "zone": write.zone, "now_us": write.now_us, "then_us": write.then_us }),
        );
        json!({
            "name": outlook.name,
            "owner": outlook.owner,
            "leader_now": outlook.leader_now,
            "leader_then": outlook.leader_then,
            "voters_left": outlook.voters_left,
            "readers_left": outlook.readers_left,
            "quorum": outlook.quorum,
            "writes": writes.collect::<Vec<_>>(),
            "broken": outlook.broken,
        })
    });
    json!({
        "lost_nodes": response.lost_nodes,
        "keyspaces": keyspaces.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outlook(name: &str, leaders: (u64, u64), broken: &[&str]) -> KeyspaceOutlook {
        let write = |zone: &str, now_us, then_us| WriteOutlook {
            zone: zone.to_owned(),
            now_us,
            then_us,
        };
        KeyspaceOutlook {
            name: name.to_owned(),
            leader_now: leaders.0,
            leader_then: leaders.1,
            voters_left: vec![2, 3],
            quorum: 2,
            writes: vec![
                write("a", Some(60_000), Some(90_000)),
                write("b", Some(120_000), None),
            ],
            broken: broken.iter().map(|why| (*why).to_owned()).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_row_shows_what_changes_and_by_how_much() {
        let zones = [(1, "a"), (2, "b")].into();
        let row = cells(&outlook("orders", (1, 2), &["RTO 1 s: too long"]), &zones);
        assert_eq!(
            row,
            [
                "1 a → 2 b",
                "2, needs 2",
                "60.0 ms → 90.0 ms",
                "120 ms → ?",
                "RTO 1 s: too long"
            ]
        );
        assert_eq!(cells(&outlook("orders", (2, 2), &[]), &zones)[0], "2 b");
        assert_eq!(
            cells(&outlook("orders", (2, 0), &[]), &zones)[0],
            "2 b → none"
        );
    }

    #[test]
    fn the_worst_comes_first() {
        let fates = [
            ((1, 0), &["x"][..]),
            ((1, 1), &["x"]),
            ((1, 2), &[]),
            ((2, 2), &[]),
        ];
        let fates = fates.map(|(leaders, broken)| Fate::of(&outlook("orders", leaders, broken)));
        assert!(fates.is_sorted(), "{fates:?}");
        assert_eq!(fates, [Fate::Stops, Fate::Breaks, Fate::Moves, Fate::Stays]);
    }

    #[test]
    fn the_summary_counts_each_outcome() {
        let response = WhatIfResponse {
            lost_nodes: vec![1, 4],
            keyspaces: vec![
                outlook("a", (1, 2), &[]),
                outlook("b", (1, 0), &[]),
                outlook("c", (2, 2), &[]),
            ],
        };
        assert_eq!(
            summary(&["zone-a".to_owned()], &response),
            "without zone-a (node 1, 4): of 3 keyspaces 1 stop, 1 get another leader, 1 keep theirs"
        );
    }
}
