//! Relays one stream of HTTP/2, and shows its gRPC messages to a [`Call`].

use std::sync::Arc;

use bytes::Bytes;
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
    server::SendResponse,
};
use hyper::{Request, Response, header::CONTENT_TYPE};

use super::{
    super::switchboard::Switchboard,
    call::Call,
    json,
    members::Addresses,
    streams::{Caller, Cut, Messages, payload, send},
};

struct Stream {
    call: Call,
    addresses: Addresses,
    is_grpc: bool,
}

pub(super) async fn relay(
    board: Arc<Switchboard>,
    addresses: Addresses,
    connection: u64,
    mut node: SendRequest<Bytes>,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
) {
    let (head, body) = request.into_parts();
    let content = head.headers.get(CONTENT_TYPE);
    let is_grpc = content.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
    let call = Call::new(board, connection, head.uri.path(), &head);
    if json::method_of(head.uri.path()).is_some() {
        call.cannot_read("JSON over HTTP/2");
    }
    let stream = Stream {
        call,
        addresses,
        is_grpc,
    };
    let mut caller = Caller::new(respond);
    let ended = match node.send_request(Request::from_parts(head, ()), false) {
        Ok((response, mut upload)) => {
            let requests = async {
                // The other direction notices each failure too, and knows whom to tell.
                let _ = stream.pass_requests(body, &mut upload).await;
                std::future::pending().await
            };
            tokio::select! {
                ended = stream.pass_answers(response, &mut caller) => ended,
                never = requests => never,
            }
        }
        Err(error) => Err(Cut::by_node(error)),
    };
    if !matches!(ended, Err(Cut::ByProgram)) {
        stream.call.ended();
    }
    if let Err(Cut::With(status)) = ended {
        caller.fail(status);
    }
}

impl Stream {
    fn read(&self, message: &Bytes) -> Option<Bytes> {
        if !self.is_grpc {
            return None;
        }
        let payload = payload(message);
        if payload.is_none() {
            self.call.cannot_read("compressed gRPC");
        }
        payload
    }

    async fn pass_requests(
        &self,
        body: RecvStream,
        node: &mut SendStream<Bytes>,
    ) -> Result<(), h2::Error> {
        let mut requests = Messages::new(body, self.is_grpc);
        while let Some(message) = requests.next().await? {
            if let Some(request) = self.read(&message) {
                self.call.read_request(request);
            }
            send(node, message).await?;
        }
        node.send_data(Bytes::new(), true)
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
        while let Some(message) = caller.unless_gone(self.next_answer(&mut answers)).await?? {
            caller.send(message).await?;
        }
        let trailers = caller.unless_gone(answers.body.trailers()).await?;
        caller.finish(trailers.map_err(Cut::by_node)?);
        Ok(())
    }

    /// Returns the next message for the program, once the faults let it pass.
    async fn next_answer(&self, answers: &mut Messages) -> Result<Option<Bytes>, Cut> {
        let next = self.call.unless_broken(answers.next()).await;
        let message = next.map_err(Cut::With)?.map_err(Cut::by_node)?;
        let Some(answer) = message.as_ref().and_then(|it| self.read(it)) else {
            return Ok(message);
        };
        self.call
            .before_answer(answer.clone())
            .await
            .map_err(Cut::With)?;
        Ok(self
            .addresses
            .rewrite(&self.call.method, answer)
            .or(message))
    }
}
