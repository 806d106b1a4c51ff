//! Traces of requests across nodes, as a collector receives them.

use std::sync::Arc;

use holdfast_proto::{
    metadata::{KEYSPACE, TRACEPARENT},
    v1::KeyspaceSettings,
};
use holdfast_testing::wait::holds_in;
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::any_value::Value,
    trace::v1::Span,
};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, transport::Server};

use super::dev::local;
use crate::{
    harness::{Cluster, PATIENCE, run, until},
    protocol::requests::put_request,
};

/// A trace collector that keeps each span with the id of its node.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<(u64, Span)>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for batch in request.into_inner().resource_spans {
            let mut attributes = batch.resource.unwrap().attributes.into_iter();
            let node = attributes.find(|it| it.key == "service.instance.id");
            let Some(Value::StringValue(node)) = node.unwrap().value.unwrap().value else {
                panic!("the id is no string");
            };
            let spans = batch.scope_spans.into_iter().flat_map(|it| it.spans);
            self.0
                .lock()
                .extend(spans.map(|span| (node.parse().unwrap(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Returns the chain of spans below the client's span in a trace.
    fn chain(&self, trace: u8) -> Vec<(u64, String)> {
        let spans = self.0.lock();
        let child_of = |parent: &[u8]| {
            let mut spans = spans.iter();
            spans.find(|(_, it)| it.trace_id == [trace; 16] && it.parent_span_id == parent)
        };
        let chain = std::iter::successors(child_of(&[1; 8]), |(_, span)| child_of(&span.span_id));
        chain
            .map(|(node, span)| (*node, span.name.clone()))
            .collect()
    }
}

#[test]
fn a_sampled_write_is_followed_to_the_node_that_serves_it() {
    run(async |rng| {
        let (collector, socket) = (
            Collector::default(),
            TcpListener::bind(local(0)).await.unwrap(),
        );
        let url = format!("http://{}", socket.local_addr().unwrap());
        let server = Server::builder().add_service(TraceServiceServer::new(collector.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(socket)));
        let mut cluster = Cluster::start_of(rng, 4, |config| {
            config.traces.to.clone_from(&url);
            config.traces.sample_one_in = 1_000_000_000;
        })
        .await;
        let leader = cluster.leader().await;
        let client = cluster.client(1).await;
        let created = client
            .create_keyspace("orders", KeyspaceSettings::default())
            .await;
        let voters = created.unwrap().keyspace.unwrap().voters;
        let outsider = (1..=4).find(|id| !voters.contains(id)).unwrap();
        let follower = cluster.others(leader)[0];
        for (trace, sampled, node, keyspace) in [
            // The first write through a node without a replica also registers that node for retry ids.
            (3, 0, outsider, "orders"),
            (1, 1, follower, "default"),
            (2, 1, outsider, "orders"),
            (3, 0, follower, "default"),
        ] {
            let parent = format!(
                "00-{}-{}-0{sampled}",
                format!("0{trace}").repeat(16),
                "01".repeat(8)
            );
            let mut request = Request::new(put_request("secret", ""));
            let metadata = request.metadata_mut();
            metadata.insert(TRACEPARENT, parent.parse().unwrap());
            metadata.insert(KEYSPACE, keyspace.parse().unwrap());
            cluster.node(node).kv().put(request).await.unwrap();
        }
        client.put("not sampled", "").await.unwrap();
        // A stopping node sends its last spans.
        cluster.node_mut(follower).term().await;
        let put = "etcdserverpb.KV/Put".to_owned();
        until("both traces", PATIENCE, async || {
            let chains = [collector.chain(1), collector.chain(2)];
            holds_in(chains.iter().all(|it| it.len() >= 3), chains)
        })
        .await;
        let forward = "forward".to_owned();
        assert_eq!(
            collector.chain(1),
            [
                (follower, put.clone()),
                (follower, forward.clone()),
                (leader, "propose".into())
            ]
        );
        let chain = collector.chain(2);
        assert_eq!(chain[..2], [(outsider, put.clone()), (outsider, forward)]);
        assert!(
            voters.contains(&chain[2].0) && chain[2].1 == put,
            "{chain:?}"
        );
        for (_, span) in collector.0.lock().iter() {
            assert!(
                span.trace_id == [1; 16] || span.trace_id == [2; 16],
                "{span:?}"
            );
            assert!(!format!("{span:?}").contains("secret"));
        }
    });
}
