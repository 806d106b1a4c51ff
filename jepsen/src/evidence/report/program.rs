//! The report's sections on a tester's own program: its unsafe behaviour, and its output beside the faults.

use maud::{Markup, html};

use super::lanes::Mark;
use crate::evidence::{
    availability::FaultReport,
    page::{at, count},
    program::{OUTPUT_FILE, ProgramRun},
    span::node_words,
};

/// Returns one marker on the timeline for each hazard.
pub(super) fn marks(program: &ProgramRun) -> Vec<Mark> {
    let marks = program.hazards.iter().map(|hazard| Mark {
        at_ns: hazard.at_ns(),
        words: hazard.name.clone(),
    });
    marks.collect()
}

pub(super) fn hazards(program: &ProgramRun) -> Markup {
    let not_shown = program
        .hazards_found
        .saturating_sub(program.hazards.len() as u64);
    html! {
        h2 { "Unsafe behaviour" }
        @if program.hazards.is_empty() {
            p { "The harness saw no repeated write, no watch with a gap and no write without a fence." }
        } @else if !program.fails_on_hazards {
            p class="faint" { "These findings change the verdict only with " code { "--fail-on-unsafe" } "." }
        }
        @for (number, hazard) in program.hazards.iter().enumerate() {
            h3 { (number + 1) ". " (hazard.name) }
            p { (hazard.explanation) }
            table class="pairs" {
                @for line in &hazard.evidence { tr { th class="n" { (at(line.at_ns)) } td { (line.text) } } }
            }
        }
        @if not_shown > 0 { p class="faint" { "Findings that are not shown: " (count(not_shown)) } }
    }
}

/// Renders the output and the faults in the order of their time.
pub(super) fn output(program: &ProgramRun, faults: &[FaultReport]) -> Markup {
    let output = &program.output;
    let mut rows = Vec::from_iter(
        output
            .first
            .iter()
            .map(|line| (line.at_ns, "", line.text.clone())),
    );
    if let Some(next) = output.last.first().filter(|_| output.left_out > 0) {
        rows.push((
            next.at_ns,
            "faint",
            format!(
                "… {} lines are only in {OUTPUT_FILE}",
                count(output.left_out)
            ),
        ));
    }
    rows.extend(
        output
            .last
            .iter()
            .map(|line| (line.at_ns, "", line.text.clone())),
    );
    for fault in faults.iter().filter(|fault| fault.applied()) {
        let nodes = if fault.nodes.is_empty() {
            String::new()
        } else {
            format!(" of {}", node_words(&fault.nodes))
        };
        let name = format!("fault {}, {}{nodes},", fault.fault, fault.nemesis);
        rows.push((fault.begin_ns, "fault", format!("{name} begins")));
        rows.extend(
            fault
                .healed_ns
                .map(|at_ns| (at_ns, "fault", format!("{name} ends"))),
        );
    }
    rows.sort_by_key(|(at_ns, ..)| *at_ns);
    html! {
        h2 { "Output" }
        pre { (program.command) }
        div class="output" { table {
            @for (at_ns, class, text) in &rows {
                tr class=(class) { td class="n faint" { (at(*at_ns)) } td { (text) } }
            }
        } }
    }
}
