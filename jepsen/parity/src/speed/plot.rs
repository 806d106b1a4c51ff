//! Draws the results of `speed` as an SVG bar chart: rates on the left, CPU on the right.
//!
//! Bars begin at zero, and each load has its own scale.

use super::{Results, Role, load::Figures};
use crate::{
    report::{ratio, rounded},
    svg::{BAR_PITCH, BLUE, BOLD, GREY, MARGIN, ORANGE, SMALL, bar, picture, text},
};

const BAR_LENGTH_MAX: f64 = 220.0;
const GROUP_GAP: usize = 16;
const FIRST_BAR_Y: usize = 88;

struct Panel {
    x: usize,
    title: &'static str,
    figure: fn(&Figures) -> f64,
}

const PANELS: [Panel; 2] = [
    Panel {
        x: 180,
        title: "Operations per second (more is better)",
        figure: |figures| figures.ops_per_second,
    },
    Panel {
        x: 530,
        title: "CPU ms per 1,000 operations (less is better)",
        figure: |figures| figures.nodes_cpu_ms,
    },
];

/// Returns the bar colour of a server. Readers with red-green colour blindness can tell the colours apart.
fn colour(role: Role) -> &'static str {
    match role {
        Role::Holdfast => BLUE,
        Role::Baseline => "#56b4e9",
        Role::Etcd => ORANGE,
        Role::NoOp => GREY,
        Role::HoldfastTls => "#009e73",
        Role::EtcdTls => "#d55e00",
    }
}

pub fn svg(results: &Results) -> String {
    let mut body = String::new();
    for (at, (role, name)) in results.contenders.iter().enumerate() {
        let x = PANELS[0].x + at * 175;
        body += &bar(x, MARGIN, 14.0, colour(*role));
        body += &text(x + 20, MARGIN + 12, "", name);
    }
    for panel in &PANELS {
        body += &text(panel.x, FIRST_BAR_Y - 18, BOLD, panel.title);
    }
    let group_height = results.contenders.len() * BAR_PITCH;
    let mut top = FIRST_BAR_Y;
    for (load, all) in &results.loads {
        body += &text(MARGIN, top + group_height / 2 + 2, "", load.title());
        for panel in &PANELS {
            let largest = all.iter().map(panel.figure).fold(f64::EPSILON, f64::max);
            let etcd = results.of(Role::Etcd, all).map(panel.figure);
            for (at, (role, _)) in results.contenders.iter().enumerate() {
                let (value, y) = ((panel.figure)(&all[at]), top + at * BAR_PITCH);
                let length = BAR_LENGTH_MAX * value / largest;
                let (mut label, mut style) = (rounded(value), SMALL);
                let times = ratio(value, etcd);
                if *role == Role::Holdfast && !times.is_empty() {
                    label += &format!(" ({times}×)");
                    style = " font-size='12' font-weight='bold'";
                }
                body += &bar(panel.x, y, length, colour(*role));
                body += &text(panel.x + length as usize + 6, y + 11, style, &label);
            }
        }
        top += group_height + GROUP_GAP;
    }
    let note = "Three nodes each. Each load has its own scale. Ratios are to etcd. \
                The no-op server is built on tonic, and stores nothing.";
    picture("Rate and CPU of puts and gets", &body, top, note)
}
