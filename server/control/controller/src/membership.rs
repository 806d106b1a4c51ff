//! Membership, from a request to the voters of each group. This file serves the requests, on any node.
//!
//! The *roster* lists the members. It is one record in `system`. A request only changes that record, and the placement
//! controller then moves the replicas.
//!
//! ```text
//!   operator: add, drain, remove ──┐
//!                                  ├─▶ Membership: apply a rule, check quorums, compare-and-swap
//!   new or wiped node: join ───────┘        │
//!                                           ▼
//!   Members (each node's copy) ◀──── roster in `system` ◀── removes a departed member ──┐
//!      │   ▲ exchanged with peers           │                                           │
//!      │                                    ▼                                           │
//!      ├─▶ identity.json             placement controller (on the leader of `system`) ──┘
//!      └─▶ connections, detector            │ one step at a time per group
//!                                           ▼
//!                                    leader of the group: add a learner ─▶ change the voters ─▶ remove a learner
//! ```
//!
//! In the table, a path starts with its crate under `server/`, and leaves out `src/`.
//!
//! | file | part |
//! | --- | --- |
//! | `admin/membership.rs` | The Membership service, which operators call |
//! | `node/node/admission.rs`, `node/node/standing.rs` | Asks for a member id, as a new node or after a data loss |
//! | `transport/joins.rs`, `transport/trust/proof.rs` | Authorizes and audits a request to join |
//! | `controller/membership.rs`, `controller/membership/overview.rs` | Checks a request and writes the roster |
//! | `controller/membership/departure.rs` | Drains and removals, and their dry run |
//! | `keyspace/roster/changes.rs` | The pure rules: member states, ids, unique names and URLs |
//! | `keyspace/roster.rs` | A node's copy of the roster |
//! | `transport/roster_exchange.rs` | Spreads the roster between nodes, and receives join requests |
//! | `standing/standing.rs` | Decides whether a node may vote, and distinguishes members from other clusters and copies |
//! | `transport/hello.rs`, `identity/records.rs` | Detects at a node's start that it has lost data |
//! | `placement/replacement.rs` | Chooses the next voters when some must go |
//! | `controller/placement/move_replicas.rs` | Performs the steps for a keyspace, in its group and in the registry |
//! | `controller/placement/system.rs` | Adds members to `system`; removes departed ones from it and from the roster |
//! | `controller/placement/votes.rs` | Records when a new member has its votes |
//! | `controller/membership/readiness.rs` | Decides whether the other nodes can rely on this one |
//! | `consensus/group/members.rs` | The leader's check of a step, before Raft performs it |
//! | `keyspace/reconciler.rs` | Starts a node's new replicas, and deletes those that it has left |
//!
//! # Guarantees
//!
//! - A change of the roster needs a quorum of `system`, so a minority changes nothing. The exception is
//!   `holdfast recover`, which makes a new cluster id.
//! - A member id is never reused. A node that has lost data never votes under its old id: it joins with a new one.
//! - A node is not admitted in place of a member that is running, or that a keyspace needs for its quorum.
//! - A drain or removal is refused if a keyspace has lost its quorum, or would. Without `force`, it is also refused if
//!   a working voter has no replacement, or a keyspace would survive less. The voter then stays until it is replaced.
//! - A new replica catches up as a learner before it votes. Voters change only if both the old
//!   and the new voters have a quorum.
//! - An outage never lowers the number of voters. A dead voter is only exchanged for a new one.
//! - A node deletes a replica only after a confirmed leader has said that the node is no longer in the group.
//! - A member leaves the roster only when no group has it. A new controller completes an interrupted change.

mod departure;
mod error;
mod overview;
mod readiness;
#[cfg(test)]
mod simulation;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::NodeId;
use holdfast_proto::v1::{
    ClusterEvent, JoinRequest, JoinResponse, Member, MemberRole, MemberState, Roster,
};

use self::overview::Overview;
pub use self::{error::MembershipError, readiness::Readiness};
use crate::{limits, placement::reports::Reports};
use holdfast_keyspace::{
    ChangeError, Registry,
    events::Kind,
    placement_decisions,
    roster::{
        changes::{self, Admission, RuleError},
        features, healing,
    },
};

/// Serves the requests that list or change the members of the cluster.
pub struct Membership {
    /// The name that a joining node must have as `--cluster-name`.
    pub cluster_name: String,
    /// The hash of the founding configuration, which nodes send with each message.
    pub founding_id: u64,
    /// Stores the roster.
    pub registry: Arc<Registry>,
    /// Observes the nodes and keyspaces for the safety checks.
    pub placement: Arc<Reports>,
    /// The last result of [`Self::check_ready`].
    pub readiness: Readiness,
}

/// A modified roster, with the original and its revision for the compare-and-swap.
struct Draft {
    roster: Roster,
    read: (Roster, i64),
}

/// Checks that a member has the peer URL of a joining node. For a node that names no cluster, this is the only proof
/// that it has reached the right cluster.
fn check_expected(roster: &Roster, request: &JoinRequest) -> Result<(), MembershipError> {
    let url = request.member.as_ref().map_or("", |node| &node.peer_url);
    if roster.members.iter().any(|member| member.is_at(url)) {
        return Ok(());
    }
    Err(MembershipError::NotAdded(url.to_owned()))
}

impl Membership {
    /// Assigns a member id to a joining node. `answers_for` returns whether that node answers at a member's peer URL.
    ///
    /// `may_join` authorizes an admission. It gets the roster that the admission changes, after a linearizable read.
    pub async fn join(
        &self,
        request: &JoinRequest,
        may_join: &(dyn Fn(Admission, &Roster) -> bool + Sync),
        answers_for: &(dyn Fn(NodeId) -> bool + Sync),
        deadline: Instant,
    ) -> Result<JoinResponse, MembershipError> {
        let knows_name = !request.cluster_name.is_empty();
        if knows_name && request.cluster_name != self.cluster_name {
            return Err(MembershipError::OtherCluster(self.cluster_name.clone()));
        }
        let answer = |member_id, roster| JoinResponse {
            member_id,
            founding_id: self.founding_id,
            roster: Some(roster),
            cluster_name: self.cluster_name.clone(),
            ..JoinResponse::default()
        };
        // An existing member that is only waiting for its peers is answered from the local member list, without a
        // quorum.
        let mut known = (*self.registry.members.now()).clone();
        if changes::admit(&mut known, request, self.founding_id) == Ok(Admission::NotNeeded)
            && may_join(Admission::NotNeeded, &known)
        {
            return Ok(answer(0, known));
        }
        loop {
            let mut draft = self.draft(deadline).await?;
            let admission = changes::admit(&mut draft.roster, request, self.founding_id)?;
            if !may_join(admission, &draft.read.0) {
                return Err(MembershipError::NoProof);
            }
            if !knows_name && admission != Admission::NotNeeded {
                check_expected(&draft.read.0, request)?;
            }
            let (id, text) = match admission {
                Admission::NotNeeded => return Ok(answer(0, draft.roster)),
                Admission::Repeated(id) => return Ok(answer(id, draft.roster)),
                Admission::Joined(id) => (id, format!("joined as member {id}")),
                Admission::Replaces { old, new } => {
                    let url = |id| draft.roster.member(id).map(|member| &member.peer_url);
                    match self.check_replaceable(old).await {
                        // Two machines use one name. If the joining node retried, it would replace the other node while
                        // that one restarts.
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

    /// Checks that member `old` may be replaced. If a keyspace has no quorum without it, an operator must decide.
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

    /// Reserves an id for the node that will join with this peer URL. With `must_vote`, it votes even as the second
    /// node of the cluster.
    pub async fn add(
        &self,
        name: &str,
        peer_url: &str,
        (state, role): (MemberState, MemberRole),
        must_vote: bool,
        deadline: Instant,
    ) -> Result<Member, MembershipError> {
        loop {
            let mut draft = self.draft(deadline).await?;
            let id = changes::reserve(&mut draft.roster, name, peer_url, state)?;
            changes::update(&mut draft.roster, id, |member| member.must_vote = must_vote)?;
            changes::set_role(&mut draft.roster, id, role)?;
            let text = format!("an operator reserved member id {id} for {peer_url}");
            if let Some(roster) = self.commit(draft, id, &text, deadline).await? {
                return Ok(roster.member(id).cloned().ok_or(RuleError::NotFound(id))?);
            }
        }
    }

    /// Lets a learner hold replicas, and returns when it votes wherever placement wants it.
    ///
    /// The member first copies those keyspaces. If that lasts beyond `wait_until`, the result is
    /// [`MembershipError::Behind`]. The promotion then continues, and the caller repeats the request.
    pub async fn promote(
        &self,
        id: NodeId,
        wait_until: Instant,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let mut is_first = true;
        loop {
            let mut draft = self.draft(deadline).await?;
            let member = draft.roster.member(id).ok_or(RuleError::NotFound(id))?;
            if !changes::can_be_promoted(member) {
                // If an earlier iteration could promote the member, a concurrent request has finished the promotion.
                let has_votes = !is_first && member.state() == MemberState::Active;
                return has_votes
                    .then_some(())
                    .ok_or(MembershipError::NoLearner(id));
            }
            is_first = false;
            let overview = Overview::take(self).await?;
            if !member.must_vote || member.state() == MemberState::Learner {
                if !overview.follows_system(id) {
                    return Err(MembershipError::Behind(id));
                }
                changes::promote(&mut draft.roster, id)?;
                let text = format!("member {id} is to vote: an operator promoted it");
                self.commit(draft, id, &text, deadline).await?;
            } else if overview.missing_vote(&draft.roster, id).is_none() {
                changes::update(&mut draft.roster, id, |member| {
                    (member.awaits_votes, member.must_vote) = (false, false);
                })?;
                let text = format!("member {id} is promoted");
                // The member already votes, so a slow or failed roster write must not fail the request. If that write
                // were applied later, every retry of the request would be refused.
                let soon = deadline - deadline.saturating_duration_since(wait_until) / 2;
                if !matches!(self.commit(draft, id, &text, soon).await, Ok(None)) {
                    return Ok(());
                }
            } else if Instant::now() + limits::PROMOTION_POLL < wait_until {
                tokio::time::sleep(limits::PROMOTION_POLL).await;
            } else {
                return Err(MembershipError::Behind(id));
            }
        }
    }

    /// Changes the name, zone or URLs of a member. [`healing::relocate`] explains `stated`.
    pub async fn update(
        &self,
        id: NodeId,
        change: impl Fn(&mut Member),
        stated: &BTreeMap<NodeId, String>,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        loop {
            let mut draft = self.draft(deadline).await?;
            healing::relocate(&mut draft.roster, id, &change, stated)?;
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

    /// Changes the role of a member, unless a keyspace needs it in its current role.
    pub async fn set_role(
        &self,
        id: NodeId,
        role: MemberRole,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        loop {
            let mut draft = self.draft(deadline).await?;
            changes::set_role(&mut draft.roster, id, role)?;
            if draft.roster == draft.read.0 {
                return Ok(());
            }
            if role != MemberRole::Full {
                Overview::take(self).await?.check_role(id, role)?;
            }
            if role == MemberRole::Reader {
                changes::update(&mut draft.roster, id, |member| {
                    member.needs_replacement |= member.state() == MemberState::Active;
                })?;
            }
            let text = format!("member {id} now has the role {}", role.name());
            if self.commit(draft, id, &text, deadline).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Enables features that all members support. If the registry has no roster yet, `initial` becomes the roster.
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

    /// Pauses automatic actions for `time`. A zero duration resumes them.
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

    /// Returns the cluster events and placement decisions since `since_ms`, oldest first.
    pub fn events(&self, since_ms: u64) -> Result<Vec<ClusterEvent>, MembershipError> {
        let system = self.registry.system().ok_or(ChangeError::NotRunning)?;
        let mut events = self.registry.known_events().map_err(ChangeError::from)?;
        let decisions = placement_decisions::list(&system, None).map_err(ChangeError::from)?;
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
            // In a new cluster, the controller may not have written the roster record yet.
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

    /// Writes the draft, and records an event for member `id`. Returns `None` if the roster was changed concurrently.
    async fn commit(
        &self,
        draft: Draft,
        id: NodeId,
        text: &str,
        deadline: Instant,
    ) -> Result<Option<Roster>, MembershipError> {
        let Draft { mut roster, read } = draft;
        let name = roster
            .member(id)
            .or(read.0.member(id))
            .map(|member| member.name.clone())
            .filter(|name| !name.is_empty())
            .unwrap_or_else(|| changes::default_name(id));
        let (registry, text) = (self.registry.clone(), text.to_owned());
        // The write takes effect even if the request is cancelled, so its event must not depend on the request. A joining
        // node asks all members, and cancels the other requests at the first answer.
        let write = tokio::spawn(async move {
            if !registry
                .write_roster(roster.clone(), read.1, deadline)
                .await?
            {
                return Ok(None);
            }
            roster.version += 1;
            tracing::info!(name, "{text}");
            registry.events.record(Kind::Member, name, text);
            Ok(Some(roster))
        });
        match write.await {
            Ok(written) => written,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and drops this request too.
            Err(_) => std::future::pending().await,
        }
    }
}
