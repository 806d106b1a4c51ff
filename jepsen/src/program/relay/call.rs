//! Follows one call in gRPC or JSON: notes what it proves, and applies the faults that are switched on.
//!
//! A request always reaches the node as it is. Faults only delay or drop what comes back. Messages come here as protobuf.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{Arc, Once},
    time::Duration,
};

use bytes::Bytes;
use holdfast_client::{CLIENT_ID, DEFAULT_KEYSPACE, EventType, KEYSPACE, WatchResponse};
use hyper::{header::HOST, http::request::Parts};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::sleep;
use tonic::Status;

use super::{
    super::{
        facts::{Fact, Write},
        fault::Fault,
        keys::Keys,
        switchboard::Switchboard,
    },
    meaning::Asked,
    watches::Watches,
};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const WATCH_FAULTS: [Fault; 2] = [Fault::BreakWatch, Fault::CompactWatch];
/// A real timeout takes time too. Other writers can then come between a write and its repeat, which shows the harm.
const LOST_ANSWER_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Call {
    board: Arc<Switchboard>,
    connection: u64,
    /// The path of the gRPC method.
    pub method: String,
    keyspace: String,
    client_id: Option<String>,
    /// The last request, with a hash of it.
    asked: Mutex<Option<(Asked, u64)>>,
    watches: Mutex<Watches>,
    counted_as_read: Once,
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

fn metadata<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    let of_gateway = || head.headers.get(format!("grpc-metadata-{name}"));
    head.headers.get(name).or_else(of_gateway)?.to_str().ok()
}

/// Returns the keyspace that a request names in its metadata, or as a host below `localhost`.
fn keyspace_of(head: &Parts) -> &str {
    let host = head
        .uri
        .host()
        .or_else(|| metadata(head, HOST.as_str())?.split(':').next());
    let by_host = host.and_then(|host| host.strip_suffix(".localhost"));
    metadata(head, KEYSPACE)
        .or(by_host)
        .unwrap_or(DEFAULT_KEYSPACE)
}

impl Call {
    pub fn new(board: Arc<Switchboard>, connection: u64, method: &str, head: &Parts) -> Self {
        board.count_call();
        Self {
            board,
            connection,
            method: method.to_owned(),
            keyspace: keyspace_of(head).to_owned(),
            client_id: metadata(head, CLIENT_ID).map(str::to_owned),
            asked: Mutex::default(),
            watches: Mutex::default(),
            counted_as_read: Once::new(),
            counted_as_unread: Once::new(),
        }
    }

    fn note(&self, fact: Fact) {
        self.note_at(self.board.now_ns(), fact);
    }

    fn note_at(&self, at_ns: u64, fact: Fact) {
        self.board
            .note(&self.keyspace, at_ns, self.connection, fact);
    }

    fn count_as_read(&self) {
        self.counted_as_read
            .call_once(|| self.board.count_read(&self.keyspace));
    }

    /// Takes note of a message that passes unread.
    pub fn cannot_read(&self, reason: &str) {
        self.counted_as_unread
            .call_once(|| self.board.count_unread(reason));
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
            () = self.board.until_on(&WATCH_FAULTS, is_watched), if self.method == WATCH => {}
            message = next => return Ok(message),
        }
        self.hold(&WATCH_FAULTS, is_watched).await;
        Err(Status::unavailable("the harness has broken this stream"))
    }

    /// Waits for the end of those `faults` that hit this call now.
    async fn hold(&self, faults: &[Fault], touches: impl Fn(&Keys) -> bool) {
        let rounds = self.board.hit(faults, &self.keyspace, touches);
        self.board.until_over(&rounds).await;
    }

    async fn before_events(&self, response: WatchResponse) {
        self.count_as_read();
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
        self.count_as_read();
        let at_ns = self.board.now_ns();
        let proved = asked.proved_by(&self.method, &answer).unwrap_or_default();
        self.board.with_targets(|targets| {
            for (key, lease) in proved.leased {
                targets
                    .leases
                    .entry((self.keyspace.clone(), lease))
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
                .board
                .hit(&[Fault::LostAnswer], &self.keyspace, touches)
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
