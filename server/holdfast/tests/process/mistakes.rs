//! An operator makes mistakes with disks and addresses, and the real cluster survives them.
//!
//! Each test makes one known mistake, and reads what the nodes advise. `holdfast-jepsen suite operator` draws sequences
//! of mistakes. [`site`] checks the same rules in all tests:
//!
//! - No copy of a node, and no node of another cluster, interrupts a working quorum.
//! - No second cluster serves beside a quorum that can reach it.
//! - With all right directories back, every node serves every acknowledged write of the real cluster.

mod addresses;
mod machines;
mod plan;
mod recoveries;
mod site;

use self::{
    plan::{Mistake, Shape},
    site::Site,
};
use crate::harness::run;

/// The advice that a node prints when only an operator can tell which data directory holds the real cluster's data.
const STEPS: &str = "Put the right data directory back";

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn founders_with_empty_disks_join_the_living_members() {
        run(async |rng| {
            let shape = Shape {
                are_founders_drained: true,
                ..Shape::of(3, 6)
            };
            let mut site = Site::build(rng, shape).await;
            site.play(Mistake::Empty, &[0, 1, 2]).await;
            site.until_all_serve_the_real_cluster().await;
            site.finish().await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn real_directories_return_one_by_one_after_all_were_rolled_back() {
        run(async |rng| {
            let mut site = Site::build(rng, Shape::of(3, 3)).await;
            site.until_runs_are_recorded().await;
            site.play(Mistake::RollBack, &[0, 1, 2]).await;
            site.write_to_second_cluster(0, 20).await;
            site.play(Mistake::PutBack, &[0]).await;
            site.until_stays_out(0, "of another lineage").await;
            site.play(Mistake::PutBack, &[1]).await;
            // If both diverged logs continue in the same term, their last entries no longer show that they differ.
            site.keep_serving(&[0, 1]).await;
            site.finish().await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn nodes_may_take_each_others_addresses() {
        run(async |rng| {
            let mut site = Site::build(rng, Shape::of(3, 3)).await;
            for machines in [&[0, 1][..], &[0, 1, 2]] {
                site.play(Mistake::ExchangeAddresses, machines).await;
                site.until_all_serve_the_real_cluster().await;
            }
            site.finish().await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn swapped_directories_are_left_as_they_are() {
        run(async |rng| {
            let mut site = Site::build(rng, Shape::of(3, 5)).await;
            site.play(Mistake::Swap, &[3, 4]).await;
            site.until_stays_out(3, STEPS).await;
            site.play(Mistake::Swap, &[0, 1]).await;
            assert!(site.log_of(0).contains(STEPS), "{}", site.log_of(0));
            site.finish().await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_replaced_node_at_a_new_address_says_how_to_add_it_again() {
        run(async |rng| {
            let mut site = Site::build(rng, Shape::of(3, 3)).await;
            site.play(Mistake::Empty, &[1]).await;
            site.until_all_serve_the_real_cluster().await;
            site.until_settled().await;
            site.move_with_original_directory(1);
            site.finish().await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn real_data_does_not_give_way_to_a_cluster_that_was_founded_by_mistake() {
        run(async |rng| {
            let mut site = Site::build(rng, Shape::of(3, 3)).await;
            site.play(Mistake::Empty, &[0, 1, 2]).await;
            site.play(Mistake::PutBack, &[0]).await;
            let why = site
                .until_stays_out(0, "stop all nodes of the other side")
                .await;
            for machine in [0, 1] {
                let id = format!("{:016x}", site.cluster_id_on(machine));
                assert!(why.contains(&id), "{id} is not in: {why}");
            }
            site.play(Mistake::PutBack, &[1]).await;
            site.until_stays_out(2, STEPS).await;
            site.finish().await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn clones_of_running_nodes_change_nothing() {
        run(async |rng| {
            let mut site = Site::build(rng, Shape::of(3, 3)).await;
            // Nothing is written between the copy and its start, so the data of a clone is up to date.
            site.play(Mistake::LiveClone, &[1]).await;
            site.play(Mistake::CloneWithSameUrls, &[0]).await;
            site.play(Mistake::OldClone, &[0, 1, 2]).await;
            site.finish().await;
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_quorum_of_old_copies_does_not_replace_newer_data() {
        run(async |rng| {
            let mut site = Site::build(rng, Shape::of(3, 3)).await;
            site.play(Mistake::Old, &[0, 1, 2]).await;
            // The cluster that runs on old copies gives this machine a new member id. So the machine's real data
            // directory seems to belong to a replaced member.
            site.play(Mistake::Empty, &[2]).await;
            site.play(Mistake::PutBack, &[2]).await;
            site.until_stays_out(2, "of another lineage").await;
            site.finish().await;
        });
    }
}
