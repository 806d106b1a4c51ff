//! Decides which restarted nodes are checked as canaries. No I/O.
//!
//! A node is a canary if it can show something about the change that no earlier canary has shown. A few stray requests
//! make a node seem to have clients. So the clients count as covered only once a canary has served enough of their calls.

use std::collections::BTreeSet;

use crate::commands::operate::canary::{Finding, has_served_clients};

/// What a node can show about the change.
pub struct Duties {
    pub groups: BTreeSet<u64>,
    pub can_lead: bool,
    pub has_clients: bool,
}

/// What the canaries of one rolling restart have shown so far.
#[derive(Default)]
pub struct Coverage {
    groups: BTreeSet<u64>,
    leading: bool,
    clients: bool,
}

impl Coverage {
    pub fn needs_canary(&self, duties: &Duties) -> bool {
        !duties.groups.is_subset(&self.groups)
            || (duties.can_lead && !self.leading)
            || (duties.has_clients && !self.clients)
    }

    pub fn has_clients(&self) -> bool {
        self.clients
    }

    /// Records a canary that has passed with these findings.
    pub fn add(&mut self, duties: Duties, findings: &[Finding]) {
        self.groups.extend(duties.groups);
        self.leading |= duties.can_lead;
        self.clients |= has_served_clients(findings);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::operate::canary::Verdict;

    fn duties(groups: &[u64], can_lead: bool, has_clients: bool) -> Duties {
        Duties {
            groups: groups.iter().copied().collect(),
            can_lead,
            has_clients,
        }
    }

    fn after(canary: Duties, clients: Verdict) -> Coverage {
        let finding = Finding {
            check: "clients".to_owned(),
            verdict: clients,
            evidence: String::new(),
        };
        let mut coverage = Coverage::default();
        coverage.add(canary, &[finding]);
        coverage
    }

    #[test]
    fn nodes_with_clients_are_canaries_until_one_has_served_them() {
        let used = || duties(&[1], true, true);
        assert!(after(used(), Verdict::Unknown).needs_canary(&used()));
        assert!(!after(used(), Verdict::Unknown).needs_canary(&duties(&[1], true, false)));
        assert!(!after(used(), Verdict::Good).needs_canary(&used()));
    }

    #[test]
    fn a_new_group_or_the_first_leader_needs_another_canary() {
        let coverage = after(duties(&[1, 2], false, true), Verdict::Good);
        assert!(!coverage.needs_canary(&duties(&[2], false, true)));
        assert!(coverage.needs_canary(&duties(&[2, 3], false, true)));
        assert!(coverage.needs_canary(&duties(&[2], true, true)));
    }
}
