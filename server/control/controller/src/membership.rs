//! Changes the members of the cluster for operators and for nodes that join. Any node serves these requests.
//!
//! ```text
//!   read the roster ─▶ apply a rule of `members::changes` ─▶ check health and quorums ─▶ compare and write
//!         ▲                                                                                │ another was faster
//!         └────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! A request only records what is wanted. The placement controller then moves the replicas, and checks the quorums
//! again before each step. The write needs a quorum of the system group, so a minority changes nothing.

mod error;
mod overview;
#[cfg(test)]
mod simulation;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::NodeId;
use holdfast_proto::v1::{ClusterEvent, JoinRequest, JoinResponse, Member, MemberState, Roster};

pub use self::error::MembershipError;
use self::overview::Overview;
use crate::{limits, placement::reports::Reports};
use holdfast_keyspace::{
    ChangeError, Registry,
    events::Kind,
    placement_history,
    roster::{
        changes::{self, Admission, RuleError},
        features,
    },
};

/// The operations on the members of a cluster.
pub struct Membership {
    /// The name of the cluster.
    pub cluster_name: String,
    /// The id that its nodes send with each message.
    pub founding_id: u64,
    /// Its records.
    pub registry: Arc<Registry>,
    /// The view of its nodes and keyspaces.
    pub placement: Arc<Reports>,
}

/// A roster that is being changed, and the record that it came from.
struct Draft {
    roster: Roster,
    read: (Roster, i64),
}

impl Membership {
    /// Gives a starting node its member id. `answers_for` tells whether the node answers at the address of a member.
    pub async fn join(
        &self,
        request: &JoinRequest,
        answers_for: &(dyn Fn(NodeId) -> bool + Sync),
        deadline: Instant,
    ) -> Result<JoinResponse, MembershipError> {
        if request.cluster_name != self.cluster_name {
            return Err(MembershipError::OtherCluster(self.cluster_name.clone()));
        }
        let answer = |member_id, roster| JoinResponse {
            member_id,
            founding_id: self.founding_id,
            roster: Some(roster),
            ..JoinResponse::default()
        };
        // A member that only waits for its peers gets its answer without a quorum.
        let mut known = (*self.registry.members.now()).clone();
        if changes::admit(&mut known, request, self.founding_id) == Ok(Admission::NotNeeded) {
            return Ok(answer(0, known));
        }
        loop {
            let mut draft = self.draft(deadline).await?;
            let (id, text) = match changes::admit(&mut draft.roster, request, self.founding_id)? {
                Admission::NotNeeded => return Ok(answer(0, draft.roster)),
                Admission::Repeated(id) => return Ok(answer(id, draft.roster)),
                Admission::Joined(id) => (id, format!("joined as member {id}")),
                Admission::Replaces { old, new } => {
                    let url = |id| draft.roster.member(id).map(|member| &member.peer_url);
                    match self.check_replaceable(old).await {
                        // Two machines claim one name. Waiting would let one win when the other restarts.
                        Err(MembershipError::StillUp(id)) if url(old) != url(new) => {
                            return Err(RuleError::Taken { what: "name", id }.into());
                        }
                        checked => checked?,
                    }
                    if !answers_for(old) {
                        return Err(MembershipError::NotAtAddress(old));
                    }
                    let reason = request.former.as_ref().map(|former| former.reason.as_str());
                    let reason =
                        reason.unwrap_or("it started with --join and an empty data directory");
                    (
                        new,
                        format!("joined again as member {new}, in place of member {old}: {reason}"),
                    )
                }
            };
            if let Some(roster) = self.commit(draft, id, &text, deadline).await? {
                return Ok(answer(id, roster));
            }
        }
    }

    /// The old id may still be needed if a keyspace does not work without it. Then a person must decide.
    async fn check_replaceable(&self, old: NodeId) -> Result<(), MembershipError> {
        if let Some(left) = self.registry.paused_for() {
            return Err(MembershipError::Paused(left.as_secs()));
        }
        let overview = Overview::take(self).await?;
        if overview.is_up(old) {
            return Err(MembershipError::StillUp(old));
        }
        let needed = overview.leaderless_with(old);
        let needed = needed.or_else(|| overview.without_quorum_but_for(old));
        needed.map_or(Ok(()), |keyspace| {
            Err(MembershipError::Leaderless(keyspace.to_owned()))
        })
    }

    /// Reserves an id for the node that will join with this peer URL.
    pub async fn add(
        &self,
        name: &str,
        peer_url: &str,
        state: MemberState,
        deadline: Instant,
    ) -> Result<Member, MembershipError> {
        loop {
            let mut draft = self.draft(deadline).await?;
            let id = changes::reserve(&mut draft.roster, name, peer_url, state)?;
            let text = format!("an operator reserved member id {id} for {peer_url}");
            if let Some(roster) = self.commit(draft, id, &text, deadline).await? {
                return Ok(roster.member(id).cloned().ok_or(RuleError::NotFound(id))?);
            }
        }
    }

    /// Drains or removes a member, or makes it active. Without `force`, no keyspace may lose a working voter.
    pub async fn set_state(
        &self,
        id: NodeId,
        state: MemberState,
        force: bool,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let action = match state {
            MemberState::Active => "may hold replicas",
            MemberState::Learner | MemberState::Draining => "is to be drained",
            MemberState::Leaving | MemberState::Replaced => "is to leave",
        };
        loop {
            let mut draft = self.draft(deadline).await?;
            changes::set_state(&mut draft.roster, id, state)?;
            if draft.roster == draft.read.0 {
                return Ok(());
            }
            if state != MemberState::Active {
                Overview::take(self).await?.check_can_go(id, force)?;
            }
            let text = format!("member {id} {action}: an operator asked for it");
            if self.commit(draft, id, &text, deadline).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Lets a member that was added as a learner hold replicas, if it has caught up.
    pub async fn promote(&self, id: NodeId, deadline: Instant) -> Result<(), MembershipError> {
        let roster = self.draft(deadline).await?.roster;
        if roster.member(id).ok_or(RuleError::NotFound(id))?.state() != MemberState::Learner {
            return Err(MembershipError::NoLearner(id));
        }
        if !Overview::take(self).await?.follows_system(id) {
            return Err(MembershipError::Behind(id));
        }
        self.set_state(id, MemberState::Active, false, deadline)
            .await
    }

    /// Changes the name, zone or URLs of a member.
    pub async fn update(
        &self,
        id: NodeId,
        change: impl Fn(&mut Member),
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        loop {
            let mut draft = self.draft(deadline).await?;
            changes::update(&mut draft.roster, id, &change)?;
            if draft.roster == draft.read.0 {
                return Ok(());
            }
            let member = draft.roster.member(id).ok_or(RuleError::NotFound(id))?;
            let Member {
                zone,
                peer_url,
                client_url,
                ..
            } = member;
            let text = format!("member {id} is now in zone {zone}, at {peer_url} and {client_url}");
            if self.commit(draft, id, &text, deadline).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Enables features that all members know. `initial` becomes the record of the members if there is none.
    pub async fn enable(
        &self,
        names: &[String],
        initial: &Roster,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        loop {
            let record = self.registry.read(deadline).await?.roster.clone();
            let (mut roster, revision) = record.unwrap_or_else(|| (initial.clone(), 0));
            let new = names.iter().filter(|name| !roster.has_feature(name));
            let new: Vec<String> = new.cloned().collect();
            roster.features.extend_from_slice(&new);
            let is_enabled = new.is_empty() && revision != 0;
            if is_enabled
                || self
                    .registry
                    .write_roster(roster, revision, deadline)
                    .await?
            {
                for name in new {
                    self.registry
                        .events
                        .record(Kind::Feature, name, "an operator enabled it");
                }
                return Ok(());
            }
        }
    }

    /// Stops automatic actions for some time. No time resumes them.
    pub async fn pause(&self, time: Duration, deadline: Instant) -> Result<(), MembershipError> {
        if time > limits::PAUSE_MAX {
            return Err(MembershipError::PauseTooLong);
        }
        self.registry.pause(time, deadline).await?;
        let text = if time.is_zero() {
            "an operator resumed automatic actions".to_owned()
        } else {
            format!(
                "an operator paused automatic actions for {} s",
                time.as_secs()
            )
        };
        tracing::info!("{text}");
        self.registry
            .events
            .record(Kind::Autopilot, "cluster", text);
        Ok(())
    }

    /// The events since a time, oldest first, with the decisions of placement.
    pub fn events(&self, since_ms: u64) -> Result<Vec<ClusterEvent>, MembershipError> {
        let system = self.registry.system().ok_or(ChangeError::NotRunning)?;
        let mut events = self.registry.known_events().map_err(ChangeError::from)?;
        let decisions = placement_history::list(&system, None).map_err(ChangeError::from)?;
        events.extend(decisions.into_iter().map(|record| {
            let mut text = format!("{}: {}", record.action, record.reason);
            if !record.failed_because.is_empty() {
                text = format!("{text}; failed: {}", record.failed_because);
            }
            ClusterEvent {
                at_ms: record.at_ms,
                node_id: 0,
                kind: Kind::Placement.name().to_owned(),
                subject: record.keyspace,
                text,
            }
        }));
        events.retain(|event| event.at_ms >= since_ms);
        events.sort_by_key(|event| event.at_ms);
        Ok(events)
    }

    async fn draft(&self, deadline: Instant) -> Result<Draft, MembershipError> {
        let mut contents = self.registry.read(deadline).await?;
        if contents.roster.is_none() {
            let initial = self.registry.members.now();
            if !initial.has_feature(features::MEMBERS) {
                return Err(MembershipError::NotEnabled);
            }
            // The cluster is so young that its controller has not written the record yet.
            self.registry
                .write_roster((*initial).clone(), 0, deadline)
                .await?;
            contents = self.registry.read(deadline).await?;
        }
        let read = contents.roster.clone().ok_or(MembershipError::NotEnabled)?;
        Ok(Draft {
            roster: read.0.clone(),
            read,
        })
    }

    /// Writes a draft and records what happened to member `id`. Returns `None` if another change was faster.
    async fn commit(
        &self,
        draft: Draft,
        id: NodeId,
        text: &str,
        deadline: Instant,
    ) -> Result<Option<Roster>, MembershipError> {
        let Draft { mut roster, read } = draft;
        if !self
            .registry
            .write_roster(roster.clone(), read.1, deadline)
            .await?
        {
            return Ok(None);
        }
        roster.version += 1;
        let name = roster.member(id).map(|member| member.name.clone());
        let name = name
            .filter(|name| !name.is_empty())
            .unwrap_or_else(|| changes::default_name(id));
        tracing::info!(name, "{text}");
        self.registry.events.record(Kind::Member, name, text);
        Ok(Some(roster))
    }
}
