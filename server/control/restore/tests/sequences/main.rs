//! Random sequences of writes, outages, losses and restores, against simulated clusters.

#![allow(clippy::unwrap_used, reason = "all of this program is a test")]

mod cluster;
mod model;
mod simulated;

use std::ops::Range;

use self::{
    model::{Tally, play},
    simulated::{Simulated, Without},
};

async fn assert_all_hold(seeds: Range<u64>) {
    let (mut sum, mut faults) = (Tally::default(), Vec::new());
    for seed in seeds.clone() {
        let tally = play(&mut Simulated::new(seed, None), seed).await;
        let tally = tally
            .map_err(|fault| faults.push(fault))
            .unwrap_or_default();
        sum.restored += tally.restored;
        sum.refused += tally.refused;
        sum.undone += tally.undone;
        sum.undeleted += tally.undeleted;
    }
    println!("{sum:?}");
    faults.sort_by_key(String::len);
    let shortest = faults
        .iter()
        .take(3)
        .cloned()
        .collect::<Vec<_>>()
        .join("\n");
    assert!(
        faults.is_empty(),
        "{} have failed:\n{shortest}",
        faults.len()
    );
    // The rules would also hold if nearly nothing were restored.
    let rarest = sum
        .restored
        .min(sum.refused)
        .min(sum.undone)
        .min(sum.undeleted);
    assert!(rarest > seeds.count() / 20, "{sum:?}");
}

#[tokio::test]
async fn each_restore_gives_what_its_plan_names_or_changes_nothing() {
    assert_all_hold(0..200).await;
}

#[tokio::test]
async fn the_model_notices_each_safeguard_that_is_taken_out() {
    let faults = [
        (Without::Coverage, "another moment was restored"),
        (Without::TimesInLog, "another moment was restored"),
        (Without::ChoiceOfHistory, "has guessed"),
        (Without::LimitOnZones, "a limit on zones was lifted"),
        (Without::LimitOnRoles, "an existing user has gained a role"),
        (Without::WayBack, "replaced data was not kept"),
    ];
    'faults: for (without, fault) in faults {
        for seed in 0..500 {
            let played = play(&mut Simulated::new(seed, Some(without)), seed).await;
            if played.is_err_and(|it| it.contains(fault)) {
                continue 'faults;
            }
        }
        panic!("no sequence fails without {without:?}");
    }
}

mod slow {
    #[tokio::test]
    #[ignore = "slow"]
    async fn ten_thousand_sequences_hold() {
        super::assert_all_hold(0..10_000).await;
    }
}
