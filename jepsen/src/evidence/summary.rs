//! Formats the results of a run for the terminal.

use std::{collections::BTreeMap, fmt::Write as _};

use super::{
    Results,
    page::{duration, verdict_word},
};
use crate::checker::{Finding, Verdict, loss::Certainty};

/// Maximum number of anomalies printed per checker.
const ANOMALIES_SHOWN: usize = 3;

/// Formats each checker's finding, the fault counts, the reasons against a pass, and the verdict.
pub fn of_results(results: &Results) -> String {
    let mut text = of_findings(&results.findings);
    let mut line = |words: String| {
        text.push_str(&words);
        text.push('\n');
    };
    let faults = &results.faults.total;
    let program = results.run.program.as_ref();
    if let Some(program) = program {
        for hazard in program.examples(1) {
            // The others are among the findings above.
            if hazard.excuse.is_some() {
                line(format!(
                    "{}: {}: {}",
                    hazard.rating(),
                    hazard.name,
                    hazard.explanation
                ));
            }
        }
        if let Some(coverage) = &program.coverage {
            line(format!("calls {}", coverage.words()));
        }
    }
    let outcome = match program {
        Some(program) => format!("calls of the program: {}", program.calls),
        None => format!("lost: {}", results.lost_words()),
    };
    line(format!(
        "faults: {} applied, {} of them confirmed by observation; {} had no effect; {} skipped; {outcome}",
        faults.applied, faults.seen, faults.disproved, faults.skipped,
    ));
    if program.is_none()
        && !results.loss.open.is_empty()
        && results.loss.certainty != Certainty::Exact
    {
        line(format!(
            "    the exact loss is unknown: {}",
            results.loss.open
        ));
    }
    for (nemesis, what) in notable(results) {
        line(format!("    {nemesis}: {what}"));
    }
    if let Some(longest) = results.availability.rto_max_ns {
        line(format!(
            "longest time without writes while a quorum existed: {}; time without a quorum: {}",
            duration(longest),
            duration(results.availability.without_quorum_ns)
        ));
    }
    for reason in &results.reasons {
        line(format!("not a pass: {reason}"));
    }
    line(verdict(results.verdict()));
    text
}

/// Returns one line for each nemesis with a fault that had no effect, or whose effect could not be observed.
fn notable(results: &Results) -> BTreeMap<&str, String> {
    let mut notable = BTreeMap::new();
    for fault in &results.availability.faults {
        let what = match (&fault.disproved, &fault.unseen) {
            (Some(how), _) => format!("no effect: {how}"),
            (None, Some(why)) => format!("effect not observed: {why}"),
            (None, None) => continue,
        };
        notable.entry(fault.nemesis.as_str()).or_insert(what);
    }
    notable
}

/// Formats the final line of the output, such as `verdict: valid`.
pub fn verdict(verdict: Verdict) -> String {
    format!("verdict: {}", verdict_word(verdict))
}

/// Formats each checker's verdict, its summary and its first anomalies.
pub fn of_findings(findings: &[Finding]) -> String {
    let mut text = String::new();
    let mut line = |words: std::fmt::Arguments<'_>| {
        text.write_fmt(words).expect("a string takes everything");
        text.push('\n');
    };
    let names = findings.iter().map(|finding| finding.name().len());
    let width = names.max().unwrap_or(0).max(16);
    for finding in findings {
        line(format_args!(
            "{:<width$} {:<8} {}",
            finding.name(),
            verdict_word(finding.verdict),
            finding.summary
        ));
        for anomaly in finding.anomalies.iter().take(ANOMALIES_SHOWN) {
            line(format_args!(
                "    {}: {}",
                anomaly.name, anomaly.explanation
            ));
        }
        let more = finding
            .anomalies_found
            .saturating_sub(ANOMALIES_SHOWN as u64);
        if more > 0 {
            line(format_args!("    and {more} more"));
        }
    }
    text
}
