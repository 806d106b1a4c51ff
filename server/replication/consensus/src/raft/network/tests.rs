//! Tests what a leader learns about the logs of its followers.

use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_testing::{until, within_a_minute};
use tokio::sync::watch;

use super::*;
use crate::raft::{
    acked::Broken,
    scripted::{self, AppendAnswers, AppendRequests, Eventual, Script, answered, confirm, put},
};

/// The follower that loses its log.
const FORGETFUL: NodeId = 3;

/// Followers that accept all entries. The log of `FORGETFUL` ends at `known`, and it reports a conflict for requests
/// that begin later.
#[derive(Default)]
struct Followers {
    known: Arc<Mutex<Option<u64>>>,
}

fn conflict_or_confirm(
    known: &mut Option<u64>,
    request: &peer::AppendRequest,
) -> peer::AppendResponse {
    if let Some(before) = request.prev_log_id
        && known.is_none_or(|known| known < before.index)
    {
        return peer::AppendResponse {
            result: Some(peer::append_response::Result::Conflict(before)),
            ..Default::default()
        };
    }
    let last = request.entries.last().map(|entry| entry.index);
    *known = last.max(*known);
    confirm(request)
}

impl Script for Followers {
    fn append(&self, to: NodeId, requests: AppendRequests) -> Eventual<AppendAnswers> {
        let known = self.known.clone();
        answered(requests, move |request| match to {
            FORGETFUL => conflict_or_confirm(&mut known.lock(), request),
            _ => confirm(request),
        })
    }

    fn heartbeat(
        &self,
        to: NodeId,
        request: peer::AppendRequest,
    ) -> Eventual<peer::AppendResponse> {
        match to {
            // This follower answers no heartbeats, so only the append stream reveals its log.
            FORGETFUL => Box::pin(std::future::pending()),
            _ => Box::pin(std::future::ready(Ok(confirm(&request)))),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_follower_that_lost_acknowledged_entries_raises_an_alarm() {
    let followers = Arc::new(Followers::default());
    let (raft, _log, _dir) =
        scripted::leader(followers.clone(), scripted::of_a_lasting_leader()).await;
    for _ in 0..10 {
        within_a_minute("answer", raft.propose(put()))
            .await
            .unwrap();
    }
    let last = raft.status().last_log_index;
    until("confirmation of the last entry", || {
        raft.status().matched.get(&FORGETFUL) == Some(&Some(last))
    })
    .await;
    assert_eq!(raft.lost_acks(), [], "it was empty, and has all now");

    *followers.known.lock() = None;
    let term = raft.status().leadership.term;
    // Ignore the result: with debug assertions, openraft stops when a follower's log shrinks.
    let _ = within_a_minute("answer", raft.propose(put())).await;
    until("alarm", || !raft.lost_acks().is_empty()).await;
    let found = Broken {
        node: FORGETFUL,
        group: 1,
        acked: Reach { term, index: last },
        conflict: last,
    };
    assert_eq!(raft.lost_acks(), [found]);
}

/// The follower that answers a new leader only after its first commit.
const FAR: NodeId = 3;

/// Followers that have the leader's entries up to `end`. They count the requests that bring them nothing new.
#[derive(Default)]
struct Informed {
    end: Mutex<Option<peer::LogId>>,
    searches: Arc<AtomicUsize>,
    has_committed: watch::Sender<bool>,
}

impl Script for Informed {
    fn append(&self, to: NodeId, requests: AppendRequests) -> Eventual<AppendAnswers> {
        let (end, searches) = (*self.end.lock(), self.searches.clone());
        let counts = end.filter(|_| to == FAR);
        let answers = answered(requests, move |request| {
            let before = request.prev_log_id.map_or(0, |id| id.index);
            if counts.is_some_and(|end| before + 16 < end.index) {
                searches.fetch_add(1, Ordering::Relaxed);
            }
            peer::AppendResponse {
                log_end: end,
                ..confirm(request)
            }
        });
        let mut has_committed = self.has_committed.subscribe();
        Box::pin(async move {
            if counts.is_some() {
                has_committed.wait_for(|has| *has).await.unwrap();
            }
            answers.await
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_asks_a_far_follower_once_for_the_end_of_its_log() {
    let followers = Arc::new(Informed::default());
    let (raft, log, _dir) = scripted::leader(followers.clone(), scripted::quiet()).await;
    for _ in 0..400 {
        raft.propose(put()).await.unwrap();
    }
    let holdfast_wal::LogPos { term, index } = log.state().last.unwrap();
    *followers.end.lock() = Some(peer::LogId { term, index });
    let of_other_leader = peer::AppendRequest {
        vote: Some(scripted::vote(2, term + 1)),
        ..Default::default()
    };
    raft.handle_heartbeat(of_other_leader).await.unwrap();
    until("the other leader", || {
        raft.election_state().0.ballot.node == 2
    })
    .await;

    raft.campaign(&raft.election_state().0).await.unwrap();
    until("the first commit", || raft.committed_index() > index).await;
    followers.has_committed.send_replace(true);
    until("the first entry of the new term on all nodes", || {
        let matched = raft.status().matched;
        matched.len() == 3 && matched.values().all(|at| *at > Some(index))
    })
    .await;
    assert_eq!(followers.searches.load(Ordering::Relaxed), 1);
}
