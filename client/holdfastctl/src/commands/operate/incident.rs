//! The `incident` commands: `list`, `show`, `note` and `report`.

use clap::Subcommand;
use holdfast_backup::time::show as utc;
use holdfast_client::{
    Client,
    proto::v1::{ClusterEvent, Impact, Incident, ListIncidentsResponse, NodeActivity},
};
use serde_json::{Value, json};

use super::{
    events::event_json,
    markdown::{table, text},
};
use crate::{
    exit::{Code, Failure, warn},
    output::{Format, Screen, time},
};

pub const EXAMPLES: &str =
    "After a fault, `show latest`, `note latest TEXT` and `report latest` use the newest incident.

Examples:
  holdfastctl incident list
  holdfastctl incident list -o json";

#[derive(Debug, Subcommand)]
pub enum IncidentCommand {
    /// List the incidents, newest first, and count the causes that recur
    List,
    /// Show the keyspaces and the timeline of an incident
    Show {
        /// An id from the list, or `latest`
        id: String,
    },
    /// Add a note to an incident
    Note {
        /// An id from the list, or `latest`
        id: String,
        /// What you found or did
        text: String,
    },
    /// Print a report in Markdown
    Report {
        /// An id from the list, or `latest`
        id: String,
    },
}

const IMPACT_HEAD: [&str; 7] = [
    "keyspace",
    "owner",
    "without writes",
    "objective",
    "requests",
    "failed",
    "longest wait",
];
const CLIENTS_HEAD: [&str; 6] = [
    "failed node",
    "client",
    "program",
    "user",
    "keyspace",
    "connections",
];
const TIMELINE_HEAD: [&str; 4] = ["time (UTC)", "after", "subject", "event"];

pub async fn run(
    client: &Client,
    command: IncidentCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let is_json = screen.format == Format::Json;
    match command {
        IncidentCommand::List => list(&client.admin().incidents().await?, screen)?,
        IncidentCommand::Show { id } if is_json => {
            screen.json(&json(&client.admin().incident(&id).await?))?
        }
        IncidentCommand::Show { id } => show(&client.admin().incident(&id).await?, screen)?,
        IncidentCommand::Report { id } => {
            screen.line(report(&client.admin().incident(&id).await?))?
        }
        IncidentCommand::Note { id, text } => {
            let id = client.admin().add_incident_note(&id, &text).await?;
            if is_json {
                screen.json(&json!({ "id": id }))?;
            } else {
                screen.line(format!("added a note to incident {id}"))?;
            }
        }
    }
    Ok(Code::Ok)
}

fn list(answer: &ListIncidentsResponse, screen: &mut Screen) -> Result<(), Failure> {
    let (incidents, recurring) = (answer.incidents.iter(), answer.recurring.iter());
    if screen.format == Format::Json {
        let recurring = recurring.map(|it| json!({"cause": it.cause, "incidents": it.incidents, "latest_at_ms": it.latest_at_ms}));
        return screen.json(&json!({
            "incidents": incidents.map(json).collect::<Value>(),
            "recurring": recurring.collect::<Value>(),
        }));
    }
    if answer.incidents.is_empty() {
        warn("the cluster has seen no incident");
        return Ok(());
    }
    let rows = incidents.map(|it| {
        [
            it.id.clone(),
            causes(it),
            lasted(it).unwrap_or_else(|| "open".to_owned()),
            time(it.rto_ms),
            it.objectives_missed.to_string(),
            match it.failed_requests {
                count if it.unknowns.is_empty() => count.to_string(),
                0 => "not known".to_owned(),
                count => format!("{count} or more"),
            },
        ]
    });
    let head = [
        "incident",
        "cause",
        "lasted",
        "without writes",
        "objectives missed",
        "failed requests",
    ];
    screen.rows(&head, rows)?;
    if !answer.recurring.is_empty() {
        let rows = recurring.map(|it| {
            [
                it.cause.clone(),
                it.incidents.to_string(),
                utc(it.latest_at_ms),
            ]
        });
        screen.line("")?;
        screen.rows(&["recurring cause", "incidents", "latest"], rows)?;
    }
    Ok(())
}

fn causes(incident: &Incident) -> String {
    let causes = incident.causes.join(", ");
    match incident.drill.as_str() {
        "" => causes,
        scenario => format!("{causes} (drill {scenario})"),
    }
}

fn lasted(incident: &Incident) -> Option<String> {
    let ms = incident.ended_at_ms.saturating_sub(incident.began_at_ms);
    (incident.ended_at_ms > 0).then(|| time(ms))
}

/// `escape` is applied to the sentences that come from the cluster.
fn summary(incident: &Incident, escape: fn(&str) -> String) -> String {
    let began = utc(incident.began_at_ms);
    let mut sentences = vec![match lasted(incident) {
        Some(time) => format!("It began at {began} and lasted {time}."),
        None => format!("It began at {began} and is still open."),
    }];
    let stopped = incident.keyspaces.iter().filter(|it| it.rto_ms.is_some());
    let longest = time(incident.rto_ms);
    sentences.push(match stopped.count() {
        0 if !incident.recovery.is_empty() => "The cluster had to be recovered.".to_owned(),
        0 => "No keyspace stopped accepting writes.".to_owned(),
        1 => format!("One keyspace accepted no writes for {longest}."),
        count => format!("{count} keyspaces accepted no writes for up to {longest}."),
    });
    if incident.keyspaces.iter().any(|it| it.rto_objective_ms > 0) {
        sentences.push(match incident.objectives_missed {
            0 => "Every recovery time objective was met.".to_owned(),
            count => format!("Recovery time objectives missed: {count}."),
        });
    }
    sentences.push(match incident.failed_requests {
        0 => "No request to a working node failed.".to_owned(),
        count => format!("Failed requests to working nodes: {count}."),
    });
    sentences.extend(incident.unknowns.iter().map(|it| escape(it)));
    sentences.join(" ")
}

fn name(node: &NodeActivity) -> &str {
    node.member.as_ref().map_or("", |member| &member.name)
}

/// Returns the clients that were connected to the failed nodes.
fn clients(incident: &Incident) -> Vec<[String; 6]> {
    let rows = incident.failed_nodes.iter().flat_map(|node| {
        node.client_groups.iter().map(|it| {
            let connections = it.connections.to_string();
            let cells = [
                name(node),
                &it.host,
                &it.agent,
                &it.user,
                &it.keyspace,
                &connections,
            ];
            cells.map(|cell| cell.replace(char::is_control, " "))
        })
    });
    rows.collect()
}

fn impact_row(impact: &Impact) -> [String; 7] {
    let objective = impact.rto_objective_ms;
    [
        impact.keyspace.clone(),
        impact.owner.clone(),
        match impact.rto_ms {
            Some(ms) if impact.is_stopped => format!("{} so far", time(ms)),
            Some(ms) => time(ms),
            None => "never".to_owned(),
        },
        match impact.rto_ms {
            _ if objective == 0 => String::new(),
            Some(ms) if ms > objective => format!("{}: missed", time(objective)),
            _ if impact.is_stopped => time(objective),
            _ => format!("{}: met", time(objective)),
        },
        impact.requests.to_string(),
        impact.failed_requests.to_string(),
        time(impact.longest_wait_ms),
    ]
}

fn timeline(incident: &Incident) -> impl Iterator<Item = [String; 4]> {
    incident.timeline.iter().map(|event: &ClusterEvent| {
        [
            utc(event.at_ms)[11..23].to_owned(),
            time(event.at_ms.saturating_sub(incident.began_at_ms)),
            event.subject.clone(),
            event.text.replace(char::is_control, " "),
        ]
    })
}

fn notes(incident: &Incident) -> impl Iterator<Item = String> {
    incident.notes.iter().map(|note| {
        let signed = format!("{} {}", utc(note.written_at_ms), note.author);
        format!("{}: {}", signed.trim_end(), note.text).replace(char::is_control, " ")
    })
}

fn show(incident: &Incident, screen: &mut Screen) -> Result<(), Failure> {
    screen.line(format!("Incident {}: {}", incident.id, causes(incident)))?;
    screen.line(summary(incident, str::to_owned))?;
    for sentence in incident.healed_by.iter().chain(&incident.recovery) {
        screen.line(sentence)?;
    }
    if !incident.keyspaces.is_empty() {
        screen.rows(&IMPACT_HEAD, incident.keyspaces.iter().map(impact_row))?;
    }
    let clients = clients(incident);
    if !clients.is_empty() {
        screen.rows(&CLIENTS_HEAD, clients)?;
    }
    screen.rows(&TIMELINE_HEAD, timeline(incident))?;
    notes(incident).try_for_each(|note| screen.line(note))
}

fn report(incident: &Incident) -> String {
    let bullets = |lines: &[String]| {
        lines
            .iter()
            .map(|it| format!("- {}\n", text(it)))
            .collect::<String>()
    };
    let impacts = (!incident.keyspaces.is_empty())
        .then(|| table(&IMPACT_HEAD, incident.keyspaces.iter().map(impact_row)));
    let clients = clients(incident);
    let clients = (!clients.is_empty()).then(|| table(&CLIENTS_HEAD, clients));
    let sections = [
        ("Impact on clients", impacts.unwrap_or_default()),
        ("Clients of the failed nodes", clients.unwrap_or_default()),
        ("Recovery", bullets(&incident.healed_by)),
        ("What was recovered", bullets(&incident.recovery)),
        ("Timeline", table(&TIMELINE_HEAD, timeline(incident))),
        ("Affected owners", bullets(&incident.owners)),
        ("Notes", bullets(&notes(incident).collect::<Vec<_>>())),
    ];
    let causes = text(&causes(incident));
    let mut report = format!(
        "# Incident {}: {causes}\n\n{}",
        incident.id,
        summary(incident, text)
    );
    for (title, body) in sections.iter().filter(|(_, body)| !body.is_empty()) {
        report += &format!("\n\n## {title}\n\n{}", body.trim_end());
    }
    report
}

fn json(incident: &Incident) -> Value {
    let keyspaces = incident.keyspaces.iter().map(|it| {
        json!({
            "keyspace": it.keyspace,
            "owner": it.owner,
            "rto_ms": it.rto_ms,
            "is_stopped": it.is_stopped,
            "rto_objective_ms": it.rto_objective_ms,
            "requests": it.requests,
            "failed_requests": it.failed_requests,
            "longest_wait_ms": it.longest_wait_ms,
        })
    });
    let notes = incident.notes.iter();
    let notes = notes
        .map(|it| json!({"written_at_ms": it.written_at_ms, "author": it.author, "text": it.text}));
    let failed_nodes = incident.failed_nodes.iter().map(|node| {
        let clients = node.client_groups.iter().map(|it| {
            json!({
                "host": it.host,
                "agent": it.agent,
                "user": it.user,
                "keyspace": it.keyspace,
                "connections": it.connections,
            })
        });
        json!({
            "name": name(node),
            "connections": node.has_answered.then_some(node.connection_count),
            "clients": clients.collect::<Value>(),
        })
    });
    json!({
        "id": incident.id,
        "began_at_ms": incident.began_at_ms,
        "ended_at_ms": (incident.ended_at_ms > 0).then_some(incident.ended_at_ms),
        "causes": incident.causes,
        "rto_ms": incident.rto_ms,
        "objectives_missed": incident.objectives_missed,
        "failed_requests": incident.failed_requests,
        "unknowns": incident.unknowns,
        "failed_nodes": failed_nodes.collect::<Value>(),
        "drill": (!incident.drill.is_empty()).then_some(&incident.drill),
        "recovery": incident.recovery,
        "owners": incident.owners,
        "healed_by": incident.healed_by,
        "keyspaces": keyspaces.collect::<Value>(),
        "timeline": incident.timeline.iter().map(event_json).collect::<Value>(),
        "notes": notes.collect::<Value>(),
    })
}
