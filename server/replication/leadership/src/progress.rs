//! Measures how long work has waited, whatever the heartbeats say.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use holdfast_planted::planted;

use crate::{Facts, NodeId, limits};

/// The progress of one replica's work.
///
/// - Times are read from `clock`, which leaves out the pauses of this node. No other node is to blame for those.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    clock: Duration,
    measured_at: Option<Instant>,
    /// For each node that work waits for: its position, and since when it has stood there. The leader's own entry
    /// stands for its commits.
    waiting: BTreeMap<NodeId, (u64, Duration)>,
    /// Uncommitted indexes, each with the time at which it was the last in the log. The oldest comes first.
    appended: VecDeque<(u64, Duration)>,
    backlog: Option<Backlog>,
}

/// A period in which the oldest uncommitted entry has always been overdue.
#[derive(Debug)]
struct Backlog {
    since: Duration,
    /// The commit index, and since when it has stood there.
    committed: (u64, Duration),
    /// The longest time between two commits.
    longest_gap: Duration,
    /// The uncommitted bytes at the start of the period.
    first_bytes: u64,
    bytes: u64,
    /// Commits have waited for a voter that lacked committed entries. Another leader would have to send those too.
    has_awaited_catch_up: bool,
}

impl Backlog {
    /// Returns how much of the period is not the leader's fault.
    ///
    /// The slowest commit may be one large write. But if as many bytes again have queued up behind it, the link carries
    /// less than the clients write. Each commit is then a larger batch than the last, and so always the slowest.
    fn excused(&self) -> Duration {
        let has_doubled = self.bytes > 2 * self.first_bytes;
        if has_doubled && !self.has_awaited_catch_up {
            return Duration::ZERO;
        }
        self.longest_gap
    }
}

impl Progress {
    pub(crate) fn measure(&mut self, facts: &Facts) {
        planted!(LeaderIgnoresStalledCommits => return);
        let Facts { view, work, .. } = facts;
        let before = self.measured_at.replace(view.now).unwrap_or(view.now);
        self.clock += view
            .now
            .duration_since(before)
            .min(limits::STANDSTILL_CHECK_EVERY);

        let mut waiting = work.waiting.clone();
        if work.committed < work.appended {
            // A large entry or a snapshot can take long. Bytes that move count as progress.
            waiting.push((view.me(), work.committed.wrapping_add(work.arrived)));
        }
        self.waiting
            .retain(|node, (position, _)| waiting.contains(&(*node, *position)));
        for (node, position) in waiting {
            self.waiting.entry(node).or_insert((position, self.clock));
        }
        self.measure_backlog(facts);
    }

    fn measure_backlog(&mut self, Facts { view, work, .. }: &Facts) {
        let clock = self.clock;
        let is_overdue = |mark: Option<&(u64, Duration)>| {
            let usual = limits::COMMIT_OVERDUE_AFTER + 2 * view.pace.two_steps();
            mark.is_some_and(|(_, at)| clock - *at >= usual)
        };
        let uncommitted = work.committed + 1..=work.appended;
        self.appended
            .retain(|(index, _)| uncommitted.contains(index));
        let is_marked = self
            .appended
            .back()
            .is_some_and(|(index, _)| *index == work.appended);
        if !uncommitted.is_empty() && !is_marked {
            self.appended.push_back((work.appended, clock));
        }
        // Only the last overdue mark matters. That bounds the list.
        while is_overdue(self.appended.get(1)) {
            self.appended.pop_front();
        }
        if !is_overdue(self.appended.front()) {
            self.backlog = None;
            return;
        }
        let backlog = self.backlog.get_or_insert(Backlog {
            since: clock,
            committed: (work.committed, clock),
            longest_gap: Duration::ZERO,
            first_bytes: work.uncommitted_bytes,
            bytes: 0,
            has_awaited_catch_up: false,
        });
        let is_current = |voter| {
            let is_behind =
                |&(node, index): &(NodeId, u64)| node == voter && index < work.committed;
            !view.suspects(voter) && !work.waiting.iter().any(is_behind)
        };
        backlog.has_awaited_catch_up |= !view.voters.is_quorum(is_current);
        backlog.bytes = work.uncommitted_bytes;
        let (committed, committed_at) = backlog.committed;
        backlog.longest_gap = backlog.longest_gap.max(clock - committed_at);
        if committed != work.committed {
            backlog.committed = (work.committed, clock);
        }
    }

    /// Returns the nodes for which work waits.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.waiting.keys().copied()
    }

    /// Returns how long the work for `node` has not moved.
    pub(crate) fn standstill(&self, node: NodeId) -> Duration {
        self.waiting
            .get(&node)
            .map_or(Duration::ZERO, |(_, since)| self.clock - *since)
    }

    /// Returns how long commits have been overdue without a break, and without an excuse.
    pub(crate) fn backlog(&self) -> Duration {
        planted!(MovingBytesExcuseBacklog => return Duration::ZERO);
        // A burst of writes drains by itself. Another leader would have to send it all again.
        let lasting = self
            .backlog
            .as_ref()
            .filter(|it| it.bytes >= it.first_bytes);
        lasting.map_or(Duration::ZERO, |it| self.clock - it.since - it.excused())
    }
}
