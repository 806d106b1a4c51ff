//! Carries the messages of consensus over the simulated network.
//!
//! Single messages overtake each other. The messages of one stream keep their order, and a loss ends the stream.

use std::{fmt::Display, future::ready, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use holdfast_consensus::raft::{
    NodeId, PeerTransport, TransportError,
    transport::{BoxFuture, BoxStream},
};
use holdfast_host::task::spawn;
use holdfast_proto::peer;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};

use crate::network::{Network, Process, ProcessId};

/// The time after which a sender notices that its connection is broken.
const LOSS_NOTICED_AFTER: Duration = Duration::from_millis(150);

type Answer<T> = Result<T, TransportError>;

/// The connections of one process.
pub struct Transport {
    pub network: Arc<Network>,
    pub me: ProcessId,
}

/// One direction of a connection.
#[derive(Clone)]
struct Link {
    network: Arc<Network>,
    from: ProcessId,
    to: ProcessId,
}

fn lost(to: NodeId, why: impl Display) -> TransportError {
    let why = why.to_string();
    TransportError::Lost { to, why }
}

impl Link {
    fn back(&self) -> Self {
        let (network, from, to) = (self.network.clone(), self.to, self.from);
        Self { network, from, to }
    }

    /// Sends a message now. The future resolves when it arrives, or when its loss is noticed.
    fn carry<T>(&self, message: T) -> impl Future<Output = Answer<T>> + use<T> {
        let Self { network, from, to } = self.clone();
        let arrival = network.delay(from, to.node).map(|it| Instant::now() + it);
        async move {
            if let Some(arrival) = arrival {
                sleep_until(arrival).await;
                if network.runs(to) && !network.is_cut(from.node, to.node) {
                    return Ok(message);
                }
            }
            sleep(LOSS_NOTICED_AFTER).await;
            Err(lost(to.node, "the connection broke"))
        }
    }

    /// Sends each message as soon as it is ready. The receiver must stop at the first error.
    fn carry_all<T: Send + 'static>(self, mut messages: BoxStream<T>) -> BoxStream<Answer<T>> {
        let (sender, under_way) = mpsc::unbounded_channel();
        spawn(async move {
            let send = async {
                while let Some(message) = messages.next().await {
                    let _ = sender.send(self.carry(message));
                }
            };
            tokio::select! {
                () = send => {}
                () = sender.closed() => {}
            }
        });
        UnboundedReceiverStream::new(under_way)
            .then(|it| it)
            .boxed()
    }
}

impl Transport {
    fn connect(&self, to: NodeId) -> Answer<(Link, Process)> {
        let Some(process) = self.network.process(to) else {
            let why = "it does not run".to_owned();
            return Err(TransportError::Unreachable { to, why });
        };
        let (network, from, to) = (self.network.clone(), self.me, process.id);
        Ok((Link { network, from, to }, process))
    }

    /// Sends one request, which `serve` answers on the other node. Once sent, it arrives even if the caller gives up.
    fn call<T: Send + 'static, F: Future<Output = anyhow::Result<T>> + Send>(
        &self,
        to: NodeId,
        wait: Duration,
        serve: impl FnOnce(Process) -> F + Send + 'static,
    ) -> BoxFuture<Answer<T>> {
        let connected = self.connect(to);
        let call = async move {
            let (link, process) = connected?;
            link.carry(()).await?;
            let answer = serve(process).await.map_err(|error| lost(to, error));
            link.back().carry(answer).await?
        };
        Box::pin(async move {
            let ended = timeout(wait, spawn(call))
                .await
                .map_err(|error| lost(to, error))?;
            ended.map_err(|error| lost(to, error))?
        })
    }

    /// Opens a stream of requests, which `serve` answers on the other node.
    fn open<Q: Send + 'static, T: Send + 'static>(
        &self,
        to: NodeId,
        requests: BoxStream<Q>,
        serve: impl FnOnce(Process, BoxStream<Q>) -> BoxStream<Answer<T>>,
    ) -> BoxFuture<Answer<BoxStream<Answer<T>>>> {
        let opened = self.connect(to).map(|(link, process)| {
            let (back, (report_loss, losses)) = (link.back(), mpsc::unbounded_channel());
            let until_loss = move |(): &mut (), request: Answer<Q>| {
                ready(
                    request
                        .map_err(|loss| drop(report_loss.send(Err(loss))))
                        .ok(),
                )
            };
            let requests = link.carry_all(requests).scan((), until_loss).boxed();
            let answers = back.carry_all(serve(process, requests));
            let answers = answers.map(Result::flatten);
            stream::select(answers, UnboundedReceiverStream::new(losses)).boxed()
        });
        Box::pin(ready(opened))
    }
}

impl PeerTransport for Transport {
    fn vote(
        &self,
        to: NodeId,
        request: peer::VoteRequest,
        wait: Duration,
    ) -> BoxFuture<Answer<peer::VoteResponse>> {
        self.call(to, wait, move |it| async move {
            Ok(it.group.raft().handle_vote(request).await?)
        })
    }

    fn survey(
        &self,
        to: NodeId,
        request: peer::SurveyMessage,
        wait: Duration,
    ) -> BoxFuture<Answer<peer::SurveyMessage>> {
        let from = self.me.node;
        self.call(to, wait, move |it| {
            ready(Ok(it.failover.answer(from, &request)))
        })
    }

    fn transfer_leader(
        &self,
        to: NodeId,
        request: peer::TransferLeaderRequest,
        wait: Duration,
    ) -> BoxFuture<Answer<peer::TransferLeaderResponse>> {
        self.call(to, wait, move |it| async move {
            let refusal = it.group.raft().handle_transfer_leader(request).await?;
            let refused_because = refusal.unwrap_or_default();
            Ok(peer::TransferLeaderResponse { refused_because })
        })
    }

    fn append(
        &self,
        to: NodeId,
        requests: BoxStream<peer::AppendRequest>,
    ) -> BoxFuture<Answer<BoxStream<Answer<peer::AppendResponse>>>> {
        self.open(to, requests, |it, requests| {
            let answers = it.group.raft().handle_append(requests);
            Box::pin(answers.map(move |answer| answer.map_err(|error| lost(to, error))))
        })
    }

    fn heartbeat(
        &self,
        to: NodeId,
        request: peer::AppendRequest,
    ) -> BoxFuture<Answer<peer::AppendResponse>> {
        self.call(to, Duration::MAX, |it| async move {
            Ok(it.group.raft().handle_heartbeat(request).await?)
        })
    }

    fn snapshot(
        &self,
        to: NodeId,
        chunks: BoxStream<peer::SnapshotChunk>,
    ) -> BoxFuture<Answer<BoxStream<Answer<peer::SnapshotAck>>>> {
        self.open(to, chunks, |it, mut chunks| {
            let (sender, acks) = mpsc::channel(1);
            spawn(async move {
                let header = chunks.next().await?.header?;
                // After a failure, the sender sees the acknowledgements end.
                let receive = it.group.raft().receive_snapshot(header, chunks, sender);
                receive.await.ok()
            });
            ReceiverStream::new(acks).map(Ok).boxed()
        })
    }

    fn forward(&self, to: NodeId, request: peer::Forward) -> BoxFuture<Answer<peer::ForwardReply>> {
        self.call(to, Duration::MAX, |it| async move {
            Ok(it.group.handle_forward(request).await)
        })
    }
}
