//! Reports responses that no correct store can send: a response without a revision, a response to a different request,
//! or a key or value that no client wrote.
//!
//! The client cannot convert such a response into a reply, so it records an unknown outcome. Other checkers never count
//! an unknown outcome against the store, so this checker is needed.

use super::{Anomaly, Finding};
use crate::{
    history::{ClientEvent, Event, History, Kind, What},
    workload::store::UNREADABLE,
};

const NAME: &str = "answers";

/// Returns whether the client received a response that it could not convert into a reply.
pub fn is_unreadable(client: &ClientEvent) -> bool {
    let error = client.error.as_deref();
    client.kind == Kind::Info && error.is_some_and(|error| error.starts_with(UNREADABLE))
}

/// Reports each unreadable response in a history as an anomaly.
pub fn check(history: &History) -> Finding {
    let ended = history.events.iter().filter_map(|event| match &event.what {
        What::Client(client) if client.kind != Kind::Invoke => Some((event, client)),
        _ => None,
    });
    let checked = ended.clone().count() as u64;
    let unreadable = ended.filter(|(_, client)| is_unreadable(client));
    let anomalies: Vec<Anomaly> = unreadable.map(|(event, by)| anomaly(event, by)).collect();
    let summary = format!("{} of {checked} answers cannot be read", anomalies.len());
    Finding::new(NAME, checked, summary, anomalies)
}

fn anomaly(event: &Event, client: &ClientEvent) -> Anomaly {
    Anomaly::new(
        "unreadable-answer",
        format!(
            "Node {} sent a response in event {} that no correct store can send: {}.",
            client.node,
            event.index,
            client.error.as_deref().unwrap_or_default()
        ),
        vec![event.index],
    )
}
