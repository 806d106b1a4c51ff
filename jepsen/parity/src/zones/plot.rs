//! Draws the latencies from each zone, for one position of the leader, as a bar chart: puts on the left, gets on the
//! right, both on one scale.

use super::{Row, ZONES};
use crate::svg::{BAR_PITCH, BLUE, BOLD, GREY, MARGIN, ORANGE, SMALL, bar, picture, text};

const BAR_LENGTH_MAX: f64 = 280.0;
const PANELS: [(usize, &str); 2] = [(150, "Put, ms"), (520, "Linearizable get, ms")];
const SERIES: [(&str, &str); 3] = [
    ("Physical limit", GREY),
    ("Holdfast", BLUE),
    ("etcd", ORANGE),
];

pub fn svg(rows: &[Row], note: &str) -> String {
    let mut body = String::new();
    for (at, (name, colour)) in SERIES.into_iter().enumerate() {
        let x = PANELS[0].0 + at * 140;
        body += &(bar(x, MARGIN, 14.0, colour) + &text(x + 20, MARGIN + 12, "", name));
    }
    for (x, title) in PANELS {
        body += &text(x, 66, BOLD, title);
    }
    let all = rows.iter().flat_map(|row| row.times_ms).flatten();
    let scale = BAR_LENGTH_MAX / all.fold(f64::EPSILON, f64::max);
    let mut top = 80;
    for row in rows {
        body += &text(
            MARGIN,
            top + 29,
            "",
            &format!("Client in zone {}", ZONES[row.client]),
        );
        for ((x, _), times) in PANELS.into_iter().zip(row.times_ms) {
            for (at, ms) in times.into_iter().enumerate() {
                let (y, length) = (top + at * BAR_PITCH, ms * scale);
                body += &bar(x, y, length, SERIES[at].1);
                body += &text(x + length as usize + 6, y + 11, SMALL, &format!("{ms:.0}"));
            }
        }
        top += 4 * BAR_PITCH;
    }
    picture("Latency from three distant zones", &body, top, note)
}
