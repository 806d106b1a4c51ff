//! Learns which node leads each group, and whether a quorum follows it.
//!
//! One request covers all groups of a peer, so idle groups cause no requests of their own.
//!
//! ```text
//!   every peer ── which do you lead? ──▶ groups, with the age of their quorum's last answer
//!   this node's own groups ─────────────▶ the same, without a request
//!                                          ├─▶ Group::led: health, `holdfastctl status`, the log
//!                                          ├─▶ Group::learn_read_index: the age of serializable reads
//!                                          └─▶ LeaderCache: where to forward requests; alarms
//! ```
//!
//! The leader's heartbeats keep the quorum's last answer recent, so no other node needs to ask the followers. The answer
//! also says how much of this node's data has reached the peer (`bulk.rs`).

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use holdfast_consensus::raft::NodeId;
use holdfast_keyspace::Keyspaces;
use holdfast_proto::peer;
use tokio::time::{MissedTickBehavior, interval};

use super::GrpcTransport;
use crate::limits;

/// Lists the groups that this node leads, as the answer to a peer's poll.
pub(super) fn led_here(keyspaces: &Keyspaces) -> peer::LeadingResponse {
    let groups = keyspaces.all().into_iter().filter_map(|group| {
        let age = group.raft().quorum_age()?.as_millis();
        let read = group.raft().past_read_index().and_then(|read| {
            // Round the age up: writes acknowledged after that time may be beyond the index.
            let age = u32::try_from(read.age.as_millis() + 1).ok()?;
            Some((read.index, age))
        });
        let (read_index, read_index_age_ms) = read.unwrap_or_default();
        Some(peer::Led {
            group_id: group.id(),
            quorum_age_ms: u32::try_from(age).unwrap_or(u32::MAX),
            committed_index: group.raft().committed_index(),
            read_index,
            read_index_age_ms,
            alarms: Some(group.led_alarms()).filter(|it| *it != peer::LedAlarms::default()),
        })
    });
    peer::LeadingResponse {
        groups: groups.collect(),
        arrived: None,
    }
}

/// Polls all nodes for the groups that they lead, and updates the local groups. Never returns.
pub fn follow(
    me: NodeId,
    transport: Arc<GrpcTransport>,
    keyspaces: Arc<Keyspaces>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let others =
            transport.for_each_peer::<(), _>(|peer| follow_one(peer.id, &transport, &keyspaces));
        tokio::join!(look_here(me, &keyspaces), others);
    })
}

async fn look_here(me: NodeId, keyspaces: &Keyspaces) {
    let mut ticks = ticks();
    loop {
        ticks.tick().await;
        for group in keyspaces.all() {
            group.leader_polled();
            group.learn_own_read_index();
            if let Some(age) = group.raft().quorum_age()
                && let Some(acked) = Instant::now().checked_sub(age)
            {
                group.led(me, acked, group.raft().committed_index());
            }
        }
    }
}

/// Polls one peer. Each peer has its own loop, so a silent peer does not delay the others.
async fn follow_one(peer: NodeId, transport: &GrpcTransport, keyspaces: &Keyspaces) -> Option<()> {
    let mut ticks = ticks();
    loop {
        ticks.tick().await;
        let asked = Instant::now();
        // The `reachability` module logs why a peer does not answer.
        let Ok(answer) = transport.leading(peer).await else {
            continue;
        };
        let Some(answer) = answer else {
            // A peer of an older version can prove its leadership only by answering a read.
            for group in keyspaces.all() {
                group.probe_leader(peer);
            }
            continue;
        };
        keyspaces.led.record_alarms(peer, &answer.groups);
        let mut led_there = HashMap::new();
        for led in answer.groups {
            let ago = |ms: u32| asked.checked_sub(Duration::from_millis(ms.into()));
            let acked = ago(led.quorum_age_ms);
            led_there.extend(acked.map(|acked| (led.group_id, acked)));
            let Some(group) = keyspaces.by_id(led.group_id) else {
                continue;
            };
            if let Some(acked) = acked {
                group.led(peer, acked, led.committed_index);
            }
            if led.read_index > 0
                && let Some(at) = ago(led.read_index_age_ms)
            {
                group.learn_read_index(led.read_index, at);
            }
        }
        keyspaces.led.record(peer, led_there);
    }
}

fn ticks() -> tokio::time::Interval {
    let mut ticks = interval(limits::LEADERS_ASKED_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
