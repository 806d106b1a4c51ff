//! Tests failures that the failure detector does not see, or that only some voters see.

use holdfast_leadership::Condition;

use super::*;
use crate::group::HandOverError;

/// Returns the detector's view when the link between two nodes has been down for a minute.
fn link_down(one: NodeId, other: NodeId) -> Suspicions {
    let old = Suspicion {
        since: Instant::now() - Duration::from_secs(60),
        ..suspicion()
    };
    all_well()
        .with_suspicion(one, other, old)
        .with_suspicion(other, one, old)
}

fn write_in_background(world: &World) {
    let group = world.group.clone();
    tokio::spawn(async move {
        group
            .propose(group_tests::put(""), group_tests::late())
            .await
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_links_drop_large_messages_is_replaced_despite_its_heartbeats() {
    let world = World::following().await;
    world.report(all_well());
    world.say(LEADER, says(true, &[]));
    world.others.drop_probes.lock().push(LEADER);
    write_in_background(&world);
    scripted::until("verdict on the link", || {
        world.group.elector().blocked_peers() == [LEADER]
    })
    .await;
    assert_eq!(world.term(), 1, "the leader still reaches a quorum");
    scripted::until("detour", || world.group.is_degraded()).await;

    world.others.drop_probes.lock().clear();
    let condition = Some(peer::Condition {
        blocked: vec![LEADER],
        ..Default::default()
    });
    let of_third = peer::SurveyMessage {
        condition,
        ..says(false, &[])
    };
    world.say(THIRD, of_third);
    world.until_led_by(ME).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_commits_nothing_gives_way() {
    let world = World::leading().await;
    world.report(all_well());
    world.write().await;
    world.others.drop_entries.store(true, Ordering::Relaxed);
    write_in_background(&world);
    scripted::until("resignation", || !world.group.elector().leads()).await;
    assert!(
        world.group.elector().blocked_peers().is_empty(),
        "probes pass"
    );

    world.others.drop_entries.store(false, Ordering::Relaxed);
    world.write().await;
    world.failover.check(&Event::Tick);
    assert!(
        !world.group.elector().leads(),
        "a late commit changes nothing"
    );

    world.report(link_down(LEADER, THIRD));
    world.failover.check(&Event::Tick);
    assert!(
        world.group.elector().leads(),
        "the others have no quorum of their own"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_reaches_a_quorum_waits_for_a_slow_failover() {
    let world = World::following().await;
    world.report(all_well());
    world.group.reads.leader_polled();
    scripted::until("loss of the leader", || world.group.reads.leader_is_lost()).await;
    assert!(!world.group.reads.leader_stays_lost());

    world.report(link_down(ME, LEADER).with_suspicion(ME, THIRD, suspicion()));
    assert!(world.group.reads.leader_stays_lost());
    world.report(all_well());
    scripted::until("the end of the wait", || {
        world.group.reads.leader_stays_lost()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_links_all_drop_large_messages_has_lost_its_leader() {
    let world = World::follower().await;
    world.report(all_well());
    world.others.drop_probes.lock().extend([LEADER, THIRD]);
    // The node must think of its link to the third voter by itself.
    {
        let mut peers = world.failover.peers.lock();
        peers.entry(LEADER).or_default().link.doubt(Instant::now());
    }
    world.watch();
    scripted::until("verdict on the links", || {
        world.group.reads.leader_stays_lost()
    })
    .await;
    assert!(!world.group.reads.leader_is_lost(), "no read has failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_forwarded_over_no_blocked_link_and_over_a_doubted_one_last() {
    let world = World::follower().await;
    let own = Condition {
        blocked: vec![4],
        doubted: vec![4, 5],
        ..Default::default()
    };
    let elector = world.group.elector();
    elector.set_conditions(&Arc::new([(ME, own)].into()));
    assert_eq!(elector.by_usable_link(vec![4, 5, 7, 6]), [7, 6, 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leadership_goes_to_the_voter_that_reaches_all() {
    let world = World::leading().await;
    world.write().await;
    world.report(link_down(ME, LEADER));
    scripted::until("transfer", || !world.others.transfers.lock().is_empty()).await;
    assert_eq!(*world.others.transfers.lock(), [THIRD]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_transfer_begins_to_a_voter_with_a_broken_link_or_without_the_last_entry() {
    let world = World::leading().await;
    world.write().await;
    let soon = || Instant::now() + Duration::from_millis(100);
    world.report(link_down(LEADER, THIRD));
    let refused = world.group.elector().hand_over(Some(THIRD), soon()).await;
    assert!(
        matches!(refused, Err(HandOverError::BrokenLink(THIRD, LEADER))),
        "{refused:?}"
    );

    world.report(all_well());
    world.others.drop_entries.store(true, Ordering::Relaxed);
    let last = world.group.status().last_log_index;
    write_in_background(&world);
    scripted::until("entry", || world.group.status().last_log_index > last).await;
    let refused = world.group.elector().hand_over(Some(THIRD), soon()).await;
    assert!(
        matches!(refused, Err(HandOverError::NoVoterReady(_))),
        "{refused:?}"
    );
    assert!(world.others.transfers.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_can_only_call_out_is_degraded_while_a_quorum_answers() {
    let world = World::following().await;
    let one_answers = Suspicions::new(ME)
        .with_suspicion(ME, LEADER, suspicion())
        .with_suspicion(ME, THIRD, suspicion())
        .with_answers(LEADER);
    world.report(one_answers.clone().with_answers(THIRD));
    scripted::until("detour", || world.group.is_degraded()).await;
    world.report(one_answers);
    scripted::until("end of the detour", || !world.group.is_degraded()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_reaches_its_leader_only_through_another_voter_is_degraded() {
    let world = World::following().await;
    world.report(link_down(ME, LEADER));
    scripted::until("detour", || world.group.is_degraded()).await;
    world.report(link_down(ME, LEADER).with_suspicion(THIRD, LEADER, suspicion()));
    scripted::until("end of the detour", || !world.group.is_degraded()).await;
}
