//! Follows the revisions of one group, and keeps the latest watched events in a ring.
//!
//! The hub reads each new revision from the store once, usually from the memory table. It wakes
//! only the feeds that watch a changed key. Its pin holds garbage collection back, so a compaction
//! does not end a watch that keeps up.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use holdfast_mvcc::Change;
use parking_lot::Mutex;
use tokio::{sync::Notify, task::JoinHandle};

use super::{
    batch::{Batch, Interest},
    range_index::RangeIndex,
    watches::Watch,
};
use crate::{
    limits::watch as limits,
    raft::{Pin, SharedState},
};

/// Holds the hub of a group while any feed uses it.
#[derive(Default)]
pub struct HubSlot(Mutex<Weak<Hub>>);

impl HubSlot {
    /// The hub of the group with this state. Starts it if there is none.
    pub fn get(&self, shared: &Arc<SharedState>) -> Arc<Hub> {
        let mut slot = self.0.lock();
        slot.upgrade().unwrap_or_else(|| {
            let hub = Arc::new(Hub::start(shared.clone()));
            *slot = Arc::downgrade(&hub);
            hub
        })
    }
}

/// The recent events of one group, for all its feeds.
pub struct Hub {
    pub(super) shared: Arc<SharedState>,
    /// No other lock is taken while this one is held.
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct FeedId(u64);

/// - `ring` has every event of the revisions `oldest..=through` that was watched when it was published.
/// - Every feed in `index` is in `feeds`.
#[derive(Default)]
struct State {
    index: RangeIndex<(FeedId, Interest)>,
    feeds: HashMap<FeedId, Position>,
    feeds_ever: u64,
    /// The feeds to wake when the next batch is in the ring.
    waiting: HashSet<FeedId>,
    ring: VecDeque<(Instant, Arc<Batch>)>,
    ring_bytes: usize,
    oldest: i64,
    through: i64,
    /// The most watches that one change of the latest batch has matched.
    fan_out: u32,
}

struct Position {
    /// No event before this revision is left for the feed. `None` if none is left at all.
    needs: Option<i64>,
    /// The last revision with an event for the feed.
    last: i64,
    wake: Arc<Notify>,
}

/// What a feed has not read yet: the revisions `from..=through`.
pub(super) struct Unread {
    pub from: i64,
    pub through: i64,
    /// `None` if the ring no longer has them.
    pub batches: Option<Vec<Arc<Batch>>>,
}

impl Hub {
    fn start(shared: Arc<SharedState>) -> Self {
        let (published, _, pin) = shared.read_pinned();
        let through = published.revisions.current;
        let state = Arc::new(Mutex::new(State {
            oldest: through + 1,
            through,
            ..State::default()
        }));
        let task = tokio::spawn(follow(shared.clone(), state.clone(), pin));
        Hub {
            shared,
            state,
            task,
        }
    }

    /// Adds a feed. `wake` is notified when it has something to read.
    pub(super) fn join(&self, wake: Arc<Notify>) -> FeedId {
        let mut state = self.state.lock();
        state.feeds_ever += 1;
        let feed = FeedId(state.feeds_ever);
        let (needs, last) = (None, 0);
        state.feeds.insert(feed, Position { needs, last, wake });
        feed
    }

    /// Removes a feed that has no subscription left.
    pub(super) fn leave(&self, feed: FeedId) {
        let mut state = self.state.lock();
        state.feeds.remove(&feed);
        state.waiting.remove(&feed);
    }

    /// The ring will have the watch's events of all revisions that are published after this call.
    pub(super) fn subscribe(&self, feed: FeedId, watch: &Watch) {
        let subscription = (feed, watch.interest());
        self.state.lock().index.insert(&watch.range, subscription);
    }

    pub(super) fn unsubscribe(&self, feed: FeedId, watch: &Watch) {
        let subscription = (feed, watch.interest());
        self.state.lock().index.remove(&watch.range, subscription);
    }

    /// Wakes the feed when the hub has read a revision after `seen`, watched or not.
    pub(super) fn wake_after(&self, feed: FeedId, seen: i64) {
        let mut state = self.state.lock();
        if state.through > seen {
            state.position(feed).wake.notify_one();
        } else {
            state.waiting.insert(feed);
        }
    }

    /// The next part of what the feed has not read. It stays unread until [`Self::advance`].
    pub(super) fn unread(&self, feed: FeedId) -> Unread {
        let mut state = self.state.lock();
        let mut through = state.through;
        let needs = state.position(feed).needs;
        let from = needs.unwrap_or(i64::MAX).min(through + 1);
        let batches = (from >= state.oldest).then(|| {
            let first = state.ring.partition_point(|(_, b)| b.through < from);
            let (mut batches, mut bytes) = (Vec::new(), 0);
            for (_, batch) in state.ring.range(first..) {
                batches.push(batch.clone());
                bytes += batch.size();
                if bytes >= limits::WATCH_BATCH_BYTES_MAX {
                    through = batch.through;
                    break;
                }
            }
            batches
        });
        Unread {
            from,
            through,
            batches,
        }
    }

    /// The feed has read all revisions up to `through`. It is woken again if more is left.
    pub(super) fn advance(&self, feed: FeedId, through: i64) {
        let mut state = self.state.lock();
        let in_ring = state.through;
        let position = state.position(feed);
        let left = position.needs.filter(|_| position.last > through);
        position.needs = left.map(|needs| needs.max(through + 1));
        if position.needs.is_some_and(|needs| needs <= in_ring) {
            position.wake.notify_one();
        }
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl State {
    fn position(&mut self, feed: FeedId) -> &mut Position {
        self.feeds.get_mut(&feed).expect("the feed has joined")
    }

    /// Notes a change for the feeds that watch it.
    fn mark(&mut self, change: &Change) -> Interest {
        let mut most = Interest::None;
        let watches = self.index.for_each_match(&change.key, |(feed, interest)| {
            most = most.max(interest);
            let position = self.feeds.get_mut(&feed).expect("the feed has joined");
            if position.last <= self.through {
                self.waiting.insert(feed);
            }
            position.last = change.revision.main;
            position.needs.get_or_insert(position.last);
        });
        self.fan_out = self.fan_out.max(watches);
        most
    }

    /// How long the next revisions should gather. A response costs more than an event in it, so with many
    /// watchers of one key, one response for each write would leave little time for the writes.
    fn take_pause(&mut self) -> Duration {
        let pause = limits::WATCH_PAUSE_PER_WATCH * std::mem::take(&mut self.fan_out);
        pause.min(limits::WATCH_PAUSE_MAX)
    }

    fn push(&mut self, batch: Batch) {
        self.through = batch.through;
        if batch.too_large {
            self.clear();
        } else if !batch.events.is_empty() {
            self.ring_bytes += batch.size();
            self.ring.push_back((Instant::now(), Arc::new(batch)));
        }
        self.evict();
        for feed in std::mem::take(&mut self.waiting) {
            self.position(feed).wake.notify_one();
        }
    }

    /// Goes on after `to` without having read it. Every feed looks for these revisions in the store.
    fn skip(&mut self, to: i64) {
        let from = self.through + 1;
        self.through = to;
        self.clear();
        for position in self.feeds.values_mut() {
            position.needs = Some(position.needs.map_or(from, |needs| needs.min(from)));
            position.last = to;
            position.wake.notify_one();
        }
    }

    fn clear(&mut self) {
        self.ring.clear();
        self.ring_bytes = 0;
        self.oldest = self.through + 1;
    }

    /// The oldest batch does not count against the limit. So even a very large revision is shared by all feeds.
    fn evict(&mut self) {
        while let Some((added, batch)) = self.ring.front()
            && (self.ring_bytes - batch.size() > limits::WATCH_RING_BYTES_MAX
                || added.elapsed() >= limits::WATCH_RING_AGE_MAX)
        {
            self.ring_bytes -= batch.size();
            self.oldest = batch.through + 1;
            self.ring.pop_front();
        }
    }
}

/// Moves each published revision into the ring. `_pin` is never after the last revision that was read.
async fn follow(shared: Arc<SharedState>, state: Arc<Mutex<State>>, mut _pin: Pin) {
    let mut published = shared.watch();
    loop {
        let (from, has_events) = {
            let state = state.lock();
            (state.through + 1, !state.ring.is_empty())
        };
        tokio::select! {
            biased;
            reached = published.until(|now| now.revisions.current >= from) => if reached.is_err() {
                return;
            },
            () = tokio::time::sleep(limits::WATCH_RING_AGE_MAX), if has_events => {
                state.lock().evict();
                continue;
            }
        }
        let (now, view) = shared.read();
        let (to, marked) = (now.revisions.current, state.clone());
        let read = move || Batch::read(&view, from, to, |change| marked.lock().mark(change));
        let through = match tokio::task::spawn_blocking(read).await {
            Ok(Ok(batch)) if batch.first == Some(from) => {
                let through = batch.through;
                state.lock().push(batch);
                through
            }
            // A snapshot has replaced the history, or the store has failed. The feeds find out which.
            _ => {
                state.lock().skip(to);
                to
            }
        };
        _pin = shared.pin(through);
        let pause = state.lock().take_pause();
        if through == to && pause >= limits::WATCH_PAUSE_MIN {
            tokio::time::sleep(pause).await;
        }
    }
}
