//! Draws the results of `speed` as an SVG bar chart: rates on the left, CPU on the right.
//!
//! Bars begin at zero, and each load has its own scale. The picture has its own background, so it
//! is readable on light and dark pages.

use super::{Results, Role, load::Figures};
use crate::report::{ratio, rounded};

const WIDTH: usize = 880;
const MARGIN: usize = 20;
const BAR_LENGTH_MAX: f64 = 220.0;
const BAR_PITCH: usize = 18;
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
        Role::Holdfast => "#0072b2",
        Role::Baseline => "#56b4e9",
        Role::Etcd => "#e69f00",
        Role::Ceiling => "#b4bac1",
        Role::HoldfastTls => "#009e73",
        Role::EtcdTls => "#d55e00",
    }
}

fn text(x: usize, y: usize, attributes: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{x}' y='{y}'{attributes}>{content}</text>\n")
}

fn bar(x: usize, y: usize, length: f64, role: Role) -> String {
    let fill = colour(role);
    format!("<rect x='{x}' y='{y}' width='{length:.1}' height='14' rx='2' fill='{fill}'/>\n")
}

pub fn svg(results: &Results) -> String {
    const BOLD: &str = " font-weight='bold'";
    const SMALL: &str = " font-size='12' fill='#57606a'";
    let mut body = String::new();
    for (at, (role, name)) in results.contenders.iter().enumerate() {
        let x = PANELS[0].x + at * 175;
        body += &bar(x, MARGIN, 14.0, *role);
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
                body += &bar(panel.x, y, length, *role);
                body += &text(panel.x + length as usize + 6, y + 11, style, &label);
            }
        }
        top += group_height + GROUP_GAP;
    }
    let note = "Three nodes each. Each load has its own scale. Ratios are to etcd. \
                The ceiling is a gRPC server that stores nothing.";
    body += &text(MARGIN, top + 10, SMALL, note);
    let height = top + 10 + MARGIN;
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}' font-family='Helvetica, Arial, sans-serif' font-size='13' \
         fill='#1f2328'>\n<title>Rate and CPU of puts and gets</title>\n\
         <rect width='{WIDTH}' height='{height}' rx='8' fill='#ffffff'/>\n{body}</svg>\n"
    )
}
