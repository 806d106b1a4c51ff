use super::*;

const MS: Duration = Duration::from_millis(1);

/// Returns a breaker that has opened once and then had a probe answered.
fn half_open() -> Breaker {
    let mut breaker = Breaker::closed();
    let probing = breaker.open().expect("it was closed");
    breaker.probed(probing);
    assert_eq!(breaker.state(), BreakerState::HalfOpen);
    breaker
}

#[test]
fn a_failure_opens_a_probe_half_opens_and_a_request_closes() {
    let (mut breaker, now) = (Breaker::closed(), Instant::now());
    let pass = breaker.enter(now);
    let probing = breaker.failed(pass).expect("the breaker opens");
    assert_eq!(probing.pause, 20 * MS);
    assert!(!breaker.admits(now));
    breaker.probed(probing);
    assert!(breaker.admits(now), "one request may try");
    let trial = breaker.enter(now);
    assert!(!breaker.admits(now), "and only one");
    breaker.served(trial);
    assert_eq!(breaker.state(), BreakerState::Closed);
    assert!(breaker.admits(now));
}

#[test]
fn requests_that_fail_together_are_one_failure() {
    let (mut breaker, now) = (Breaker::closed(), Instant::now());
    let passes = [breaker.enter(now), breaker.enter(now), breaker.enter(now)];
    let probing = breaker.failed(passes[0]).expect("it opens");
    assert_eq!(breaker.failed(passes[1]), None);
    breaker.probed(probing);
    assert_eq!(breaker.failed(passes[2]), None, "it was sent before");
    assert_eq!(breaker.state(), BreakerState::HalfOpen);
    // A late response to an old request must not close the breaker either, because the node may have failed since.
    breaker.served(passes[2]);
    assert_eq!(breaker.state(), BreakerState::HalfOpen);
}

#[test]
fn failed_trials_become_less_frequent() {
    let mut now = Instant::now();
    let (mut breaker, begun, mut trials) = (half_open(), now, 0);
    while now < begun + Duration::from_secs(60) {
        assert!(breaker.admits(now));
        let trial = breaker.enter(now);
        trials += 1;
        let probing = breaker.failed(trial).expect("it opens again");
        now += probing.pause;
        breaker.probed(probing);
    }
    assert!((12..=20).contains(&trials), "{trials} requests in a minute");
    let trial = breaker.enter(now);
    breaker.served(trial);
    let probing = breaker.open().expect("it was closed");
    assert_eq!(probing.pause, 20 * MS, "a served request resets the pause");
}

#[test]
fn an_unfinished_trial_blocks_the_next_only_for_the_trial_time() {
    let (mut breaker, now) = (half_open(), Instant::now());
    breaker.enter(now);
    assert!(!breaker.admits(now + TRIAL_TIME - MS));
    assert!(breaker.admits(now + TRIAL_TIME));
}

#[test]
fn the_pause_between_unanswered_probes_doubles_up_to_500_ms() {
    let mut probing = Breaker::closed().open().expect("it was closed");
    let mut pauses = Vec::new();
    for _ in 0..7 {
        pauses.push(probing.pause.as_millis());
        probing = probing.longer();
    }
    assert_eq!(pauses, [20, 40, 80, 160, 320, 500, 500]);
}

#[test]
fn only_five_unclear_failures_in_a_row_open_the_breaker() {
    let (mut breaker, now) = (Breaker::closed(), Instant::now());
    for _ in 0..10 {
        for _ in 1..UNCLEAR_FAILURES_MAX {
            let pass = breaker.enter(now);
            assert_eq!(breaker.maybe_failed(pass), None);
        }
        let pass = breaker.enter(now);
        breaker.served(pass);
    }
    for _ in 1..UNCLEAR_FAILURES_MAX {
        let pass = breaker.enter(now);
        assert_eq!(breaker.maybe_failed(pass), None);
    }
    let pass = breaker.enter(now);
    let probing = breaker.maybe_failed(pass).expect("the fifth");
    breaker.probed(probing);
    let trial = breaker.enter(now);
    assert!(
        breaker.maybe_failed(trial).is_some(),
        "on trial one is enough"
    );
}

#[test]
fn a_served_request_closes_an_open_breaker() {
    let (mut breaker, now) = (Breaker::closed(), Instant::now());
    let probing = breaker.open().expect("it was closed");
    let forced = breaker.enter(now);
    assert!(!forced.was_closed());
    assert_eq!(breaker.failed(forced), None, "it is probed already");
    assert!(breaker.wants(probing));
    breaker.served(forced);
    assert_eq!(breaker.state(), BreakerState::Closed);
    assert!(!breaker.wants(probing), "the probes end");
}

#[test]
fn a_discovered_endpoint_needs_one_probe() {
    let (mut breaker, probing) = Breaker::unproven();
    assert!(!breaker.admits(Instant::now()));
    breaker.probed(probing);
    assert_eq!(breaker.state(), BreakerState::Closed);
}
