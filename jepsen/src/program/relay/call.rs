//! Follows one call in gRPC or JSON: notes what it proves, and applies the faults that are switched on.
//!
//! A request always reaches the node as it is. Faults only delay or drop what comes back. Messages come here as protobuf.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{Once, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use holdfast_client::{CLIENT_ID, EventType, WatchResponse};
use hyper::http::request::Parts;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::sleep;
use tonic::Status;

use super::{
    super::{
        facts::{Fact, Write},
        fault::Fault,
        keys::Keys,
    },
    Link,
    keyspaces::{Selector, metadata},
    meaning::Asked,
    watches::Watches,
};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const WATCH_FAULTS: [Fault; 2] = [Fault::BreakWatch, Fault::CompactWatch];
/// A real timeout takes time too. Other writers can then come between a write and its repeat, which shows the harm.
const LOST_ANSWER_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Call {
    pub link: Link,
    /// The path of the gRPC method.
    pub method: String,
    selector: Selector,
    /// Set at the first answer.
    keyspace: OnceLock<String>,
    client_id: Option<String>,
    /// The last request, with a hash of it.
    asked: Mutex<Option<(Asked, u64)>>,
    watches: Mutex<Watches>,
    counted_as_unread: Once,
}

/// Notes a write when it is dropped. So a write is also noted if the program gives up its wait for the answer.
struct AppliedWrite<'a> {
    call: &'a Call,
    at_ns: u64,
    write: Write,
}

impl Drop for AppliedWrite<'_> {
    fn drop(&mut self) {
        self.call
            .note_at(self.at_ns, Fact::Write(self.write.clone()));
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.link.board.end_call();
    }
}

impl Call {
    pub fn new(link: Link, method: &str, head: &Parts) -> Self {
        link.board.begin_call();
        Self {
            link,
            method: method.to_owned(),
            selector: Selector::of(head),
            keyspace: OnceLock::new(),
            client_id: metadata(head, CLIENT_ID).map(str::to_owned),
            asked: Mutex::default(),
            watches: Mutex::default(),
            counted_as_unread: Once::new(),
        }
    }

    fn note(&self, fact: Fact) {
        self.note_at(self.link.board.now_ns(), fact);
    }

    fn note_at(&self, at_ns: u64, fact: Fact) {
        self.link
            .board
            .note(self.keyspace(), at_ns, self.link.number, fact);
    }

    fn keyspace(&self) -> &str {
        self.keyspace
            .get()
            .expect("facts and faults follow an answer that was counted")
    }

    /// Counts the call at its first answer. Returns false if its keyspace is unknown, so that it must pass unread.
    ///
    /// The node has just served the caller. So it is up, and knows the caller's current default keyspace.
    async fn count_as_read(&self) -> bool {
        if self.keyspace.get().is_some() {
            return true;
        }
        let Some(name) = self.link.keyspaces.resolve(&self.selector).await else {
            self.cannot_read("an unknown keyspace");
            return false;
        };
        self.link
            .board
            .count_read(self.keyspace.get_or_init(|| name));
        true
    }

    /// Takes note of a message that passes unread.
    pub fn cannot_read(&self, reason: &str) {
        self.counted_as_unread
            .call_once(|| self.link.board.count_unread(reason));
    }

    /// Takes note that the call has ended, and that the program did not ask for that.
    pub fn ended(&self) {
        let broken = self.watches.lock().broken();
        broken.into_iter().for_each(|fact| self.note(fact));
    }

    pub fn read_request(&self, request: Bytes) {
        if self.method == WATCH {
            self.watches
                .lock()
                .requested(Message::decode(request).unwrap_or_default());
            return;
        }
        let hash =
            BuildHasherDefault::<DefaultHasher>::default().hash_one((&self.method, &request));
        *self.asked.lock() = Asked::of(&self.method, &request).map(|asked| (asked, hash));
    }

    /// Waits for the node's `next` message. A stream of watches that a fault hits gets none, and fails when the fault ends.
    pub async fn unless_broken<T>(&self, next: impl Future<Output = T>) -> Result<T, Status> {
        let is_watched = |keys: &Keys| self.watches.lock().overlap(keys);
        tokio::select! {
            biased;
            () = self.link.board.until_on(&WATCH_FAULTS, is_watched), if self.method == WATCH => {}
            message = next => return Ok(message),
        }
        self.hold(&WATCH_FAULTS, is_watched).await;
        Err(Status::unavailable("the harness has broken this stream"))
    }

    /// Waits for the end of those `faults` that hit this call now.
    async fn hold(&self, faults: &[Fault], touches: impl Fn(&Keys) -> bool) {
        let rounds = self.link.board.hit(faults, self.keyspace(), touches);
        self.link.board.until_over(&rounds).await;
    }

    async fn before_events(&self, response: WatchResponse) {
        // A watch that the node refuses has tested nothing.
        if response.created && response.canceled {
            self.watches.lock().answered(&response);
            return;
        }
        if !self.count_as_read().await {
            return;
        }
        let concerns = |lock: &Keys| {
            response
                .events
                .iter()
                .flat_map(|it| &it.kv)
                .any(|kv| lock.contains(&kv.key))
        };
        self.hold(&[Fault::EndLease], concerns).await;
        for event in &response.events {
            let Some(kv) = &event.kv else { continue };
            let (keys, revision) = (Keys::one(&kv.key), kv.mod_revision);
            if event.r#type() == EventType::Delete {
                self.note(Fact::Deleted(keys.clone()));
            }
            self.note(Fact::Read { keys, revision });
        }
        let fact = self.watches.lock().answered(&response);
        fact.into_iter().for_each(|fact| self.note(fact));
    }

    /// Returns when the program may get this answer, or with the error that it gets instead.
    pub async fn before_answer(&self, answer: Bytes) -> Result<(), Status> {
        if self.method == WATCH {
            self.before_events(Message::decode(answer).unwrap_or_default())
                .await;
            return Ok(());
        }
        let Some((asked, hash)) = self.asked.lock().clone() else {
            return Ok(());
        };
        if !self.count_as_read().await {
            return Ok(());
        }
        let at_ns = self.link.board.now_ns();
        let proved = asked.proved_by(&self.method, &answer).unwrap_or_default();
        self.link.board.with_targets(|targets| {
            for (key, lease) in proved.leased {
                targets
                    .leases
                    .entry((self.keyspace().to_owned(), lease))
                    .or_default()
                    .insert(key);
            }
        });
        proved.facts.into_iter().for_each(|fact| self.note(fact));
        if let Some(id) = &self.client_id {
            self.note(Fact::UsesClientId(id.clone()));
        }
        let mut applied = proved.write.map(|write| AppliedWrite {
            call: self,
            at_ns,
            write: Write {
                request: Some(hash).filter(|_| self.client_id.is_none()),
                is_answer_lost: true,
                ..write
            },
        });

        let touches = |keys: &Keys| asked.touches(keys);
        if applied.is_some()
            && !self
                .link
                .board
                .hit(&[Fault::LostAnswer], self.keyspace(), touches)
                .is_empty()
        {
            sleep(LOST_ANSWER_DELAY).await;
            // This is how etcd says that a write may have been applied.
            return Err(Status::unavailable("etcdserver: request timed out"));
        }
        self.hold(&[Fault::SlowAnswer], touches).await;
        self.hold(&[Fault::EndLease], touches).await;

        if let Some(applied) = &mut applied {
            applied.write.is_answer_lost = false;
        }
        proved
            .once_answered
            .into_iter()
            .for_each(|fact| self.note(fact));
        Ok(())
    }
}
