//! Watch streams that the test answers itself, response by response.

use holdfast_client::{Event, proto::metadata::HAS_LEADER};
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tonic::{Streaming, codegen::BoxStream};

use super::*;

/// The server's side of one watch stream.
pub struct WatchCall {
    pub node: u64,
    pub create: pb::WatchCreateRequest,
    pub has_leader: Option<String>,
    pub keyspace: Option<String>,
    pub requests: Streaming<pb::WatchRequest>,
    pub responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
}

impl WatchCall {
    pub async fn send(&self, response: pb::WatchResponse) {
        let sent = self.responses.send(Ok(response)).await;
        sent.expect("the stream is open");
    }
}

/// Builds a watch response at `revision`, with one event for each revision in `events`.
pub fn response(revision: i64, events: &[i64]) -> pb::WatchResponse {
    let event = |&mod_revision| Event {
        kv: Some(KeyValue {
            mod_revision,
            ..Default::default()
        }),
        ..Default::default()
    };
    pb::WatchResponse {
        header: Some(pb::ResponseHeader {
            revision,
            ..Default::default()
        }),
        events: events.iter().map(event).collect(),
        ..Default::default()
    }
}

impl World {
    /// Waits for the next watch stream that the client has not closed.
    pub async fn next_watch(&self) -> WatchCall {
        until("a watch is created", || {
            let mut watches = self.watches.lock();
            watches.retain(|call| !call.responses.is_closed());
            !watches.is_empty()
        })
        .await;
        self.watches.lock().remove(0)
    }

    /// Waits for the next watch, and answers `created` at this revision.
    pub async fn accept_watch(&self, revision: i64) -> WatchCall {
        let call = self.next_watch().await;
        let created = pb::WatchResponse {
            created: true,
            ..response(revision, &[])
        };
        call.send(created).await;
        call
    }
}

#[tonic::async_trait]
impl pb::watch_server::Watch for Service {
    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<BoxStream<pb::WatchResponse>>, Status> {
        let (metadata, _, mut requests) = request.into_parts();
        let first = requests.message().await?.and_then(|r| r.request_union);
        let Some(RequestUnion::CreateRequest(create)) = first else {
            return Err(Status::invalid_argument("mock: no create request"));
        };
        let (responses, stream) = mpsc::channel(1);
        self.world.watches.lock().push(WatchCall {
            node: self.id,
            create,
            has_leader: text(&metadata, HAS_LEADER),
            keyspace: text(&metadata, KEYSPACE),
            requests,
            responses,
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}
