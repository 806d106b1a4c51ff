//! Holds the [`Leadership`] state machine of one replica, and gathers its input for each event.
//!
//! [`Failover`](super::Failover) drives it, and performs its actions. Nothing is decided here.

mod hand_over;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use holdfast_detector::Suspicions;
use holdfast_leadership::{Action, Conditions, Event, Facts, Leadership, Preferences, View, Work};
use holdfast_proto::peer;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

pub use self::hand_over::HandOverError;
use super::admission::Admission;
use crate::raft::{
    ElectionState, EntryHold, MessageError, NodeId, PeerTransport, RaftGroup, Voters,
};

/// Holds one replica's state for elections and leadership transfers.
pub struct Elector {
    me: NodeId,
    raft: RaftGroup,
    transport: Arc<dyn PeerTransport>,
    suspicions: watch::Receiver<Arc<Suspicions>>,
    admission: Arc<Admission>,
    /// The leadership state machine. Locked while its input is gathered, so that no event sees older input than the
    /// previous one. The other locks of this type are held only to copy or replace their values.
    machine: Mutex<Leadership>,
    conditions: RwLock<Arc<Conditions>>,
    preferences: RwLock<Arc<Preferences>>,
    /// A copy of the last [`Facts::is_powerless`] (this leader reaches no quorum), because every request reads it.
    is_powerless: AtomicBool,
}

/// The result of passing one event to the leadership state machine.
pub(super) struct Stepped {
    pub(super) actions: Vec<Action>,
    /// The election state that this node currently reports to its peers.
    pub(super) report: ElectionState,
    pub(super) view: View,
}

impl Elector {
    pub(super) fn new(
        me: NodeId,
        raft: RaftGroup,
        transport: Arc<dyn PeerTransport>,
        suspicions: watch::Receiver<Arc<Suspicions>>,
        admission: Arc<Admission>,
    ) -> Self {
        Self {
            me,
            raft,
            transport,
            suspicions,
            admission,
            machine: Mutex::default(),
            conditions: RwLock::default(),
            preferences: RwLock::default(),
            is_powerless: AtomicBool::new(false),
        }
    }

    /// Passes an event to the state machine. The caller must perform the actions.
    #[must_use]
    pub(super) fn step(&self, event: Event<'_>) -> Stepped {
        let mut machine = self.machine.lock();
        let (facts, before) = (self.facts(), machine.state());
        let actions = machine.step(&facts, event);
        let (group, state) = (self.raft.id(), machine.state());
        if state != before && machine.has_resigned() {
            tracing::warn!(
                group,
                state,
                "this leader makes too little progress, and asks the other voters to replace it"
            );
        } else if state != before {
            tracing::debug!(group, before, state, "leadership state changed");
        }
        if !facts.work.waiting.is_empty() {
            self.raft.stall_monitor().needs_peers();
        }
        self.raft.set_pace(facts.view.pace);
        self.raft.set_silent(facts.surroundings.is_silent);
        let (term, until) = (facts.raft.ballot.term, machine.holds_entries_until(&facts));
        self.raft
            .hold_entries(until.map(|until| EntryHold { term, until }));
        self.is_powerless
            .store(facts.is_powerless(), Ordering::Relaxed);
        Stepped {
            actions,
            report: machine.report(&facts),
            view: facts.view,
        }
    }

    /// Like [`Self::step`], for an event that causes no action. Returns the election state to report to peers.
    pub(super) fn note(&self, event: Event<'_>) -> ElectionState {
        let Stepped {
            actions, report, ..
        } = self.step(event);
        debug_assert_eq!(actions, [], "actions are dropped");
        report
    }

    fn facts(&self) -> Facts {
        let (raft, surroundings) = self.raft.election_state();
        let view = self.view_of(surroundings.voters.clone());
        Facts {
            work: self.work(&view, raft),
            may_campaign: self.raft.may_campaign(),
            election_timeout: self.raft.election_timeout(),
            view,
            raft,
            surroundings,
        }
    }

    fn work(&self, view: &View, ElectionState { ballot, .. }: ElectionState) -> Work {
        if ballot.committed && ballot.node != self.me {
            let has_writes = self.admission.in_flight() > 0;
            let waiting = Vec::from_iter(has_writes.then(|| (ballot.node, self.admission.ended())));
            return Work {
                waiting,
                ..Work::default()
            };
        }
        let mut work = self.raft.backlog();
        // Ignore suspected followers that lack entries. The failure detector already reports them.
        work.waiting.retain(|(node, _)| !view.suspects(*node));
        if work.committed < work.appended {
            let arrived = view
                .others()
                .map(|voter| self.transport.append_progress(voter).bytes());
            work.arrived += arrived.sum::<u64>();
        }
        work
    }

    /// Returns what this node knows about the voters now.
    pub(super) fn view(&self) -> View {
        self.view_of(self.raft.voters())
    }

    fn view_of(&self, voters: Voters) -> View {
        let suspicions = self.suspicions.borrow().clone();
        let conditions = self.conditions.read().clone();
        let preferences = self.preferences.read().clone();
        View::new(
            self.raft.id(),
            voters,
            suspicions,
            conditions,
            preferences,
            Instant::now(),
        )
    }

    pub(super) fn set_conditions(&self, conditions: &Arc<Conditions>) {
        self.conditions.write().clone_from(conditions);
    }

    /// Sets the order in which placement prefers the voters as leaders, and the arbiters. An arbiter that is elected
    /// passes the leadership on.
    pub fn set_preferences(&self, order: Vec<NodeId>, arbiters: Vec<NodeId>) {
        *self.preferences.write() = Arc::new(Preferences { order, arbiters });
    }

    /// Handles a leadership transfer (Raft's TimeoutNow). Returns the reason if this node refuses it.
    pub async fn handle_transfer_leader(
        &self,
        request: peer::TransferLeaderRequest,
    ) -> Result<Option<String>, MessageError> {
        // Only the chosen voter acts on the request. The other voters are only informed of the transfer.
        let chosen_by = request.from_leader.filter(|_| request.to_node == self.me);
        if let Some(leader) = chosen_by {
            self.note(Event::Chosen(leader.term));
        }
        let refusal = self.raft.handle_transfer_leader(request).await?;
        if let Some(leader) = chosen_by.filter(|_| refusal.is_some()) {
            self.note(Event::CampaignRefused(leader.term));
        }
        Ok(refusal)
    }

    /// Returns whether this node leads with a quorum, and has not asked to be replaced.
    pub fn leads(&self) -> bool {
        self.raft.election_state().0.leads && !self.machine.lock().has_resigned()
    }

    /// Returns whether this node is being forced to give up the leadership, or still ranks lower as a candidate because
    /// it had to do so recently.
    pub fn gave_way_lately(&self) -> bool {
        self.machine.lock().gave_way_lately(Instant::now())
    }

    /// Returns whether placement should give this node no leadership now, because the node would soon lose it again.
    pub fn declines_leadership(&self) -> bool {
        // The placement controller cannot see short pauses of a node by itself, especially those of its own node.
        let is_short_of_cpu = self
            .conditions
            .read()
            .get(&self.me)
            .is_some_and(|own| own.is_short_of_cpu);
        is_short_of_cpu || self.gave_way_lately() || !self.view().is_near_enough()
    }

    /// Returns whether this node is the leader but cannot reach a quorum. It then refuses requests instead of letting
    /// them wait.
    pub(super) fn is_powerless(&self) -> bool {
        self.is_powerless.load(Ordering::Relaxed)
    }

    /// Returns the peers that answer this node's heartbeats, but not its large messages. The result is the same for all
    /// groups of a node.
    pub fn blocked_peers(&self) -> Vec<NodeId> {
        let conditions = self.conditions.read();
        conditions
            .get(&self.me)
            .map_or_else(Vec::new, |own| own.blocked.clone())
    }

    /// Returns those of `peers` that a request may be forwarded to. It leaves out the links that drop large messages,
    /// and moves those that may drop them to the end. Otherwise the order stays.
    pub fn by_usable_link(&self, mut peers: Vec<NodeId>) -> Vec<NodeId> {
        let view = self.view();
        peers.retain(|peer| !view.is_blocked(self.me, *peer));
        peers.sort_by_key(|peer| view.doubts_link_to(*peer));
        peers
    }

    #[cfg(test)]
    pub(super) fn state(&self) -> &'static str {
        self.machine.lock().state()
    }
}
