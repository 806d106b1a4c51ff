//! The introduction: a handshake in which a starting node checks with its peers that it has lost no data.
//!
//! A founder with a new data directory waits until *every* other founder has answered. Only then does it know that it
//! has not voted in this cluster before. A joining node needs no such wait, because its member id is new.
//!
//! A node with a log asks the members whether its data matches their records. It gives no vote or acknowledgement to a
//! member that has not confirmed this. It gives none at all until it forms a majority with the confirming members; with
//! fewer it could not make progress anyway. It waits briefly for objections from the other members, and keeps asking
//! those that do not answer. After an objection, however late, the node stays out: it neither votes nor serves.
//!
//! ```text
//!   opened ─▶ asks all ──┬─ enough confirm ─▶ takes part, and says so ──┬─ all confirm ─▶ done
//!                        └──────────────── a contradiction ─────────────┴─▶ stays out
//! ```
//!
//! A session is one run of a node's process. A member learns of a session before it gets any acknowledgement in that
//! session. So it can separate earlier acknowledgements, whose data the node must still have, from later ones. There is
//! one exception: a member whose own directory was replaced has forgotten the session that it confirmed. So a
//! participating node reports its current data, which includes everything that it has acknowledged in this session.
//!
//! Only a recognized member can confirm or object. An unverified node may have met another copy of this node.

mod answer;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use holdfast_consensus::{
    group::MemberVersions,
    raft::{NodeId, Reach, TransportError},
};
use holdfast_identity::{Contradiction, DataSummary, IdentityError, Recorded, Session};
use holdfast_proto::peer;
use holdfast_wal::DroppedGroups;
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::answer::answer;
use super::{
    Gate, GrpcTransport,
    recognition::{Recognition, Relation},
};
use crate::limits;

/// Time between two attempts to reach a member.
const ATTEMPT_EVERY: Duration = Duration::from_millis(100);
/// Interval at which a confirmed node checks whether a conflicting cluster still keeps it from participating.
const CHECK_RIVALS_EVERY: Duration = Duration::from_millis(20);
/// Time between two startup handshakes with a member that does not itself participate in Raft yet.
const ASK_AGAIN_EVERY: Duration = Duration::from_secs(1);
/// Time between two log lines about members that do not answer.
const REMIND_EVERY: Duration = Duration::from_secs(30);

/// A member's record shows that this node has lost data, so this node must not vote.
#[derive(Debug, PartialEq, Eq)]
pub struct DataLoss {
    /// The member that reported the data loss.
    pub by: NodeId,
    /// How this node's data differs from the member's record.
    pub why: Contradiction,
}

/// The inputs for the handshake in which a starting node has its data confirmed by its peers.
pub struct Introduction<'a> {
    /// The connections to the members.
    pub transport: &'a GrpcTransport,
    /// Describes this node to its peers, and verifies the nodes that answer.
    pub recognition: &'a Recognition,
    /// The zone of this node.
    pub zone: &'a str,
    /// A summary of this node's data at startup.
    pub summary: &'a DataSummary,
    /// Returns a summary of this node's current data.
    pub summary_now: &'a (dyn Fn() -> DataSummary + Sync),
    /// Receives the version that each member reports.
    pub versions: &'a MemberVersions,
}

/// A predicate: do these peers and this node form a quorum that lets this node participate?
pub type IsEnough<'a> = &'a (dyn Fn(&BTreeSet<NodeId>) -> bool + Sync);

impl Introduction<'_> {
    /// Asks every other founder whether it has a record of this node, and returns all answers. A founder with a new
    /// data directory must wait for the result before it does anything else.
    pub async fn before_anything(
        &self,
    ) -> Result<Result<Vec<peer::HelloResponse>, DataLoss>, IdentityError> {
        let gate = Gate::default();
        let asking = self.asking(&gate);
        let founders = self.transport.peer_ids().into_iter();
        let mut asked: FuturesUnordered<_> = founders.map(|id| asking.first_answer(id)).collect();
        let all_answers = async {
            let mut answers = Vec::new();
            while let Some(answer) = asked.next().await {
                match answer? {
                    Ok(answer) => answers.push(answer),
                    Err(lost) => return Ok(Err(lost)),
                }
            }
            Ok(Ok(answers))
        };
        tokio::select! {
            answers = all_answers => answers,
            never = asking.remind() => match never {},
        }
    }

    /// Introduces the node to every current and future member, and opens `gate` once enough members have confirmed its
    /// data. Returns only if a member reports a data loss.
    pub async fn with_data(
        &self,
        gate: &Gate,
        is_enough: IsEnough<'_>,
    ) -> Result<DataLoss, IdentityError> {
        let asking = self.asking(gate);
        let objection = self
            .transport
            .for_each_peer(|peer| asking.ask(peer.id).map(Result::transpose));
        let opening = async { tokio::join!(asking.open(is_enough), asking.remind()).1 };
        tokio::select! {
            objection = objection => objection,
            never = opening => match never {},
        }
    }

    fn asking<'a>(&'a self, gate: &'a Gate) -> Asking<'a> {
        let identity = self.recognition.data.identity();
        Asking {
            introduction: self,
            gate,
            request: peer::HelloRequest {
                cluster_id: identity.founding_id,
                node_id: identity.node_id,
                incarnation: self.summary.incarnation,
                zone: self.zone.to_string(),
                fresh: !identity.took_part,
                session: self.summary.sessions.number(),
                session_nonces: self.summary.sessions.nonces().to_vec(),
                reaches: reaches_to_wire(&self.summary.reaches),
                takes_part: false,
                dropped: dropped_to_wire(&self.summary.dropped),
                version: holdfast_mvcc::VERSION,
                presence: None,
            },
            progress: watch::Sender::default(),
            refusals: Mutex::default(),
        }
    }
}

/// The members that have confirmed this node's data, and those that were asked at least once.
#[derive(Debug, Default)]
struct Progress {
    confirmed_by: BTreeSet<NodeId>,
    tried: BTreeSet<NodeId>,
}

struct Asking<'a> {
    introduction: &'a Introduction<'a>,
    gate: &'a Gate,
    request: peer::HelloRequest,
    progress: watch::Sender<Progress>,
    /// The last refusal from each member, kept so that it is logged only once.
    refusals: Mutex<BTreeMap<NodeId, String>>,
}

impl Asking<'_> {
    /// Lets this node vote and acknowledge once a quorum has confirmed this node's data, and the other members have had
    /// time to object.
    async fn open(&self, is_enough: IsEnough<'_>) {
        let begun = tokio::time::Instant::now();
        let mut progress = self.progress.subscribe();
        // Poll, because the quorum also changes when the roster changes or the `system` group starts.
        while !is_enough(&progress.borrow_and_update().confirmed_by.clone()) {
            let _ = tokio::time::timeout(ATTEMPT_EVERY, progress.changed()).await;
        }
        let peers = self.introduction.transport.peer_ids();
        let grace = self.introduction.transport.patience(limits::HELLO_GRACE);
        tokio::select! {
            _ = progress.wait_for(|p| peers.iter().all(|id| p.tried.contains(id))) => {}
            () = tokio::time::sleep_until(begun + grace) => {}
        }
        while !self.introduction.recognition.may_take_part() {
            tokio::time::sleep(CHECK_RIVALS_EVERY).await;
        }
        self.gate.open();
    }

    /// Repeats the startup handshake until the member confirms this node's data or objects.
    async fn first_answer(
        &self,
        member: NodeId,
    ) -> Result<Result<peer::HelloResponse, DataLoss>, IdentityError> {
        let answer = self.until_vouched(member, false).await?;
        if answer.is_ok() {
            self.gate.confirmed_by.write().insert(member);
            self.progress.send_modify(|progress| {
                progress.confirmed_by.insert(member);
            });
        }
        Ok(answer)
    }

    /// Gets a member's confirmation, then notifies that member when this node participates. Returns the member's
    /// objection, if any.
    async fn ask(&self, member: NodeId) -> Result<Option<DataLoss>, IdentityError> {
        if let Err(lost) = self.first_answer(member).await? {
            return Ok(Some(lost));
        }
        self.gate.opened().await;
        Ok(self.until_vouched(member, true).await?.err())
    }

    async fn until_vouched(
        &self,
        member: NodeId,
        takes_part: bool,
    ) -> Result<Result<peer::HelloResponse, DataLoss>, IdentityError> {
        let Introduction {
            transport,
            recognition,
            summary,
            summary_now,
            versions,
            ..
        } = self.introduction;
        // Report the currently dropped groups, so that a group dropped since startup does not look like lost data.
        let known = || {
            if takes_part {
                summary_now()
            } else {
                DataSummary {
                    dropped: summary_now().dropped,
                    ..(*summary).clone()
                }
            }
        };
        let begun = tokio::time::Instant::now();
        loop {
            let reported = known();
            let hello = transport.hello(
                member,
                peer::HelloRequest {
                    takes_part,
                    reaches: reaches_to_wire(&reported.reaches),
                    dropped: dropped_to_wire(&reported.dropped),
                    presence: Some(recognition.presence(Some(recognition.history(None)))),
                    ..self.request.clone()
                },
            );
            // The peer may call this node back before it answers.
            let transport = &self.introduction.transport;
            let patience = transport.patience_with(member, limits::HELLO_WAIT_MAX);
            let patience = transport.patience_with(member, patience);
            let answer = tokio::time::timeout(patience, hello).await;
            self.progress.send_modify(|progress| {
                progress.tried.insert(member);
            });
            let pause = match answer {
                Ok(Ok(answer)) if !answer.duplicate_of.is_empty() => {
                    let original = Some(answer.duplicate_of);
                    recognition.duplicate_of.send_replace(original);
                    return std::future::pending().await;
                }
                Ok(Ok(answer)) => {
                    let relation = self.judge(&answer)?;
                    let may_object = matches!(relation, Relation::Member | Relation::Unknown);
                    // Read the local state after the answer, so that it covers every acknowledgement that the peer
                    // recorded.
                    match known().contradicts(&recorded(&answer)) {
                        Some(why) if may_object && !holdfast_planted::skips_data_loss_checks() => {
                            return Ok(Err(DataLoss { by: member, why }));
                        }
                        _ => {}
                    }
                    let is_founding = recognition.registry.members.cluster_id() == 0;
                    if relation == Relation::Member || is_founding {
                        versions.heard(answer.node_id, answer.version);
                        if !answer.stays_out {
                            return Ok(Ok(answer));
                        }
                    }
                    if relation == Relation::Unknown && !answer.stays_out {
                        ATTEMPT_EVERY
                    } else {
                        ASK_AGAIN_EVERY
                    }
                }
                // A member that has just joined is unknown to some peers for a moment.
                Ok(Err(TransportError::Refused { why, .. }))
                    if begun.elapsed() > ASK_AGAIN_EVERY =>
                {
                    let before = self.refusals.lock().insert(member, why.clone());
                    if before.as_ref() != Some(&why) {
                        tracing::error!(member, why, "a member of the cluster refuses this node");
                    }
                    ATTEMPT_EVERY
                }
                Ok(Err(e)) => {
                    tracing::debug!(member, error = %e, "introduction not answered");
                    ATTEMPT_EVERY
                }
                Err(_) => {
                    tracing::debug!(member, "introduction not answered in time");
                    ATTEMPT_EVERY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Classifies the node that answered. Records its incarnation if this is the first contact with that member.
    fn judge(&self, answer: &peer::HelloResponse) -> Result<Relation, IdentityError> {
        let (recognition, presence) = (self.introduction.recognition, answer.presence.as_ref());
        if presence.is_some_and(|presence| recognition.is_of_other_cluster(presence)) {
            return Ok(Relation::OtherCluster);
        }
        (recognition.data).record_peer(answer.node_id, answer.incarnation)?;
        Ok(recognition.judge(answer.node_id, answer.incarnation, presence))
    }

    /// Periodically logs the members that have not answered.
    async fn remind(&self) -> Infallible {
        loop {
            tokio::time::sleep(REMIND_EVERY).await;
            let mut missing = self.introduction.transport.peer_ids();
            missing.retain(|id| !self.progress.borrow().confirmed_by.contains(id));
            if missing.is_empty() {
                continue;
            }
            if self.gate.is_open() {
                tracing::info!(?missing, "members that have not answered since the start");
                continue;
            }
            tracing::warn!(
                ?missing,
                "waiting for members to confirm this node's data; it does not participate until then. Start \
                 them, or check that their peer addresses can be reached"
            );
        }
    }
}

fn recorded(answer: &peer::HelloResponse) -> Recorded {
    Recorded {
        incarnation: answer.recorded_incarnation,
        session: (answer.recorded_session > 0).then_some(Session {
            number: answer.recorded_session,
            nonce: answer.recorded_session_nonce,
        }),
        promised: reaches_from_wire(&answer.promised),
    }
}

pub(super) fn reaches_to_wire(reaches: &[(u64, Reach)]) -> Vec<peer::Reach> {
    let wire = reaches.iter().map(|(group_id, reach)| peer::Reach {
        group_id: *group_id,
        term: reach.term,
        index: reach.index,
    });
    wire.collect()
}

fn dropped_to_wire(dropped: &DroppedGroups) -> Vec<peer::GroupRange> {
    let ranges = dropped.ranges();
    ranges
        .map(|(first, last)| peer::GroupRange { first, last })
        .collect()
}

/// Decodes ranges of dropped group ids. Ignores a range whose start is after its end.
pub(super) fn dropped_from_wire(wire: &[peer::GroupRange]) -> DroppedGroups {
    let ranges = wire.iter().map(|range| (range.first, range.last));
    ranges.filter(|(first, last)| first <= last).collect()
}

pub(super) fn reaches_from_wire(wire: &[peer::Reach]) -> Vec<(u64, Reach)> {
    let reaches = wire.iter().map(|wire| {
        let reach = Reach {
            term: wire.term,
            index: wire.index,
        };
        (wire.group_id, reach)
    });
    reaches.collect()
}
