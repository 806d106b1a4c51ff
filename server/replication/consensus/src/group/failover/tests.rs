//! Tests failover on one real group, with scripted peers and scripted reports of the failure detector. Raft's own
//! timeouts are set to hours, so every election in these tests is started by failover.

mod campaigns;
mod grey_failures;
mod new_groups;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::StreamExt;
use holdfast_detector::{Evidence, Stall, Suspicion};
use holdfast_host::{Part, disk_space::Space};
use holdfast_proto::peer;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::watch;

use super::*;
use crate::{
    group::{GroupError, tests as group_tests},
    raft::{
        TransportError,
        scripted::{self, AppendAnswers, AppendRequests, Eventual, Script, vote},
    },
};

const ME: NodeId = 1;
const LEADER: NodeId = 2;
const THIRD: NodeId = 3;
const GROUP: GroupId = 1;
/// How long a test waits to be sure that something does not happen.
const A_WHILE: Duration = Duration::from_millis(600);

/// The scripted peers of the node under test.
#[derive(Default)]
struct Others {
    /// Each peer's answer to a poll. A peer without an entry is unreachable.
    say: Mutex<BTreeMap<NodeId, peer::SurveyMessage>>,
    /// If set, the peers answer no heartbeats.
    deaf: AtomicBool,
    /// The peers that answer no probe of a link.
    drop_probes: Mutex<Vec<NodeId>>,
    /// If set, the peers do not answer append requests with entries.
    drop_entries: Arc<AtomicBool>,
    transfers: Mutex<Vec<NodeId>>,
}

impl Script for Others {
    fn survey(&self, to: NodeId, _: peer::SurveyMessage) -> Eventual<peer::SurveyMessage> {
        let scripted_answer = self.say.lock().get(&to).cloned();
        let answer = scripted_answer.ok_or(TransportError::Unreachable {
            to,
            why: "the test has set no answer".into(),
        });
        Box::pin(std::future::ready(answer))
    }

    fn append(&self, _: NodeId, requests: AppendRequests) -> Eventual<AppendAnswers> {
        let drops = self.drop_entries.clone();
        let passed = requests.filter(move |_| std::future::ready(!drops.load(Ordering::Relaxed)));
        scripted::answered(Box::pin(passed), scripted::confirm)
    }

    fn probe_link(&self, to: NodeId) -> Eventual<()> {
        if self.drop_probes.lock().contains(&to) {
            return Box::pin(std::future::pending());
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn heartbeat(&self, _: NodeId, request: peer::AppendRequest) -> Eventual<peer::AppendResponse> {
        if self.deaf.load(Ordering::Relaxed) {
            return Box::pin(std::future::pending());
        }
        Box::pin(std::future::ready(Ok(scripted::confirm(&request))))
    }

    fn transfer_leader(&self, to: NodeId, request: &peer::TransferLeaderRequest) {
        if request.to_node == to {
            self.transfers.lock().push(to);
        }
    }
}

struct World {
    group: Arc<Group>,
    others: Arc<Others>,
    failover: Arc<Failover>,
    suspicions: watch::Sender<Arc<Suspicions>>,
    _dir: TempDir,
}

fn suspicion() -> Suspicion {
    Suspicion {
        evidence: Evidence::Gone,
        boot: 0,
        since: Instant::now(),
    }
}

fn stalled(part: Part, age: Duration) -> Stall {
    let since = Instant::now() - age;
    Stall { part, since }
}

/// Returns the failure detector's view when both peers are heard and no node is suspected or stalled.
fn all_well() -> Suspicions {
    Suspicions::new(ME)
        .with_report(LEADER, 2)
        .with_report(THIRD, 3)
}

/// Returns a peer's answer to a poll, which says that the peer has voted for `LEADER` in term 1.
fn says(leads: bool, suspects: &[NodeId]) -> peer::SurveyMessage {
    peer::SurveyMessage {
        standings: vec![peer::Standing {
            group_id: GROUP,
            vote: Some(vote(LEADER, 1)),
            last_log_id: Some(peer::LogId { term: 0, index: 0 }),
            leads,
            settling: false,
        }],
        suspects: suspects.to_vec(),
        ..Default::default()
    }
}

impl World {
    async fn new() -> Self {
        let others = Arc::new(Others::default());
        let (suspicions, seen) = watch::channel(Arc::new(Suspicions::new(ME)));
        let dir = tempfile::tempdir().unwrap();
        let group = group_tests::among(others.clone(), seen.clone(), dir.path()).await;
        let failover = Failover::new(ME, others.clone(), seen, Box::new(Vec::new));
        Self {
            group,
            others,
            failover,
            suspicions,
            _dir: dir,
        }
    }

    /// Makes this node a follower in term 1, and starts failover.
    async fn following() -> Self {
        let world = Self::follower().await;
        world.watch();
        world
    }

    /// Makes this node a follower in term 1, without starting failover.
    async fn follower() -> Self {
        let world = Self::new().await;
        world.hear(LEADER, 1).await;
        world
    }

    /// Delivers a heartbeat from `leader`, and waits until this node follows it.
    async fn hear(&self, leader: NodeId, term: u64) {
        let heartbeat = peer::AppendRequest {
            group_id: GROUP,
            vote: Some(vote(leader, term)),
            prev_log_id: None,
            entries: vec![scripted::first_membership(group_tests::voters())],
            ..Default::default()
        };
        let raft = self.group.raft();
        raft.handle_heartbeat(heartbeat).await.unwrap();
        self.until_led_by(leader).await;
    }

    /// Makes this node the leader, and starts failover.
    async fn leading() -> Self {
        let world = Self::new().await;
        let raft = world.group.raft();
        raft.initialize(group_tests::voters()).await.unwrap();
        world.until_led_by(ME).await;
        world.watch();
        world
    }

    fn watch(&self) {
        self.failover.watch(&self.group);
        tokio::spawn(self.failover.clone().run());
    }

    async fn until_led_by(&self, leader: NodeId) {
        let mut leadership = self.group.leadership();
        let led = leadership.wait_for(|now| now.leader == Some(leader));
        scripted::within_a_minute("leader", led).await.unwrap();
    }

    /// Makes the failure detector report that `observers` suspect the leader.
    fn suspect(&self, observers: &[NodeId]) {
        let suspicions = observers.iter().fold(all_well(), |suspicions, observer| {
            suspicions.with_suspicion(*observer, LEADER, suspicion())
        });
        self.report(suspicions);
    }

    fn report(&self, suspicions: Suspicions) {
        self.suspicions.send_replace(Arc::new(suspicions));
    }

    async fn write(&self) {
        let done = self
            .group
            .propose(group_tests::put(""), group_tests::late());
        done.await.unwrap();
    }

    fn say(&self, node: NodeId, message: peer::SurveyMessage) {
        self.others.say.lock().insert(node, message);
    }

    fn term(&self) -> u64 {
        self.group.leadership().borrow().term
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_a_majority_suspects_is_replaced_despite_its_lease() {
    let world = World::following().await;
    world.say(THIRD, says(false, &[LEADER]));
    world.suspect(&[ME, THIRD]);
    world.until_led_by(ME).await;
    assert_eq!(world.term(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_campaign_that_waits_for_others_counts_as_an_election_under_way() {
    let world = World::following().await;
    let places = u32::try_from(limits::CAMPAIGNS_MAX).unwrap();
    let taken = world.failover.campaigns.acquire_many(places).await.unwrap();
    world.say(THIRD, says(false, &[LEADER]));
    world.suspect(&[ME, THIRD]);
    let asked = || world.failover.answer(THIRD, &says(false, &[LEADER]));
    scripted::until("campaign that waits", || asked().standings[0].settling).await;
    assert_eq!(world.term(), 1);
    drop(taken);
    world.until_led_by(ME).await;
    assert_eq!(world.term(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_only_one_voter_suspects_stays() {
    let world = World::following().await;
    world.say(THIRD, says(false, &[]));
    world.suspect(&[ME]);
    tokio::time::sleep(A_WHILE).await;
    // The failure detector reports that a voter suspects the leader. But that voter's answer to the poll does not.
    world.suspect(&[ME, THIRD]);
    tokio::time::sleep(A_WHILE).await;
    assert_eq!(world.term(), 1);
    assert!(
        world.group.replica.is_dead(LEADER),
        "requests wait for a moment"
    );
    world.suspect(&[THIRD]);
    assert!(!world.group.replica.is_dead(LEADER));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_says_that_it_does_not_lead_is_replaced_and_one_that_leads_is_not() {
    let world = World::following().await;
    world.say(THIRD, says(false, &[]));
    world.say(LEADER, says(true, &[]));
    let of_leader = |leads| says(leads, &[]);
    let answer = world.failover.answer(LEADER, &of_leader(true));
    assert_eq!(answer.standings[0].vote, Some(vote(LEADER, 1)));
    tokio::time::sleep(A_WHILE).await;
    assert_eq!(world.term(), 1);
    // The leader has lost its quorum or has restarted, and polls the other voters.
    world.say(LEADER, says(false, &[]));
    world.failover.answer(LEADER, &of_leader(false));
    world.until_led_by(ME).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_has_lost_its_data_and_stays_out_is_replaced() {
    let world = World::following().await;
    world.say(THIRD, says(false, &[]));
    // This voter suspects its leader, and the leader does not answer its poll.
    world.suspect(&[ME, THIRD]);
    tokio::time::sleep(A_WHILE).await;
    assert_eq!(world.term(), 1);
    let out = peer::SurveyMessage {
        stays_out: true,
        ..Default::default()
    };
    world.say(LEADER, out);
    world.report(all_well());
    world.failover.answer(LEADER, &says(false, &[]));
    world.until_led_by(ME).await;
    assert_eq!(world.term(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_not_sent_to_a_dead_leader() {
    let world = World::following().await;
    world.say(THIRD, says(false, &[]));
    world.suspect(&[ME, THIRD]);
    let soon = Instant::now() + Duration::from_millis(50);
    let refused = world.group.propose(group_tests::put(""), soon).await;
    assert!(matches!(refused, Err(GroupError::NoLeader)), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_reaches_no_quorum_refuses_until_it_does_again() {
    let world = World::leading().await;
    world.write().await;
    // The failure detector suspects all peers, but they still answer Raft heartbeats.
    let all_suspected = Suspicions::new(ME)
        .with_suspicion(ME, LEADER, suspicion())
        .with_suspicion(ME, THIRD, suspicion());
    world.report(all_suspected);
    tokio::time::sleep(A_WHILE).await;
    assert!(!world.group.elector().is_powerless());
    world.others.deaf.store(true, Ordering::Relaxed);
    scripted::until("loss of the quorum", || {
        world.group.elector().is_powerless()
    })
    .await;
    let last = world.group.status().last_log_index;
    // The error must be the same for every deadline.
    for millis in 0..30 {
        let soon = Instant::now() + Duration::from_millis(millis);
        let refused = world.group.propose(group_tests::put(""), soon).await;
        assert!(matches!(refused, Err(GroupError::NoLeader)), "{refused:?}");
    }
    assert_eq!(world.group.status().last_log_index, last);
    world.report(Suspicions::new(ME));
    scripted::until("return of the quorum", || {
        !world.group.elector().is_powerless()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_log_does_not_sync_hands_over_once_a_quorum_is_well() {
    let world = World::leading().await;
    world.write().await;
    let stall = stalled(Part::LogSync, limits::SICK_AFTER);
    let all = Suspicions::new(ME)
        .with_stall(ME, stall)
        .with_stall(LEADER, stall)
        .with_stall(THIRD, stall);
    world.report(all);
    tokio::time::sleep(A_WHILE).await;
    assert!(world.others.transfers.lock().is_empty(), "all are sick");
    let some = Suspicions::new(ME)
        .with_stall(ME, stall)
        .with_stall(LEADER, stall)
        .with_report(THIRD, 3);
    world.report(some);
    tokio::time::sleep(2 * A_WHILE).await;
    assert!(
        world.others.transfers.lock().is_empty(),
        "no quorum could sync its votes"
    );
    world.report(all_well().with_stall(ME, stall));
    scripted::until("transfer", || !world.others.transfers.lock().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_that_waits_for_others_is_dropped_when_its_reason_has_passed() {
    let stall = stalled(Part::EventLoop, limits::SICK_AFTER);
    let only_me = all_well().with_stall(ME, stall);
    let all = only_me.clone().with_stall(LEADER, stall);
    for later in [all_well(), all.with_stall(THIRD, stall)] {
        let world = World::leading().await;
        world.write().await;
        let places = u32::try_from(limits::HAND_OVERS_MAX).unwrap();
        let taken = world.failover.hand_overs.acquire_many(places).await;
        world.report(only_me.clone());
        let waits = || world.group.elector().state() == "preparing";
        scripted::until("transfer that waits", waits).await;
        world.report(later);
        drop(taken);
        tokio::time::sleep(A_WHILE).await;
        assert!(world.others.transfers.lock().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_node_to_recover_from_a_shared_stall_is_degraded_only_if_its_stall_goes_on() {
    let world = World::leading().await;
    let stall = stalled(Part::LogSync, limits::SICK_AFTER);
    let only_me = all_well().with_stall(ME, stall);
    let all = only_me.clone().with_stall(LEADER, stall);
    world.report(all.with_stall(THIRD, stall));
    tokio::time::sleep(A_WHILE).await;
    assert!(!world.group.is_degraded(), "no other node would do better");

    let recovered = Instant::now();
    world.report(only_me);
    world.group.until_degraded().await;
    assert!(recovered.elapsed() >= limits::STALL_REMEMBERED / 4);
    let read = world.group.linearizable(group_tests::late()).await;
    assert!(read.unwrap_err().to_string().contains("degraded"));

    world.report(all_well());
    scripted::until("recovery", || !world.group.is_degraded()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_full_disk_hands_over_to_a_voter_that_is_no_arbiter() {
    let world = World::leading().await;
    world
        .group
        .elector()
        .set_preferences(vec![ME, LEADER, THIRD], vec![LEADER]);
    world.write().await;
    let full = Space { free: 0, total: 1 };
    world
        .group
        .raft()
        .disk_space()
        .record_measurement(&[full], 1);
    scripted::until("transfer", || *world.others.transfers.lock() == [THIRD]).await;
}

/// Otherwise, a later leader on this node could refuse writes for a disk that has long had space again.
#[tokio::test(flavor = "multi_thread")]
async fn a_peers_full_disk_counts_only_while_this_node_leads_that_peer() {
    let world = World::leading().await;
    // An answer would report free space.
    world.others.deaf.store(true, Ordering::Relaxed);
    world.others.drop_entries.store(true, Ordering::Relaxed);
    let disk_space = world.group.raft().disk_space();
    let no_member = 4;
    scripted::until("report that stays", || {
        disk_space.peer_is_short(THIRD, true);
        disk_space.peer_is_short(no_member, true);
        world.failover.check(&Event::Tick);
        disk_space.short_peers() == [THIRD].into()
    })
    .await;

    world.hear(LEADER, world.term() + 1).await;
    disk_space.peer_is_short(THIRD, true);
    world.failover.check(&Event::Tick);
    assert!(disk_space.short_peers().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_peer_tells_of_its_weaknesses_lowers_its_fitness() {
    let world = World::leading().await;
    world.report(all_well());
    let condition = Some(peer::Condition {
        short_of_space: Some(true),
        gave_way_in: vec![GROUP],
        ..Default::default()
    });
    let told = peer::SurveyMessage {
        condition,
        ..Default::default()
    };
    world.failover.answer(THIRD, &told);
    world.failover.check(&Event::Tick);
    assert!(!world.group.elector().view().fitness(THIRD).is_trusted);
    let refused = world.group.elector().hand_over(Some(THIRD), Instant::now());
    let error = refused.await.unwrap_err().to_string();
    assert!(error.contains("full disk"), "{error}");
}
