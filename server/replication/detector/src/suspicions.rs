//! Which nodes suspect which, as far as this node knows at one moment.
//!
//! One node's suspicion proves little, because its own link may be cut. So nodes exchange their suspicions, and
//! [`Suspicions::is_suspected`] requires a majority of the voters.
//!
//! Invariants of a published [`Suspicions`]:
//!
//! - It holds the reports of this node and of the nodes that it hears now. A silent node's report does not count.
//! - Two equal values lead to the same decisions. Only the ages grow between them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{NodeId, Voters, limits};

/// The reason for a suspicion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    /// No sign of life for longer than the round trip, its variance and the delays of both ends explain.
    Silent,
    /// Its process does not exist any more: its connections were closed and a new one is refused, or
    /// it said goodbye.
    Gone,
}

/// One node's suspicion that another node has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    /// The reason for the suspicion.
    pub evidence: Evidence,
    /// The suspected session of the node. 0 if the observer has never heard the node.
    pub session: u64,
    /// Since when, by the clock of this node.
    pub since: Instant,
}

impl Suspicion {
    /// Whether both are of one start of the subject, or one would be of another by now, had it been heard.
    fn means(&self, other: &Self) -> bool {
        let hears_none = |suspicion: &Self| {
            suspicion.session == 0 || suspicion.since.elapsed() >= limits::MEETING_GRACE
        };
        self.session == other.session || hears_none(self) || hears_none(other)
    }
}

/// A stalled part of a node, as that node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The stalled part.
    pub part: holdfast_host::Part,
    /// Since when, by the clock of this node.
    pub since: Instant,
}

/// The word of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Word {
    /// Its start.
    session: u64,
    suspicions: BTreeMap<NodeId, Suspicion>,
    stall: Option<Stall>,
}

/// The suspicions and stalls that the nodes report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspicions {
    me: NodeId,
    words: BTreeMap<NodeId, Word>,
}

impl Suspicions {
    /// The knowledge of node `me` when it suspects no node and has heard no node.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            words: BTreeMap::from([(me, Word::default())]),
        }
    }

    /// Adds an empty report of `observer`, which this node hears in `session`.
    #[must_use]
    pub fn with_word(mut self, observer: NodeId, session: u64) -> Self {
        self.words.entry(observer).or_default().session = session;
        self
    }

    /// Adds the report of `observer` that it suspects `subject`.
    #[must_use]
    pub fn with_suspicion(
        mut self,
        observer: NodeId,
        subject: NodeId,
        suspicion: Suspicion,
    ) -> Self {
        let word = self.words.entry(observer).or_default();
        word.suspicions.insert(subject, suspicion);
        self
    }

    /// Adds the report of `node` that one of its parts is stalled.
    #[must_use]
    pub fn with_stall(mut self, node: NodeId, stall: Stall) -> Self {
        self.words.entry(node).or_default().stall = Some(stall);
        self
    }

    /// The node whose knowledge this is.
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// Whether a quorum of `voters`, including this node, suspects that `subject` is gone or silent.
    ///
    /// A voter that suspects a different session than this node does is not counted for a while. One of the two may
    /// not know yet that the subject restarted.
    pub fn is_suspected(&self, subject: NodeId, voters: &Voters) -> bool {
        let Some(mine) = self.suspicion(self.me, subject) else {
            return false;
        };
        let agrees = |voter| {
            let theirs = self.suspicion(voter, subject);
            voter != subject && theirs.is_some_and(|theirs| theirs.means(mine))
        };
        voters.contains(&self.me) && voters.is_quorum(agrees)
    }

    /// Whether and why `observer` suspects `subject`. `None` if `observer` is not heard.
    pub fn suspicion(&self, observer: NodeId, subject: NodeId) -> Option<&Suspicion> {
        self.words.get(&observer)?.suspicions.get(&subject)
    }

    /// The nodes that this node suspects, and why.
    pub fn suspicions(&self) -> impl Iterator<Item = (NodeId, &Suspicion)> {
        let mine = self.words.get(&self.me);
        mine.into_iter()
            .flat_map(|word| word.suspicions.iter().map(|(id, s)| (*id, s)))
    }

    /// The duration of the longest stall that `node` reports. `None` below
    /// [`STALL_TOLD_MIN`](crate::limits::STALL_TOLD_MIN), or if the node is not heard.
    pub fn stall(&self, node: NodeId) -> Option<Duration> {
        Some(self.stalled(node)?.since.elapsed())
    }

    /// Like [`Self::stall`], but returns the part and the start of its stall.
    pub fn stalled(&self, node: NodeId) -> Option<Stall> {
        self.words.get(&node)?.stall
    }

    /// Whether this node hears `node` now.
    #[cfg(test)]
    pub fn hears(&self, node: NodeId) -> bool {
        self.words.contains_key(&node)
    }

    /// The nodes that this node hears now, including itself.
    pub fn heard(&self) -> impl Iterator<Item = NodeId> {
        self.words.keys().copied()
    }

    /// The session in which `node` is heard: a random number that changes with each start of its process. A node in a
    /// new session no longer leads any group that it led before.
    pub fn session(&self, node: NodeId) -> Option<u64> {
        Some(self.words.get(&node)?.session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gone(session: u64) -> Suspicion {
        Suspicion {
            evidence: Evidence::Gone,
            session,
            since: Instant::now(),
        }
    }

    #[test]
    fn a_majority_of_the_voters_with_this_node_among_them_suspects() {
        let one = Suspicions::new(1).with_suspicion(1, 3, gone(7));
        assert!(
            !one.is_suspected(3, &Voters::new([1, 2, 3])),
            "this node alone"
        );
        let both = one.clone().with_suspicion(2, 3, gone(7));
        assert!(both.is_suspected(3, &Voters::new([1, 2, 3])));
        assert!(
            !both.is_suspected(3, &Voters::new([1, 2, 3, 4, 5])),
            "two of five"
        );
        assert!(
            !both.is_suspected(3, &Voters::new([2, 3, 4])),
            "this node has no vote"
        );
        assert!(!both.is_suspected(2, &Voters::new([1, 2, 3])));
        let others = Suspicions::new(1)
            .with_suspicion(2, 3, gone(7))
            .with_suspicion(4, 3, gone(7));
        assert!(
            !others.is_suspected(3, &Voters::new([1, 2, 3, 4])),
            "not this node"
        );
    }

    #[test]
    fn the_subject_itself_has_no_say_and_counts_as_a_voter() {
        let suspicions = Suspicions::new(1)
            .with_suspicion(1, 2, gone(7))
            .with_suspicion(2, 2, gone(7));
        assert!(!suspicions.is_suspected(2, &Voters::new([1, 2])));
        assert!(!suspicions.is_suspected(2, &Voters::new([1, 2, 3])));
    }

    #[test]
    fn who_means_another_start_does_not_count_and_who_never_met_the_node_does() {
        let mine = Suspicions::new(1).with_suspicion(1, 3, gone(7));
        let other = mine.clone().with_suspicion(2, 3, gone(6));
        assert!(!other.is_suspected(3, &Voters::new([1, 2, 3])));
        let stranger = mine.with_suspicion(2, 3, gone(0));
        assert!(stranger.is_suspected(3, &Voters::new([1, 2, 3])));
        let never_met = Suspicions::new(1)
            .with_suspicion(1, 3, gone(0))
            .with_suspicion(2, 3, gone(6));
        assert!(never_met.is_suspected(3, &Voters::new([1, 2, 3])));
    }

    /// Its link to the subject was cut before that restarted, so it cannot learn of another start.
    #[test]
    fn who_has_heard_no_start_of_a_node_for_long_counts_whichever_start_it_means() {
        let long = Suspicion {
            since: Instant::now() - limits::MEETING_GRACE,
            ..gone(6)
        };
        let mine = Suspicions::new(1).with_suspicion(1, 3, gone(7));
        assert!(
            mine.with_suspicion(2, 3, long)
                .is_suspected(3, &Voters::new([1, 2, 3]))
        );
        let mine = Suspicions::new(1).with_suspicion(1, 3, long);
        let both = mine.with_suspicion(2, 3, gone(7));
        assert!(both.is_suspected(3, &Voters::new([1, 2, 3])));
    }

    #[test]
    fn stalls_are_told_of_those_that_are_heard() {
        let since = Instant::now() - Duration::from_secs(3);
        let stall = Stall {
            part: holdfast_host::Part::LogSync,
            since,
        };
        let suspicions = Suspicions::new(1).with_word(2, 9).with_stall(2, stall);
        assert!(suspicions.stall(2).unwrap() >= Duration::from_secs(3));
        assert_eq!(
            (suspicions.session(2), suspicions.hears(2)),
            (Some(9), true)
        );
        assert_eq!((suspicions.stall(1), suspicions.stall(3)), (None, None));
        assert!(!suspicions.hears(3));
    }
}
