//! Tests of the rules that turn reports and pauses into faults.

use super::*;

const UNMET_MIN: Duration = Duration::from_secs(30);

/// Returns the fault, with its age in milliseconds, of a peer that has been in `state` for `since_ms`.
fn fault(state: State, since_ms: u64, heard_ms: Option<u64>) -> Option<(Cause, u128)> {
    let report = Report {
        node: 2,
        state,
        can_be_called: false,
        since: Some(Duration::from_millis(since_ms)),
        round_trip: None,
        patience: None,
        heard: heard_ms.map(Duration::from_millis),
    };
    fault_of(&report, UNMET_MIN).map(|(cause, age)| (cause, age.as_millis()))
}

#[test]
fn only_a_long_stall_is_a_fault() {
    let sick = State::Sick(Part::LogSync);
    assert_eq!(fault(sick, 499, Some(10)), None);
    assert_eq!(fault(sick, 500, None), Some((Cause::DiskStalled, 500)));
    assert_eq!(fault(State::Alive, 60_000, Some(10)), None);
}

#[test]
fn a_silence_begins_between_two_heartbeats_and_an_exit_when_it_is_reported() {
    let silent = State::Suspected(Evidence::Silent);
    assert_eq!(fault(silent, 5, Some(300)), Some((Cause::Silent, 276)));
    let gone = State::Suspected(Evidence::Gone);
    assert_eq!(fault(gone, 5, Some(300)), Some((Cause::Gone, 5)));
}

#[test]
fn a_peer_gets_time_for_its_first_heartbeat() {
    let silent = State::Suspected(Evidence::Silent);
    assert_eq!(fault(silent, 29_999, None), None);
    assert_eq!(fault(silent, 30_000, None), Some((Cause::Silent, 30_000)));
}

#[test]
fn during_the_start_only_a_long_pause_is_a_fault() {
    let starting = limits::START_GRACE / 2;
    let started = limits::START_GRACE;
    assert_eq!(fault_of_pause(limits::STALL_MIN / 2, started), None);
    assert_eq!(
        fault_of_pause(limits::STALL_MIN, started),
        Some(Cause::Stalled)
    );
    assert_eq!(fault_of_pause(limits::STALL_MIN, starting), None);
    assert_eq!(
        fault_of_pause(limits::PAUSE_SILENT_MIN, starting),
        Some(Cause::Silent)
    );
}
