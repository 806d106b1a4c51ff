//! What a keyspace survives with its voters.

use std::collections::BTreeSet;

use holdfast_client::proto::v1::MemberState;

use crate::suite::operator::{
    plan::DEFAULT,
    promise::{Findings, Promise},
    view::{Keyspace, Member, Placement, View},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survival {
    /// How many more voters can fail. It is negative if the quorum is lost.
    pub nodes: i64,
    pub any_zone: bool,
}

impl Survival {
    /// Computes what a keyspace survives if the members with these peer URLs are down.
    pub fn of(placement: &Placement, keyspace: &str, down: &BTreeSet<String>) -> Option<Self> {
        let voters = placement.voters.get(keyspace)?;
        let quorum = (voters.len() / 2 + 1) as i64;
        let works =
            |it: &&Member| it.state != MemberState::Replaced && !down.contains(&it.peer_url);
        let members = voters.iter().filter_map(|id| placement.member(*id));
        let working: Vec<&Member> = members.filter(works).collect();
        let outside = |zone: &str| working.iter().filter(|it| it.zone != zone).count() as i64;
        Some(Self {
            nodes: working.len() as i64 - quorum,
            any_zone: !working.is_empty() && working.iter().all(|it| outside(&it.zone) >= quorum),
        })
    }

    fn is_below(self, other: Self) -> bool {
        self.nodes < other.nodes || (other.any_zone && !self.any_zone)
    }
}

/// Returns whether every keyspace keeps its quorum without the members with these peer URLs.
pub fn all_serve_without(placement: &Placement, down: &BTreeSet<String>) -> bool {
    let survivals = placement.voters.keys();
    let mut survivals = survivals.filter_map(|name| Survival::of(placement, name, down));
    placement.is_settled && survivals.all(|it| it.nodes >= 0)
}

/// Compares two settled placements. A keyspace whose settings have changed has asked for its new voters.
pub fn check_survival(before: &View, after: &View, down: &BTreeSet<String>) -> Findings {
    let mut findings = Findings::default();
    for name in before.placement.voters.keys() {
        let [had, has] = [before, after].map(|view| view.keyspaces.get(name));
        let wishes = |it: &Keyspace| {
            let settings = &it.settings;
            (settings.survive, settings.replicas, settings.zones.clone())
        };
        let is_kept = had.is_some_and(|it| !it.kept_from.is_empty());
        if is_kept || had.map(wishes) != has.map(wishes) {
            continue;
        }
        let [had, has] = [before, after].map(|view| Survival::of(&view.placement, name, down));
        if let Some((had, has)) = had.zip(has) {
            findings.check(Promise::SurvivalStays, !has.is_below(had), || {
                format!("without --force, {name} went from {had:?} to {has:?}")
            });
        }
    }
    findings
}

/// Returns a keyspace of `unchosen` that survives less than `default`, although no one has chosen that.
pub fn lagging(placement: &Placement, unchosen: &[&String]) -> Option<String> {
    let survival = |name: &str| Survival::of(placement, name, &BTreeSet::new());
    let mut possible = survival(DEFAULT)?;
    // `default` takes five voters where it can. Other keyspaces may do with three.
    possible.nodes = possible.nodes.min(1);
    unchosen.iter().find_map(|name| {
        let has = survival(name).filter(|has| has.is_below(possible))?;
        Some(format!(
            "{name} stays at {has:?} without a chosen goal, and default has {possible:?}"
        ))
    })
}

/// Checks that no voter is outside the zones that its keyspace allows.
pub fn check_zones(view: &View) -> Findings {
    let mut findings = Findings::default();
    for (name, keyspace) in view.in_use().filter(|it| !it.1.settings.zones.is_empty()) {
        let zones = &keyspace.settings.zones;
        let voters = view.placement.voters.get(name).into_iter().flatten();
        let mut members = voters.filter_map(|id| view.placement.member(*id));
        let is_inside = members.all(|member| zones.contains(&member.zone));
        findings.check(Promise::ProtectionsHold, is_inside, || {
            format!("{name} has a voter outside the zones {zones:?}")
        });
    }
    findings
}
