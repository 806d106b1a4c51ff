//! Passes a leadership on to a voter that serves better: away from an arbiter, and to a voter that reaches more voters.
//!
//! An arbiter campaigns like any voter, because it alone may have the last entries. Among equal logs it comes last. It
//! leads until a full node can.
//!
//! A voter serves its clients only while it reaches the leader. So when a link breaks, the leadership moves to a voter
//! that reaches both of its ends. [`Group::hand_over`] refuses to move it back until the link works again.

#[cfg(feature = "planted-bugs")]
mod planted;

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Failover, View, Watched, decision::place_in};
use crate::{
    group::{Group, HandOverError, health::is_well},
    limits,
    raft::NodeId,
};

/// Decides when a leader passes its leadership on.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// Since when a better leader has been there without a break.
    wanted_since: Option<Instant>,
    is_running: bool,
    /// The transfers in a row that began and did not finish. Each has stopped the writes for a while.
    failures: u32,
    not_before: Option<Instant>,
}

impl Succession {
    /// Records that a better leader is there. Returns whether to begin a transfer, once that has held for `steady`.
    fn begins(&mut self, steady: Duration, now: Instant) -> bool {
        let since = *self.wanted_since.get_or_insert(now);
        // A link that comes and goes must not move the leadership each time.
        if now < since + steady {
            return false;
        }
        let is_backing_off = self.not_before.is_some_and(|at| now < at);
        if is_backing_off || self.is_running {
            return false;
        }
        self.is_running = true;
        true
    }

    fn ended(&mut self, outcome: &Result<NodeId, HandOverError>, now: Instant) {
        self.is_running = false;
        match outcome {
            Ok(_) => self.failures = 0,
            Err(HandOverError::TimedOut) => {
                let pause = limits::HAND_OVER_PAUSE_MIN * 2_u32.pow(self.failures.min(8));
                self.not_before = Some(now + pause.min(limits::HAND_OVER_PAUSE_MAX));
                self.failures += 1;
            }
            // No transfer began, so another try costs nothing.
            Err(_) => {}
        }
    }
}

impl Failover {
    /// Starts a transfer if this node leads and another voter would serve better. Returns the time of the next check.
    pub(super) fn pass_on_to_better_leader(
        self: &Arc<Self>,
        watched: &mut Watched,
        group: &Arc<Group>,
        view: &View,
    ) -> Option<Instant> {
        #[cfg(feature = "planted-bugs")]
        use self::planted::better_leader;

        let leads = group.leadership().borrow().leader == Some(self.me);
        let is_arbiter = group.is_arbiter(self.me);
        let keeps_up = |node| {
            watched.standstills.of(node) < limits::HAND_OVER_STEP_MAX + view.pace.two_steps()
        };
        let is_ready = |node| !group.is_arbiter(node) && keeps_up(node);
        let better = || better_leader(view, is_arbiter, &group.election_order(), is_ready);
        let Some(target) = leads.then(better).flatten() else {
            watched.succession.wanted_since = None;
            return (leads && is_arbiter).then(|| view.now + limits::STALL_CHECK_EVERY);
        };
        debug_assert_ne!(target, self.me, "a leader is not its own successor");
        // An arbiter serves no clients, so it does not wait.
        let steady = if is_arbiter {
            Duration::ZERO
        } else {
            limits::BETTER_LINKS_STEADY_FOR + 2 * view.pace.round_trip
        };
        if watched.succession.begins(steady, view.now) {
            holdfast_host::task::spawn(self.clone().pass_on(group.clone(), target));
        }
        Some(view.now + limits::SUCCESSOR_CHECK_EVERY)
    }

    async fn pass_on(self: Arc<Self>, group: Arc<Group>, target: NodeId) {
        let _place = self.hand_overs.acquire().await;
        // The target catches up, and is then elected.
        let deadline =
            Instant::now() + 3 * (limits::HAND_OVER_STEP_MAX + group.raft().pace().two_steps());
        let outcome = group.give_up_leadership(Some(target), deadline).await;
        match &outcome {
            Ok(leader) => tracing::info!(
                group = group.id(),
                leader,
                "leadership handed over, because this node is an arbiter or reaches fewer voters"
            ),
            Err(error) => {
                tracing::debug!(group = group.id(), %error, "the leadership was not passed on")
            }
        }
        #[cfg(feature = "planted-bugs")]
        let outcome = planted::outcome(outcome, target);
        if let Some(watched) = self.groups.lock().get_mut(&group.id()) {
            watched.succession.ended(&outcome, Instant::now());
        }
    }
}

/// Returns the voter that should lead instead of this node. Of those that reach the most voters, it is the first in
/// the `order` of placement.
fn better_leader(
    view: &View,
    is_arbiter: bool,
    order: &[NodeId],
    is_ready: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let me = view.suspicions.me();
    let links = view.links();
    let own_reach = links.reach(me);
    // A full node that reaches all voters cannot be bettered.
    if !is_arbiter && own_reach == view.voters.len() {
        return None;
    }
    let is_better = |node: &NodeId| {
        // The successor must get this node's last entries, and then the votes of a quorum.
        if !links.works(me, *node) || !links.reaches_quorum(*node) {
            return false;
        }
        // Each transfer between full nodes gains a voter, so the leadership comes to rest.
        is_arbiter || links.reach(*node) > own_reach
    };
    let better = ready_voters(view, is_ready).filter(is_better);
    let best = better.min_by_key(|node| (Reverse(links.reach(*node)), place_in(order, *node)))?;
    debug_assert!(view.can_lead(best), "{best} cannot lead {:?}", view.voters);
    Some(best)
}

/// Returns the other voters that are ready and healthy.
fn ready_voters(view: &View, is_ready: impl Fn(NodeId) -> bool) -> impl Iterator<Item = NodeId> {
    let me = view.suspicions.me();
    let others = view.voters.iter().copied().filter(move |node| *node != me);
    others.filter(move |node| is_ready(*node) && is_well(&view.suspicions, *node))
}

#[cfg(test)]
mod tests {
    use holdfast_detector::{Evidence, Suspicion, Suspicions};
    use proptest::prelude::*;

    use super::*;
    use crate::raft::{Pace, Voters};

    /// Returns the view of node `me` among five voters, of which the given pairs suspect each other.
    fn view(me: NodeId, cut: &[(NodeId, NodeId)]) -> View {
        let silent = Suspicion {
            evidence: Evidence::Silent,
            boot: 1,
            since: Instant::now(),
        };
        let mut suspicions = Suspicions::new(me);
        for &(one, other) in cut.iter().filter(|(one, other)| one != other) {
            suspicions = suspicions
                .with_suspicion(one, other, silent)
                .with_suspicion(other, one, silent);
        }
        View {
            suspicions: Arc::new(suspicions),
            conditions: Arc::default(),
            voters: Voters::new(1..=5),
            pace: Pace::default(),
            now: Instant::now(),
        }
    }

    #[test]
    fn an_arbiter_passes_only_to_a_node_that_reaches_a_quorum() {
        // Node 1 is dead, and node 2 reaches only the arbiter.
        let cut = [(1, 2), (1, 3), (1, 4), (1, 5), (2, 3), (2, 4)];
        let of_arbiter = |ready: &[NodeId]| {
            better_leader(&view(5, &cut), true, &[1, 2, 4, 3], |it| {
                ready.contains(&it)
            })
        };
        assert_eq!(of_arbiter(&[2, 3, 4]), Some(4));
        assert_eq!(of_arbiter(&[2]), None);
    }

    #[test]
    fn a_broken_link_moves_the_leader_and_a_dead_node_does_not() {
        let better = |cut: &[_]| better_leader(&view(1, cut), false, &[1, 2, 4], |_| true);
        assert_eq!(better(&[(1, 2)]), Some(4));
        assert_eq!(better(&[(2, 1), (2, 3), (2, 4), (2, 5)]), None);
        assert_eq!(better(&[(2, 3)]), None);
    }

    proptest! {
        #[test]
        fn the_leadership_comes_to_rest(cut in prop::collection::vec((1..=5_u64, 1..=5_u64), 0..8)) {
            let next = |leader: &NodeId| better_leader(&view(*leader, &cut), false, &[], |_| true);
            let leaders: Vec<_> = std::iter::successors(Some(1), next).take(9).collect();
            prop_assert!(leaders.len() <= 4, "{leaders:?}");
            let has_quorum = |node: &NodeId| view(*node, &cut).links().reaches_quorum(*node);
            prop_assert!(leaders[1..].iter().all(has_quorum));
        }
    }

    #[test]
    fn each_failed_transfer_doubles_the_pause() {
        let (mut succession, start) = (Succession::default(), Instant::now());
        let mut began = Vec::new();
        for second in 0..20 {
            let now = start + Duration::from_secs(second);
            if succession.begins(Duration::from_secs(1), now) {
                began.push(second);
                succession.ended(&Err(HandOverError::TimedOut), now);
            }
        }
        assert_eq!(began, [1, 5, 13]);
    }
}
