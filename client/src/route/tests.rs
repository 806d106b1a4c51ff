use super::{Prospect::*, *};

fn urls() -> [Arc<str>; 2] {
    ["near".into(), "far".into()]
}

#[test]
fn a_node_that_is_outdone_again_and_again_is_avoided_for_longer() {
    let (mut prospects, [near, far]) = (Prospects::default(), urls());
    let mut now = Instant::now();
    let mut avoided_ms = |calm: Duration| {
        now += calm;
        let begun = now;
        assert!(prospects.outdone(&near, &far, now));
        assert!(!prospects.outdone(&near, &far, now), "counts once");
        while prospects.of(&near, now) == Outdone {
            now += AVOIDED_MIN;
        }
        assert!(!prospects.is_troubled(now));
        (now - begun).as_millis()
    };
    let times = [Duration::ZERO; 8].map(&mut avoided_ms);
    assert_eq!(times, [250, 500, 1000, 2000, 4000, 8000, 10_000, 10_000]);
    assert_eq!(avoided_ms(AVOIDED_MAX), 250);
}

#[test]
fn a_node_that_denies_a_keyspace_gets_no_trial_until_it_says_otherwise() {
    let (mut prospects, [near, far]) = (Prospects::default(), urls());
    let (start, later) = (Instant::now(), Instant::now() + 10 * AVOIDED_MAX);
    prospects.outdone(&near, &far, start);
    prospects.answered(&near, true);
    assert_eq!(prospects.of(&near, later), Denied);
    prospects.answered(&near, false);
    assert_eq!(prospects.of(&near, later), Usual);
}

#[test]
fn served_calls_count_more_than_a_health_check_until_one_fails() {
    let (mut prospects, [near, far], now) = (Prospects::default(), urls(), Instant::now());
    prospects.answered(&far, true);
    prospects.outdone(&near, &far, now);
    assert_eq!(prospects.of(&far, now), Proven);
    prospects.doubt(&near);
    assert_eq!(prospects.of(&far, now), Proven);
    prospects.doubt(&far);
    assert_eq!(prospects.of(&far, now), Denied);
}

#[test]
fn health_checks_need_a_cause_and_have_a_bounded_rate() {
    let (mut prospects, [near, _], now) = (Prospects::default(), urls(), Instant::now());
    assert!(!prospects.begins_round(false, now));
    prospects.answered(&near, true);
    assert!(prospects.begins_round(false, now));
    assert!(prospects.begins_round(true, now));
    assert!(!prospects.begins_round(true, now) && !prospects.begins_round(false, now));
    assert!(prospects.begins_round(false, now + ASKED_EVERY));
}
