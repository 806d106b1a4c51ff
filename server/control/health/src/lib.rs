//! Judges the health of a cluster. It is pure, and no other code has conditions for health.
//!
//! ```text
//!   placement overview ─┐                       ┌─▶ status --check, canary, drills
//!   each node's report ─┼─▶ judge ─▶ findings ──┼─▶ console
//!   error budgets ──────┤                       │
//!   the caller's calls ─┘                       └─▶ probes, from the node's own report
//! ```
//!
//! - A fact that could not be learned is a finding too. So a healthy verdict has looked at everything.
//! - Each alert about the cluster in `deploy/monitoring/rules.yml` has the name of a [`Kind`], and each critical kind has
//!   an alert.

mod calls;
mod keyspaces;
mod kind;
pub mod limits;
mod links;
mod nodes;
#[cfg(test)]
mod tests;

use holdfast_proto::v1::{ActivityResponse, Budget, Finding, OverviewResponse, Severity};

use self::links::DeadLinks;
pub use self::{
    calls::Call,
    keyspaces::{blind_spots, may_be_changing_leader},
    kind::Kind,
    nodes::{judge_condition, judge_hashes},
};

/// The reports of a cluster, or why each is missing.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// The leaders, voters and risks.
    pub overview: Result<&'a OverviewResponse, &'a str>,
    /// What each node says of itself, and of the keyspaces that it leads.
    pub activity: Result<&'a ActivityResponse, &'a str>,
    /// Empty if they are not known. They only cause notices.
    pub budgets: &'a [Budget],
    /// What the caller has found at each member's client port. Empty if it has not called them.
    pub calls: &'a [Call],
}

/// Returns all findings, the most severe first.
pub fn judge(facts: Facts<'_>) -> Vec<Finding> {
    let links = DeadLinks::of(facts);
    let mut findings = Vec::from_iter(links.findings());
    match facts.overview {
        Ok(overview) => {
            findings.extend(nodes::judge_liveness(overview, &links));
            let is_one_sided =
                (overview.nodes.iter()).any(|it| nodes::is_down(it) && links.end_at(it.id));
            if is_one_sided {
                let why = "leaders and voters: the node that has answered does not reach all that are up; \
                           ask one that does";
                findings.push(Kind::Unknown.because(why));
            } else {
                findings.extend(keyspaces::judge_placements(overview));
            }
            findings.extend(calls::judge(facts.calls, overview));
        }
        Err(why) => findings.push(Kind::Unknown.because(format!("leaders and voters: {why}"))),
    }
    match facts.activity {
        Ok(activity) => {
            findings.extend(nodes::judge_reports(activity, facts.overview.ok(), &links));
            findings.extend(activity.keyspaces.iter().flat_map(keyspaces::judge_state));
            findings.extend(keyspaces::judge_restores(activity));
            findings.extend(keyspaces::judge_zones(activity));
            findings.extend(links::judge_delays(activity));
        }
        Err(why) => {
            findings.push(Kind::Unknown.because(format!("backups, alarms and certificates: {why}")))
        }
    }
    findings.extend(facts.budgets.iter().flat_map(keyspaces::judge_budget));
    findings.sort_by_cached_key(|it| {
        (
            -it.severity,
            it.kind.clone(),
            it.keyspace.clone(),
            it.node_id,
            it.text.clone(),
        )
    });
    // Every node reports the alarms of a keyspace.
    findings.dedup();
    findings
}

/// What follows from all findings together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Everything was seen, and nothing is wrong.
    Good,
    /// Nothing is known to be wrong, but a fact is missing.
    Unknown,
    /// Something is wrong.
    Bad,
}

impl Verdict {
    /// Sums up findings.
    pub fn of<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Self {
        match findings.into_iter().map(Finding::severity).max() {
            None | Some(Severity::Notice) => Self::Good,
            Some(Severity::Unknown) => Self::Unknown,
            Some(Severity::Warning | Severity::Critical) => Self::Bad,
        }
    }
}

/// Returns the text of a finding after the keyspace and the node that it concerns.
pub fn describe(finding: &Finding) -> String {
    let keyspace = Some(&finding.keyspace).filter(|it| !it.is_empty());
    let keyspace = keyspace.map(|name| format!("keyspace {name}: "));
    let node = (finding.node_id > 0).then(|| format!("node {}: ", finding.node_id));
    String::from_iter([keyspace, node].into_iter().flatten()) + &finding.text
}
