//! Tests of individual parts of the HTML report. Whole pages are tested in `tests/harness/evidence.rs`.

use super::*;
use crate::{
    checker::Edge,
    history::{ClientEvent, Event, Kind, Op, What},
};

/// Returns a history in which a write of process 1 fails, and a write of process 2 never completes.
fn history() -> History {
    let event = |index, process, kind, value| Event {
        index,
        time: index * 1_000_000,
        what: What::Client(ClientEvent {
            node: process,
            error: (kind == Kind::Fail).then(|| "<script>alert(1)</script>".to_owned()),
            ..ClientEvent::new(process, kind, Op::Write { key: 5, value }, None)
        }),
    };
    History {
        events: vec![
            event(0, 1, Kind::Invoke, 10),
            event(1, 1, Kind::Fail, 10),
            event(2, 2, Kind::Invoke, 11),
        ],
    }
}

fn anomaly(events: &[u64], edges: &[(u64, u64, &str)]) -> Anomaly {
    Anomaly {
        name: "lost-write".to_owned(),
        explanation: String::new(),
        events: events.to_vec(),
        edges: edges
            .iter()
            .map(|&(from, to, label)| Edge {
                from,
                to,
                label: label.to_owned(),
            })
            .collect(),
    }
}

fn draw(anomaly: &Anomaly) -> String {
    let history = history();
    anomaly::draw(anomaly, &history, &spans(&history)).into_string()
}

#[test]
fn operations_are_drawn_once_with_their_edges() {
    // An anomaly may refer to an operation by its invocation, by its completion, or only through an edge.
    let svg = draw(&anomaly(&[0, 1], &[(0, 2, "ww"), (2, 0, "a <label>")]));
    assert_eq!(svg.matches("write 5 = 10</text>").count(), 1, "{svg}");
    assert_eq!(svg.matches("write 5 = 11</text>").count(), 1);
    assert_eq!(svg.matches("class=\"bar fail\"").count(), 1);
    assert_eq!(svg.matches("class=\"bar info\"").count(), 1);
    assert_eq!(svg.matches("<path class=\"edge ").count(), 2);
    assert!(svg.contains("url(#head-ww)"));
    assert!(svg.contains(">a &lt;label&gt;</text>"));
    assert!(svg.contains("process 1<") && svg.contains("process 2<"));
    assert!(!svg.contains("<script"));
}

#[test]
fn an_anomaly_of_nothing_is_not_drawn() {
    assert_eq!(draw(&anomaly(&[], &[])), "");
    assert_eq!(draw(&anomaly(&[99], &[(99, 98, "ww")])), "");
}

#[test]
fn the_event_table_escapes_errors() {
    let text = events(&anomaly(&[0, 1, 77], &[]), &history(), 0).into_string();
    assert!(text.contains("write 5 = 10: &lt;script&gt;alert(1)&lt;/script&gt;"));
    assert_eq!(text.matches("<tr>").count(), 3);
    assert!(text.contains("Events that are not shown: 1"));
}
