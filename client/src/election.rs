//! Leader election: a [lock](crate::Lock) whose holder publishes a value.
//!
//! It uses the same keys as the Election service and etcd's clients, so their candidates and observers can be mixed.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use holdfast_proto::mvccpb::{Event, KeyValue, event::EventType};
use tokio::time::sleep;

use crate::{
    client::Client,
    error::{Error, Result},
    kv::{Put, SortOrder, SortTarget},
    lease::LeaseKeeper,
    lock::{Lock, RETRY_PAUSE, fenced_revision, is_transient, queue_prefix},
    txn::Compare,
    watch::WatchStream,
};

impl Client {
    /// Waits until the caller leads the election `name`. Observers then see `value`.
    ///
    /// The call waits and fails in the same way as [`lock`](Self::lock).
    pub async fn campaign(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
        lease: &LeaseKeeper,
    ) -> Result<Leadership> {
        let lock = Lock::enqueue(self, &name.into(), value.into(), lease).await?;
        lock.wait_for_turn().await?;
        Ok(Leadership(lock))
    }

    /// Returns the key and the value of the leader of the election `name`, if it has one.
    pub async fn leader(&self, name: impl Into<Bytes>) -> Result<Option<KeyValue>> {
        let candidates = self.get(queue_prefix(&name.into())).prefix();
        let oldest_first = candidates.sort(SortTarget::Create, SortOrder::Ascend);
        oldest_first.first().await
    }

    /// Follows the leaders of the election `name`, starting with the current one.
    pub async fn observe(&self, name: impl Into<Bytes>) -> Result<ObserveStream> {
        let mut stream = ObserveStream {
            client: self.clone(),
            queue: queue_prefix(&name.into()),
            watch: None,
            candidates: BTreeMap::new(),
            pending: VecDeque::new(),
            last_leader: None,
        };
        stream.load().await?;
        Ok(stream)
    }
}

/// The leadership of an election. It keeps its lease alive. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "the leader resigns when this is dropped"]
pub struct Leadership(Lock);

impl Leadership {
    /// Returns the leader's key, which exists while the caller leads.
    pub fn key(&self) -> &Bytes {
        self.0.key()
    }

    /// Returns the fencing revision. Each later leader has a higher one.
    pub fn revision(&self) -> i64 {
        self.0.revision()
    }

    /// Returns a comparison that is true only while the caller leads.
    pub fn fence(&self) -> Compare {
        self.0.fence()
    }

    /// Waits until the lease is lost or the key is deleted, and returns the reason.
    pub async fn lost(&self) -> Error {
        self.0.lost().await
    }

    /// Publishes another value. Fails with [`ErrorKind::LockLost`](crate::ErrorKind::LockLost) if the caller no
    /// longer leads.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<()> {
        let put = Put::new(self.key().clone(), value).lease(self.0.lease().id());
        let write = self.0.client.txn().when([self.fence()]).and_then([put]);
        fenced_revision(&write.await?).map(drop)
    }

    /// Gives up the leadership, so that the next candidate can lead.
    pub async fn resign(self) -> Result<()> {
        self.0.unlock().await
    }
}

/// A stream of the leaders of an election and their values, in order. It continues after node failures.
///
/// It skips leaders only if it falls behind a compaction.
#[derive(Debug)]
pub struct ObserveStream {
    client: Client,
    queue: Bytes,
    /// The watch on the candidates' keys. `None` while `candidates` must be read again.
    watch: Option<WatchStream>,
    candidates: BTreeMap<Bytes, KeyValue>,
    /// The leader changes from the last watch response that `message` has not returned yet.
    pending: VecDeque<KeyValue>,
    last_leader: Option<KeyValue>,
}

impl ObserveStream {
    /// Waits for the next leader, or the next value of the leader. Cancelling the future loses nothing.
    pub async fn message(&mut self) -> Result<KeyValue> {
        loop {
            if let Some(leader) = self.pending.pop_front() {
                return Ok(leader);
            }
            match self.step().await {
                Ok(()) => {}
                Err(error) if is_transient(&error) => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    async fn step(&mut self) -> Result<()> {
        let Some(watch) = &mut self.watch else {
            return self.load().await;
        };
        match watch.message().await {
            Ok(Some(response)) => {
                self.apply(&response.events);
                Ok(())
            }
            ended => {
                self.watch = None;
                ended.map(drop)
            }
        }
    }

    async fn load(&mut self) -> Result<()> {
        let read = self.client.get(self.queue.clone()).prefix().await?;
        let revision = read.header.map_or(0, |header| header.revision);
        let watch = self.client.watch(self.queue.clone()).prefix();
        self.watch = Some(watch.start_revision(revision + 1).await?);
        let by_key = read.kvs.into_iter().map(|kv| (kv.key.clone(), kv));
        self.candidates = by_key.collect();
        self.note_leader();
        Ok(())
    }

    fn apply(&mut self, events: &[Event]) {
        let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        // Apply each revision as a whole, because a candidate that is deleted together with the leader has never led.
        for events in events.chunk_by(|one, other| revision(one) == revision(other)) {
            for event in events {
                let Some(kv) = &event.kv else { continue };
                match event.r#type() {
                    EventType::Put => self.candidates.insert(kv.key.clone(), kv.clone()),
                    EventType::Delete => self.candidates.remove(&kv.key),
                };
            }
            self.note_leader();
        }
    }

    fn note_leader(&mut self) {
        let leader = self.candidates.values().min_by_key(|kv| kv.create_revision);
        if leader != self.last_leader.as_ref() {
            self.last_leader = leader.cloned();
            self.pending.extend(leader.cloned());
        }
    }
}
