//! Tests the lease checker. Each history has one lease of two seconds, granted at 0 ms and renewed at 1,000 ms.

use std::ops::Range;

use super::*;
use crate::workload::store::NO_LEASE;

const KEEP_ALIVE: Call = Call::KeepAlive { lease: 1 };

fn renewed() -> Script {
    let mut script = Script::default();
    let (lease, lock) = (1, None);
    script.answer(Call::Grant { lease, lock }, 1, Answer::Ttl(2));
    script.ok(Call::Attach { lease }, 2, Data::None);
    script.at(1_000).answer(KEEP_ALIVE, 2, Answer::Ttl(2));
    script
}

impl Script {
    fn probe(&mut self, at: u64, term: u64, leases: &[u64]) -> &mut Self {
        let leases = leases.to_vec();
        let found = Answer::Leased { term, leases };
        self.at(at).answer(Call::Probe, at.cast_signed(), found);
        self
    }

    /// Adds probes that find the lease's keys, one every 100 ms.
    fn alive(&mut self, times: Range<u64>, term: u64) -> &mut Self {
        for at in times.step_by(100) {
            self.probe(at, term, &[1]);
        }
        self
    }

    fn gone(&mut self, at: u64) -> &mut Self {
        self.probe(at, 9, &[])
    }
}

#[test]
fn a_lease_may_end_between_its_time_to_live_and_the_bound() {
    for end in [3_000, 4_500] {
        let mut script = renewed();
        script.alive(100..end, 1).gone(end);
        script.fail(KEEP_ALIVE, NO_LEASE);
        script.is("lease", Verdict::Valid);
    }
}

#[test]
fn a_run_without_an_expiry_proves_nothing() {
    let mut script = renewed();
    script.alive(100..2_000, 1).is("lease", Verdict::Unknown);
    script.ok(Call::Revoke { lease: 1 }, 2_050, Data::None);
    script.gone(2_100).is("lease", Verdict::Unknown);
}

#[test]
fn an_early_end_is_found_by_a_probe_and_by_a_refusal() {
    renewed().gone(2_900).shows("lease", &["early-expiry"]);
    let mut script = renewed();
    script.at(2_900).fail(KEEP_ALIVE, NO_LEASE);
    script.shows("lease", &["early-expiry"]);
}

#[test]
fn requests_of_unknown_outcome_count_in_favour_of_the_store() {
    let mut script = renewed();
    script.at(1_500).info(Call::Revoke { lease: 1 });
    script.gone(2_000).shows("lease", &[]);
    for end in [3_000, 6_000] {
        let mut script = renewed();
        script.at(2_550).info(KEEP_ALIVE);
        script.alive(100..end, 1).gone(end);
        script.is("lease", Verdict::Valid);
    }
}

#[test]
fn a_late_end_is_found() {
    let mut script = renewed();
    script.alive(100..4_800, 1).gone(4_800);
    script.shows("lease", &["late-expiry"]);
}

#[test]
fn a_new_leader_may_start_the_time_to_live_again_once() {
    for (end, names) in [(6_000, &[][..]), (6_800, &["late-expiry"])] {
        let mut script = renewed();
        script.alive(100..2_900, 1).alive(2_900..end, 2).gone(end);
        script.shows("lease", names);
    }
}

#[test]
fn time_without_service_does_not_count() {
    let mut script = renewed();
    script.alive(100..2_000, 1).alive(7_000..9_000, 1);
    script.gone(9_000).is("lease", Verdict::Valid);
}

#[test]
fn a_fault_may_delay_a_keep_alive_until_it_is_healed() {
    for (end, names) in [(8_000, &[][..]), (9_000, &["late-expiry"])] {
        let mut script = renewed();
        script.at(1_510).fault("pause-one", Phase::Begin);
        script.info(KEEP_ALIVE);
        script.at(5_010).fault("pause-one", Phase::Healed);
        script.alive(100..end, 1).gone(end).shows("lease", names);
    }
}

#[test]
fn a_lease_that_comes_back_is_found() {
    let mut script = renewed();
    script.gone(3_100).probe(3_200, 2, &[1]);
    script.shows("lease", &["revived-lease"]);

    let mut script = renewed();
    script.gone(3_100).answer(KEEP_ALIVE, 3_100, Answer::Ttl(2));
    script.shows("lease", &["revived-lease"]);

    let mut script = renewed();
    script.ok(Call::Revoke { lease: 1 }, 1_050, Data::None);
    script.probe(1_100, 1, &[1]);
    script.shows("lease", &["revived-lease"]);
}
