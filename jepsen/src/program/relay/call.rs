//! Relays one call, notes what it proves, and applies the faults that are switched on.
//!
//! A request always reaches the node as it is. Faults only delay or drop what comes back.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use bytes::Bytes;
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
    server::SendResponse,
};
use holdfast_client::{CLIENT_ID, DEFAULT_KEYSPACE, EventType, KEYSPACE, WatchResponse};
use parking_lot::Mutex;
use prost::Message;
use tonic::{
    Status,
    codegen::http::{Request, Response, header::CONTENT_TYPE},
};

use super::{
    super::{
        facts::Fact,
        fault::Fault,
        keys::Keys,
        switchboard::{Switchboard, Switches},
    },
    meaning::Asked,
    members::Addresses,
    streams::{Caller, Cut, Messages, payload, send},
    watches::Watches,
};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const WATCH_FAULTS: [Fault; 2] = [Fault::BreakWatch, Fault::CompactWatch];

pub(super) struct Call {
    board: Arc<Switchboard>,
    addresses: Addresses,
    connection: u64,
    method: String,
    is_grpc: bool,
    /// Faults and facts cover only the default keyspace, in which the nemeses revoke and compact.
    is_followed: bool,
    has_retry_id: bool,
    /// The last request, with a hash of it.
    asked: Mutex<Option<(Asked, u64)>>,
    watches: Mutex<Watches>,
}

fn silences_watches(switches: &Switches) -> bool {
    WATCH_FAULTS
        .iter()
        .any(|fault| switches.on.contains_key(fault))
}

impl Call {
    pub async fn relay(
        board: Arc<Switchboard>,
        addresses: Addresses,
        connection: u64,
        mut node: SendRequest<Bytes>,
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
    ) {
        board.count_call();
        let (head, body) = request.into_parts();
        let content = head.headers.get(CONTENT_TYPE);
        let is_grpc = content.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
        let call = Self {
            board,
            addresses,
            connection,
            method: head.uri.path().to_owned(),
            is_grpc,
            is_followed: is_grpc
                && head
                    .headers
                    .get(KEYSPACE)
                    .is_none_or(|it| it == DEFAULT_KEYSPACE),
            has_retry_id: head.headers.contains_key(CLIENT_ID),
            asked: Mutex::default(),
            watches: Mutex::default(),
        };
        let mut caller = Caller::new(respond);
        let ended = match node.send_request(Request::from_parts(head, ()), false) {
            Ok((response, mut upload)) => {
                let requests = async {
                    // The other direction notices each failure too, and knows whom to tell.
                    let _ = call
                        .pass_requests(Messages::new(body, is_grpc), &mut upload)
                        .await;
                    std::future::pending().await
                };
                tokio::select! {
                    ended = call.pass_answers(response, &mut caller) => ended,
                    never = requests => never,
                }
            }
            Err(error) => Err(Cut::by_node(error)),
        };
        if !matches!(ended, Err(Cut::ByProgram)) {
            let broken = call.watches.lock().broken();
            broken.into_iter().for_each(|fact| call.note(fact));
        }
        if let Err(Cut::With(status)) = ended {
            caller.fail(status);
        }
    }

    fn note(&self, fact: Fact) {
        self.board.note(self.board.now_ns(), self.connection, fact);
    }

    async fn pass_requests(
        &self,
        mut requests: Messages,
        node: &mut SendStream<Bytes>,
    ) -> Result<(), h2::Error> {
        while let Some(message) = requests.next().await? {
            if let Some(request) = payload(&message).filter(|_| self.is_followed) {
                self.read_request(request);
            }
            send(node, message).await?;
        }
        node.send_data(Bytes::new(), true)
    }

    fn read_request(&self, request: Bytes) {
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

    async fn pass_answers(&self, response: ResponseFuture, caller: &mut Caller) -> Result<(), Cut> {
        let (head, body) = caller
            .unless_gone(response)
            .await?
            .map_err(Cut::by_node)?
            .into_parts();
        let is_all = body.is_end_stream();
        caller.begin(Response::from_parts(head, ()), is_all)?;
        if is_all {
            return Ok(());
        }
        let mut answers = Messages::new(body, self.is_grpc);
        while let Some(mut message) = caller.unless_gone(self.next_answer(&mut answers)).await?? {
            if let Some(answer) = payload(&message).filter(|_| self.is_grpc) {
                if self.method == WATCH {
                    self.before_events(answer, caller).await?;
                } else if let Some(rewritten) = self.addresses.rewrite(&self.method, answer.clone())
                {
                    message = rewritten;
                } else {
                    self.before_answer(&answer, caller).await?;
                }
            }
            caller.send(message).await?;
        }
        let trailers = caller.unless_gone(answers.body.trailers()).await?;
        caller.finish(trailers.map_err(Cut::by_node)?);
        Ok(())
    }

    /// Waits for the node's next message. A stream of watches that a fault hits gets none, and fails when the fault ends.
    async fn next_answer(&self, answers: &mut Messages) -> Result<Option<Bytes>, Cut> {
        let can_be_hit = self.watches.lock().overlap(&self.board.prefix);
        tokio::select! {
            biased;
            () = self.board.until(silences_watches), if can_be_hit => {}
            message = answers.next() => return message.map_err(Cut::by_node),
        }
        for hit in WATCH_FAULTS
            .map(|fault| self.board.hit(fault))
            .into_iter()
            .flatten()
        {
            self.board.until_over(hit).await;
        }
        Err(Cut::With(Status::unavailable(
            "the harness has broken this stream",
        )))
    }

    /// Waits while the lock whose holder has lost its lease is one that `concerns` accepts.
    async fn until_lock_is_shown(&self, concerns: impl Fn(&Keys) -> bool) {
        self.board
            .until(|it| !it.hidden_lock.as_ref().is_some_and(&concerns))
            .await;
    }

    async fn before_events(&self, answer: Bytes, caller: &mut Caller) -> Result<(), Cut> {
        let Some(response) = WatchResponse::decode(answer)
            .ok()
            .filter(|_| self.is_followed)
        else {
            return Ok(());
        };
        let concerns = |lock: &Keys| {
            response
                .events
                .iter()
                .flat_map(|it| &it.kv)
                .any(|kv| lock.contains(&kv.key))
        };
        caller
            .unless_gone(self.until_lock_is_shown(concerns))
            .await?;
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
        Ok(())
    }

    async fn before_answer(&self, answer: &Bytes, caller: &mut Caller) -> Result<(), Cut> {
        let Some((asked, hash)) = self.asked.lock().clone() else {
            return Ok(());
        };
        let at_ns = self.board.now_ns();
        let proved = asked.proved_by(&self.method, answer).unwrap_or_default();
        let leased = proved
            .leased
            .iter()
            .filter(|(key, _)| key.overlaps(&self.board.prefix));
        self.board
            .with_targets(|targets| targets.leases.extend(leased.map(|(_, lease)| *lease)));
        proved.facts.into_iter().for_each(|fact| self.note(fact));

        let passed = self.disturb(&asked, proved.write.is_some(), caller).await;
        if let Some(mut write) = proved.write {
            write.request = Some(hash).filter(|_| !self.has_retry_id);
            write.is_answer_lost = passed.is_err();
            self.board.note(at_ns, self.connection, Fact::Write(write));
        }
        passed
    }

    /// Applies the faults to an answer. Fails if the program does not get it.
    async fn disturb(
        &self,
        asked: &Asked,
        has_written: bool,
        caller: &mut Caller,
    ) -> Result<(), Cut> {
        let can_be_hit = asked.touches(&self.board.prefix);
        if can_be_hit && has_written && self.board.hit_by_chance(Fault::LostAnswer).is_some() {
            // This is how etcd says that a write may have been applied.
            return Err(Cut::With(Status::unavailable(
                "etcdserver: request timed out",
            )));
        }
        if can_be_hit && let Some(hit) = self.board.hit_by_chance(Fault::SlowAnswer) {
            caller.unless_gone(self.board.until_over(hit)).await?;
        }
        caller
            .unless_gone(self.until_lock_is_shown(|lock| asked.touches(lock)))
            .await
    }
}
