use super::*;

fn us(us: u64) -> Duration {
    Duration::from_micros(us)
}

#[test]
fn equally_near_endpoints_share_a_tier() {
    let distances = [80_000, 300, 31_000, 4_000, 30_000].map(|d| Some(us(d)));
    assert_eq!(tiers(&distances), [2, 0, 1, 0, 1]);
}

#[test]
fn unmeasured_endpoints_come_last_unless_all_are_unmeasured() {
    assert_eq!(tiers(&[None, None]), [0, 0]);
    assert_eq!(tiers(&[None, Some(us(90_000))]), [UNMEASURED, 0]);
    assert_eq!(tiers(&[]), [0; 0]);
}

#[test]
fn noise_does_not_change_the_settled_distance() {
    let mut near = Distance::default();
    assert!(near.observe(us(9_000)), "the first one, on a busy machine");
    assert!(near.observe(us(400)));
    for noise in [12_000, 3_000, 900, 40_000, 2_500, 700, 15_000, 3_300] {
        assert!(!near.observe(us(noise)), "{noise}");
    }
    assert_eq!(near.settled(), Some(us(400)));
    assert_eq!(
        near.round_trip(),
        Some(us(700)),
        "the minimum of the recent samples"
    );
}

#[test]
fn a_longer_round_trip_is_noticed() {
    let mut distance = Distance::default();
    distance.observe(us(400));
    let mut samples = 1;
    while !distance.observe(us(60_000)) {
        samples += 1;
    }
    assert_eq!(samples, SAMPLES, "once no shorter one is remembered");
    assert_eq!(distance.settled(), Some(us(60_000)));
}
