//! The report's sections on a tester's own program: its unsafe behaviour, and its output beside the faults.

use maud::{Markup, html};

use super::lanes::Mark;
use crate::{
    evidence::{
        availability::FaultReport,
        page::{at, count},
        program::{OUTPUT_FILE, ProgramRun},
    },
    span::node_words,
};

/// The maximum number of hazards that the page shows for each combination of name and rating.
const EXAMPLES_MAX: usize = 3;

/// Returns one marker on the timeline for each unsafe hazard that the page shows.
pub(super) fn marks(program: &ProgramRun) -> Vec<Mark> {
    let shown = program.examples(EXAMPLES_MAX).into_iter();
    let marks = shown.filter(|it| it.excuse.is_none()).map(|hazard| Mark {
        at_ns: hazard.at_ns(),
        words: hazard.name.clone(),
    });
    marks.collect()
}

pub(super) fn hazards(program: &ProgramRun) -> Markup {
    let shown = program.examples(EXAMPLES_MAX);
    let not_shown = program.hazards_found.saturating_sub(shown.len() as u64);
    html! {
        h2 { "Unsafe behaviour" }
        @if program.unsafe_hazards().next().is_none() {
            p { "The harness saw nothing that counts against the program." }
        }
        @for (number, hazard) in shown.iter().enumerate() {
            h3 { (number + 1) ". " (hazard.name) @if hazard.excuse.is_some() { " (" (hazard.rating()) ")" } }
            @if !hazard.keyspace.is_empty() { p class="faint" { "Keyspace " code { (hazard.keyspace) } } }
            p { (hazard.explanation) }
            table class="pairs" {
                @for line in &hazard.evidence { tr { th class="n" { (at(line.at_ns)) } td { (line.text) } } }
            }
        }
        @if not_shown > 0 { p class="faint" { "Findings that are only in results.json: " (count(not_shown)) } }
    }
}

/// Renders the counts of the calls that the harness observed, and the mistakes that it cannot detect.
pub(super) fn coverage(program: &ProgramRun) -> Markup {
    html! {
        h2 { "What the harness saw" }
        @if let Some(coverage) = &program.coverage { p { "Calls " (coverage.words()) "." } }
        p { "These mistakes cannot be seen from outside. Let the program check for them:" }
        ul {
            li { "A retry under a new key, or a repeated change of a value that is no plain number." }
            li { "A write that the program takes for failed, although it was applied." }
            li { "Work outside the store after the loss of a lock, and writes on a connection that never used the lock's lease." }
            li { "An event that the program gets and drops, or a decision on a stale value." }
        }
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
