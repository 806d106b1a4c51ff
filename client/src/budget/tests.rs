use super::*;

/// Simulates requests that retry as often as the budget allows, and returns the total number of retries.
fn granted(budget: &mut Budget, from: Instant, seconds: u32, requests_per_second: u32) -> u32 {
    let mut granted = 0;
    for n in 0..seconds * requests_per_second {
        let now = from + Duration::from_secs(1) * n / requests_per_second;
        budget.deposit(now);
        while budget.withdraw(now) {
            granted += 1;
        }
    }
    granted
}

#[test]
fn a_cluster_that_refuses_everything_gets_a_tenth_more() {
    let begun = Instant::now();
    let mut budget = Budget::new(begun);
    granted(&mut budget, begun, 10, 1000);
    let later = begun + Duration::from_secs(10);
    let more = granted(&mut budget, later, 10, 1000);
    assert!((1000..=1100).contains(&more), "{more} of 10,000");
}

#[test]
fn a_client_that_sends_little_may_ask_ten_times_a_second() {
    let begun = Instant::now();
    let mut budget = Budget::new(begun);
    let first = granted(&mut budget, begun, 1, 1);
    assert_eq!(first, 100, "the initial balance");
    let more = granted(&mut budget, begun + Duration::from_secs(1), 10, 1);
    assert!((90..=101).contains(&more), "{more}");
}

#[test]
fn the_balance_grows_with_the_load_and_decays_without_it() {
    let begun = Instant::now();
    let mut budget = Budget::new(begun);
    for n in 0..60_000 {
        budget.deposit(begun + Duration::from_millis(n));
    }
    let minute = Duration::from_secs(60);
    assert!(
        (1000.0..=1100.0).contains(&budget.balance),
        "{}",
        budget.balance
    );
    budget.settle(begun + 2 * minute);
    assert!(
        (100.0..103.0).contains(&budget.balance),
        "{}",
        budget.balance
    );
}

#[test]
fn refunded_retries_are_available_to_other_requests() {
    let now = Instant::now();
    let mut budget = Budget::new(now);
    while budget.withdraw(now) {}
    (0..3).for_each(|_| budget.refund(now));
    let more = std::iter::from_fn(|| budget.withdraw(now).then_some(())).count();
    assert_eq!(more, 3);
}
