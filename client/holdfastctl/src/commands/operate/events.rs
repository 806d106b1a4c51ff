//! `events`: prints the events of the cluster, oldest first.

use std::time::SystemTime;

use clap::Args;
use holdfast_backup::time::show as utc;
use holdfast_client::{Client, proto::v1::ClusterEvent};
use serde_json::{Value, json};

use super::autopilot::pause_note;
use crate::{
    args::duration,
    exit::{Code, Failure, warn},
    output::{Format, Screen, id},
};

pub const EXAMPLES: &str = "Examples:
  holdfastctl events
  holdfastctl events --since 1h --kind election,suspicion
  holdfastctl events --subject default --last 10 -o json";

const KINDS: [&str; 11] = [
    "election",
    "suspicion",
    "member",
    "placement",
    "quarantine",
    "recovery",
    "backup",
    "autopilot",
    "feature",
    "switch",
    "roll",
];

#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Only events since this time: an age such as 30m, or a time such as 2026-01-31T12:00:00Z
    #[arg(long, value_parser = point_in_time, value_name = "TIME")]
    since: Option<SystemTime>,
    /// Only events of these kinds
    #[arg(long, value_delimiter = ',', value_parser = KINDS, value_name = "KIND,...")]
    kind: Vec<String>,
    /// Only events about this node or keyspace
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
    /// Only the newest N events
    #[arg(long, value_name = "N")]
    last: Option<usize>,
}

fn point_in_time(text: &str) -> Result<SystemTime, String> {
    if text.contains(':') {
        return humantime::parse_rfc3339_weak(text)
            .map_err(|error| format!("{error}; write a time in UTC, as 2026-01-31T12:00:00Z"));
    }
    Ok(SystemTime::now() - duration(text)?)
}

pub async fn run(client: &Client, args: &EventsArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let answer = client.admin().events(args.since).await?;
    let mut events = answer.events;
    events.retain(|event| {
        (args.kind.is_empty() || args.kind.contains(&event.kind))
            && args.subject.as_ref().is_none_or(|s| *s == event.subject)
    });
    let skipped = args.last.map_or(0, |n| events.len().saturating_sub(n));
    let events = events[skipped..].iter();
    if screen.format == Format::Json {
        screen.json(&json!({
            "events": events.map(event_json).collect::<Value>(),
            "paused_for_ms": answer.paused_for_ms,
        }))?;
    } else {
        let head = ["time", "kind", "subject", "seen by", "event"];
        screen.rows(&head, events.map(row))?;
        screen.flush()?;
        pause_note(answer.paused_for_ms).into_iter().for_each(warn);
    }
    Ok(Code::Ok)
}

fn row(event: &ClusterEvent) -> [String; 5] {
    let seen_by = (event.node_id != 0).then(|| id(event.node_id));
    [
        utc(event.at_ms),
        event.kind.clone(),
        event.subject.clone(),
        seen_by.unwrap_or_default(),
        // Keep each event on one line, even if its text quotes a multi-line error.
        event.text.replace(char::is_control, " "),
    ]
}

pub(super) fn event_json(event: &ClusterEvent) -> Value {
    json!({
        "at_ms": event.at_ms,
        "node_id": event.node_id,
        "kind": event.kind,
        "subject": event.subject,
        "text": event.text,
    })
}
