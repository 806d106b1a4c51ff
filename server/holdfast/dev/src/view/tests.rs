//! Tests the notices that sequences of observations produce.

use holdfast_proto::v1::Group as GroupReport;

use std::time::Duration;

use super::*;

struct Story {
    start: Instant,
    view: View,
}

impl Story {
    fn new() -> Story {
        let start = Instant::now();
        Story {
            start,
            view: View::new(start, [1, 2, 3]),
        }
    }

    fn at(&mut self, ms: u64, observation: Observation) -> Vec<Notice> {
        self.view
            .observe(self.start + Duration::from_millis(ms), observation)
    }

    /// Returns a cluster whose nodes have all started at 0 ms, and have not reported yet.
    fn started() -> Story {
        let mut story = Story::new();
        for node in 1..=3 {
            assert_eq!(story.at(0, Observation::Started(node)), []);
        }
        story
    }

    /// Returns a ready cluster. All nodes start at 0 ms, and node 1 leads both groups in term 1 from 200 ms on.
    fn running() -> Story {
        let mut story = Story::started();
        for node in 1..=3 {
            story.at(200, report(node, 1, 1));
        }
        assert!(story.view.was_ready());
        story
    }
}

/// Returns a node's report in which both groups have this leader and term.
fn report(node: u64, leader: u64, term: u64) -> Observation {
    Observation::Report(node, response(node, leader, term))
}

fn response(node_id: u64, leader: u64, term: u64) -> GroupsResponse {
    let group = |id, keyspace: &str| GroupReport {
        id,
        keyspace: keyspace.to_owned(),
        leader,
        term,
        ..GroupReport::default()
    };
    GroupsResponse {
        node_id,
        groups: vec![group(1, "system"), group(2, "default")],
        ..GroupsResponse::default()
    }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn exited(node: u64, why: &str) -> Observation {
    Observation::Exited(node, why.to_owned())
}

fn up(node: u64, took_ms: u64) -> Notice {
    let took = ms(took_ms);
    Notice::NodeUp { node, took }
}

fn lost(node: u64, why: &str, led: &[&str]) -> Notice {
    let why = why.to_owned();
    let led = led.iter().map(|name| (*name).to_owned()).collect();
    Notice::NodeLost { node, why, led }
}

fn back(node: u64, away_ms: u64, started_ms: Option<u64>) -> Notice {
    Notice::NodeBack {
        node,
        away: ms(away_ms),
        started: started_ms.map(ms),
    }
}

fn leader(keyspace: &str, node: u64, term: u64, took: Option<u64>) -> Notice {
    Notice::Leader {
        keyspace: keyspace.to_owned(),
        node,
        term,
        took: took.map(ms),
    }
}

#[test]
fn readiness_needs_a_keyspace_to_run_only_on_its_voters() {
    let with_orders = |node: u64| {
        let mut reported = response(node, 1, 1);
        reported.groups.push(GroupReport {
            id: 3,
            keyspace: "orders".to_owned(),
            leader: 1,
            term: 1,
            voters: vec![1, 2],
            ..GroupReport::default()
        });
        Observation::Report(node, reported)
    };
    let mut story = Story::started();
    story.at(100, with_orders(1));
    story.at(110, report(2, 1, 1));
    story.at(120, report(3, 1, 1));
    assert!(!story.view.was_ready(), "node 2 must run it too");
    let ready = Notice::Ready { took: ms(130) };
    assert_eq!(story.at(130, with_orders(2)), [ready]);
}

#[test]
fn a_node_with_a_new_member_id_leads_under_its_own_number() {
    let mut story = Story::new();
    for (node, member_id) in [(1, 1), (2, 4), (3, 3)] {
        story.at(0, Observation::Started(node));
        story.at(100, Observation::Report(node, response(member_id, 4, 2)));
    }
    assert_eq!(story.view.leader("default"), Some(2));
    assert!(story.view.was_ready());
}

#[test]
fn a_cluster_comes_up_and_is_ready_once() {
    let mut story = Story::new();
    for node in 1..=3 {
        assert_eq!(story.at(node, Observation::Started(node)), []);
    }
    assert_eq!(story.at(100, report(1, 0, 0)), [], "no leader yet");
    assert_eq!(
        story.at(310, report(2, 1, 1)),
        [up(2, 308)],
        "only a node's own report makes it the leader"
    );
    assert_eq!(
        story.at(320, report(1, 1, 1)),
        [
            up(1, 319),
            leader("system", 1, 1, Some(320)),
            leader("default", 1, 1, Some(320)),
        ]
    );
    assert_eq!(
        story.at(330, report(3, 1, 1)),
        [up(3, 327), Notice::Ready { took: ms(330) }]
    );
    assert_eq!(story.at(340, report(3, 1, 1)), []);
    assert_eq!(story.view.leader("default"), Some(1));
    assert_eq!(story.view.leaders(), [Some(1), Some(1)]);
}

#[test]
fn a_cluster_without_the_default_keyspace_is_not_ready() {
    let mut story = Story::started();
    for node in 1..=3 {
        let mut response = response(node, 1, 1);
        response.groups.truncate(1);
        story.at(10, Observation::Report(node, response));
    }
    assert!(!story.view.was_ready());
    for node in 1..=3 {
        story.at(20, report(node, 1, 1));
    }
    assert!(story.view.was_ready());
}

#[test]
fn the_loss_of_a_leader_counts_until_another_says_that_it_leads() {
    let mut story = Story::running();
    assert_eq!(
        story.at(1_000, exited(1, "killed by SIGKILL")),
        [lost(1, "killed by SIGKILL", &["system", "default"])]
    );
    assert_eq!(story.view.leader("default"), None);
    assert_eq!(
        story.at(1_100, report(2, 1, 1)),
        [],
        "a dead leader leads nothing"
    );
    assert_eq!(
        story.at(1_150, report(1, 1, 1)),
        [],
        "a late report of a dead node is ignored"
    );
    assert_eq!(story.at(1_300, report(3, 2, 2)), []);
    assert_eq!(
        story.at(1_310, report(2, 2, 2)),
        [
            leader("system", 2, 2, Some(310)),
            leader("default", 2, 2, Some(310))
        ]
    );
    assert_eq!(story.at(4_000, Observation::Started(1)), []);
    assert!(!story.view.serves(1));
    assert_eq!(
        story.at(4_200, report(1, 2, 2)),
        [back(1, 3_200, Some(200))]
    );
    assert!(story.view.serves(1));
}

#[test]
fn a_follower_that_dies_costs_no_leader() {
    let mut story = Story::running();
    let notices = story.at(1_000, exited(3, "exit code 1"));
    assert_eq!(notices, [lost(3, "exit code 1", &[])]);
    assert_eq!(story.view.leaders(), [Some(1), Some(1)]);
}

#[test]
fn leadership_that_is_handed_over_has_no_duration() {
    let mut story = Story::running();
    assert_eq!(
        story.at(500, report(2, 2, 2)),
        [leader("system", 2, 2, None), leader("default", 2, 2, None)],
        "the higher term counts, whatever the old leader believes"
    );
    assert_eq!(story.at(510, report(1, 2, 2)), []);
}

#[test]
fn a_leader_that_steps_down_is_reported_and_the_gap_is_measured() {
    let mut story = Story::running();
    let gone = |keyspace: &str| Notice::NoLeader {
        keyspace: keyspace.to_owned(),
        node: 1,
    };
    assert_eq!(
        story.at(500, report(1, 0, 2)),
        [gone("system"), gone("default")]
    );
    assert_eq!(
        story.at(740, report(3, 3, 3)),
        [
            leader("system", 3, 3, Some(240)),
            leader("default", 3, 3, Some(240))
        ]
    );
}

#[test]
fn a_stopped_process_is_lost_and_back_without_a_new_start() {
    let mut story = Story::running();
    let notices = story.at(1_000, Observation::Silent(1));
    assert!(
        matches!(&notices[..], [Notice::NodeLost { node: 1, led, .. }] if led.len() == 2),
        "{notices:?}"
    );
    assert_eq!(story.at(1_100, Observation::Silent(1)), [], "reported once");
    story.at(1_400, report(2, 2, 2));
    assert_eq!(story.at(6_000, report(1, 2, 2)), [back(1, 5_000, None)]);
    story.at(7_000, Observation::Silent(1));
    story.at(7_500, exited(1, "killed by SIGKILL"));
    story.at(8_000, Observation::Started(1));
    assert_eq!(
        story.at(8_100, report(1, 2, 2)),
        [back(1, 1_100, Some(100))],
        "away since it fell silent"
    );
}

#[test]
fn a_node_that_stays_out_says_why_and_does_not_count() {
    let mut story = Story::started();
    story.at(100, report(1, 1, 1));
    story.at(100, report(2, 1, 1));
    let out = GroupsResponse {
        stays_out_because: "its data is lost".to_owned(),
        ..response(3, 1, 1)
    };
    assert_eq!(
        story.at(110, Observation::Report(3, out.clone())),
        [Notice::StaysOut {
            node: 3,
            because: "its data is lost".to_owned()
        }]
    );
    assert_eq!(
        story.at(120, Observation::Report(3, out)),
        [],
        "reported once"
    );
    assert!(!story.view.serves(3) && !story.view.was_ready());
}

#[test]
fn a_group_that_stops_is_reported_with_its_reason() {
    let mut story = Story::running();
    let mut stopped = response(2, 1, 1);
    stopped.groups[1].stopped_because = "bad record".to_owned();
    assert_eq!(
        story.at(500, Observation::Report(2, stopped)),
        [Notice::GroupStopped {
            node: 2,
            keyspace: "default".to_owned(),
            because: "bad record".to_owned()
        }]
    );
}
