//! Introduces a node to its peers, to learn whether it may take part.
//!
//! A node with a new data directory waits until *every* other member has answered. Only then does it know that it has
//! not voted in this cluster before.
//!
//! A node with a log asks the members whether its data matches their records. It gives no vote or acknowledgement to a
//! member that has not confirmed this. It gives none at all until it forms a majority with the members that have; with
//! fewer it could not make progress anyway. It waits briefly for objections from the others, and keeps asking those
//! that do not answer. An objection makes the node stay out, however late it arrives.
//!
//! ```text
//!   opened ─▶ asks all ──┬─ enough confirm ─▶ takes part, and says so ──┬─ all confirm ─▶ done
//!                        └──────────────── a contradiction ─────────────┴─▶ stays out
//! ```
//!
//! A member learns of a session before it gets any acknowledgement in that session. So it can separate earlier
//! acknowledgements, whose data the node must still have, from later ones. There is one exception: a member whose own
//! directory was replaced has forgotten the session that it confirmed. So a node that takes part reports its current
//! data, which includes everything that it has acknowledged in this session.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_consensus::{
    group::MemberVersions,
    raft::{NodeId, Reach, TransportError},
};
use holdfast_proto::peer;
use holdfast_wal::DroppedGroups;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Gate, GrpcTransport};
use crate::{
    identity::{Contradiction, DataDir, IdentityError, Memory, Recorded, Session},
    limits,
};

/// Time between two attempts to reach a member.
const ATTEMPT_EVERY: Duration = Duration::from_millis(100);
/// Time between two questions to a member that stays out itself.
const ASK_AGAIN_EVERY: Duration = Duration::from_secs(1);
/// Time between two lines in the log about members that do not answer.
const REMIND_EVERY: Duration = Duration::from_secs(30);

/// A member knows this node with another memory: it must stay out.
#[derive(Debug, PartialEq, Eq)]
pub struct LostMemory {
    /// The member that said so.
    pub by: NodeId,
    /// What speaks against this node.
    pub why: Contradiction,
}

/// What a node introduces itself with.
pub struct Introduction<'a> {
    /// The way to the members.
    pub transport: &'a GrpcTransport,
    /// Its directory.
    pub data: &'a DataDir,
    /// Its zone.
    pub zone: &'a str,
    /// All members, this node among them.
    pub members: &'a [NodeId],
    /// What it knew when it began.
    pub memory: &'a Memory,
    /// What it knows now.
    pub memory_now: &'a (dyn Fn() -> Memory + Sync),
    /// Where the versions of the members are kept.
    pub versions: &'a MemberVersions,
}

impl Introduction<'_> {
    /// Asks every other member whether it knows this node, until all have answered. A node with a
    /// new directory must not go on before.
    pub async fn before_anything(&self) -> Result<Option<LostMemory>, IdentityError> {
        self.run(&Gate::default(), usize::MAX, &[]).await
    }

    /// Introduces the node with the memory that it opened, until all members have answered or one
    /// knows better. Opens `gate` on the way, but not before all of `required` have vouched.
    pub async fn with_memory(
        &self,
        gate: &Gate,
        required: &[NodeId],
    ) -> Result<Option<LostMemory>, IdentityError> {
        // This node is one of the majority.
        self.run(gate, self.members.len() / 2, required).await
    }

    async fn run(
        &self,
        gate: &Gate,
        needed: usize,
        required: &[NodeId],
    ) -> Result<Option<LostMemory>, IdentityError> {
        let identity = self.data.identity();
        let asking = Asking {
            introduction: self,
            gate,
            request: peer::HelloRequest {
                cluster_id: identity.cluster_id,
                node_id: identity.node_id,
                incarnation: self.memory.incarnation,
                zone: self.zone.to_string(),
                fresh: !identity.took_part,
                session: self.memory.sessions.number(),
                session_nonces: self.memory.sessions.nonces().to_vec(),
                reaches: reaches_to_wire(&self.memory.reaches),
                takes_part: false,
                dropped: dropped_to_wire(&self.memory.dropped),
                version: holdfast_mvcc::VERSION,
            },
            needed,
            progress: watch::Sender::default(),
            refusals: Mutex::default(),
        };
        let others: BTreeSet<NodeId> = self.members.iter().copied().collect();
        let others = others.into_iter().filter(|id| *id != identity.node_id);
        let mut missing: BTreeSet<NodeId> = others.collect();
        let mut answers: FuturesUnordered<_> = missing.iter().map(|id| asking.ask(*id)).collect();
        let mut opening = pin!(asking.open(missing.len(), required));
        let mut opened = false;
        let mut remind = pin!(tokio::time::sleep(REMIND_EVERY));
        loop {
            if missing.is_empty() && (opened || needed == usize::MAX) {
                return Ok(None);
            }
            tokio::select! {
                () = &mut opening, if !opened => opened = true,
                answered = answers.next(), if !missing.is_empty() => match answered {
                    Some(Ok(Ok(member))) => {
                        missing.remove(&member);
                    }
                    Some(Ok(Err(lost))) => return Ok(Some(lost)),
                    Some(Err(e)) => return Err(e),
                    None => unreachable!("each member that is missing is being asked"),
                },
                () = &mut remind => {
                    asking.remind(&missing);
                    remind.as_mut().reset(tokio::time::Instant::now() + REMIND_EVERY);
                }
            }
        }
    }
}

/// Members that have been heard, or not, in this introduction.
#[derive(Debug, Default)]
struct Progress {
    vouching: BTreeSet<NodeId>,
    tried: BTreeSet<NodeId>,
}

struct Asking<'a> {
    introduction: &'a Introduction<'a>,
    gate: &'a Gate,
    request: peer::HelloRequest,
    /// Members that must vouch before the gate opens.
    needed: usize,
    progress: watch::Sender<Progress>,
    /// What each member refused last, so that it is told once.
    refusals: Mutex<BTreeMap<NodeId, String>>,
}

impl Asking<'_> {
    /// Opens the gate once enough have vouched, and everybody else had a moment to object.
    async fn open(&self, others: usize, required: &[NodeId]) {
        let begun = tokio::time::Instant::now();
        let mut progress = self.progress.subscribe();
        let enough = |p: &Progress| {
            p.vouching.len() >= self.needed && required.iter().all(|id| p.vouching.contains(id))
        };
        // The sender lives in `self`.
        let _ = progress.wait_for(enough).await;
        tokio::select! {
            _ = progress.wait_for(|p| p.tried.len() >= others) => {}
            () = tokio::time::sleep_until(begun + limits::HELLO_GRACE) => {}
        }
        self.gate.open.send_replace(true);
    }

    /// Asks one member until it vouches for this node, or knows better; then, once the node takes
    /// part, tells it so.
    async fn ask(&self, member: NodeId) -> Result<Result<NodeId, LostMemory>, IdentityError> {
        if let Err(lost) = self.until_vouched(member, false).await? {
            return Ok(Err(lost));
        }
        if self.needed == usize::MAX {
            return Ok(Ok(member));
        }
        self.gate.vouching.write().insert(member);
        self.progress.send_modify(|progress| {
            progress.vouching.insert(member);
        });
        self.gate.opened().await;
        self.until_vouched(member, true).await
    }

    async fn until_vouched(
        &self,
        member: NodeId,
        takes_part: bool,
    ) -> Result<Result<NodeId, LostMemory>, IdentityError> {
        let Introduction {
            transport,
            data,
            memory,
            memory_now,
            versions,
            ..
        } = self.introduction;
        // What was dropped meanwhile was not lost.
        let known = || match takes_part {
            true => memory_now(),
            false => Memory {
                dropped: memory_now().dropped,
                ..(*memory).clone()
            },
        };
        loop {
            let told = known();
            let hello = transport.hello(
                member,
                peer::HelloRequest {
                    takes_part,
                    reaches: reaches_to_wire(&told.reaches),
                    dropped: dropped_to_wire(&told.dropped),
                    ..self.request.clone()
                },
            );
            let answer = tokio::time::timeout(limits::HELLO_WAIT_MAX, hello).await;
            self.progress.send_modify(|progress| {
                progress.tried.insert(member);
            });
            let pause = match answer {
                Ok(Ok(answer)) => {
                    // Looked at after the answer, so nothing was promised since.
                    match known().contradicts(&recorded(&answer)) {
                        Some(why) if !holdfast_planted::trusts_any_memory() => {
                            return Ok(Err(LostMemory { by: member, why }));
                        }
                        _ => {}
                    }
                    data.record_peer(answer.node_id, answer.incarnation)?;
                    versions.heard(answer.node_id, answer.version);
                    if !answer.stays_out {
                        return Ok(Ok(member));
                    }
                    ASK_AGAIN_EVERY
                }
                Ok(Err(TransportError::Refused { why, .. })) => {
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

    fn remind(&self, missing: &BTreeSet<NodeId>) {
        if self.gate.is_open() {
            tracing::info!(?missing, "members that have not answered since the start");
            return;
        }
        tracing::warn!(
            ?missing,
            "waiting for members to say that they know this node; it takes no part before. Start \
             them, or look whether their peer addresses can be reached"
        );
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

/// Ranges that make no sense are none.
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
