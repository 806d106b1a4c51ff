//! The services that gRPC itself defines: health and server reflection.

use std::collections::BTreeSet;

use tonic::Code;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};

use super::{on_one_node, refused};

#[test]
fn health_and_reflection_answer() {
    on_one_node(async |node| {
        let mut health = HealthClient::new(node.channel());
        for service in ["", "etcdserverpb.KV"] {
            let request = HealthCheckRequest {
                service: service.to_owned(),
            };
            // The node updates its health periodically, so wait for the state with a watch.
            let mut states = health.watch(request.clone()).await.unwrap().into_inner();
            while states.message().await.unwrap().unwrap().status() != ServingStatus::Serving {}
            let answer = health.check(request).await.unwrap().into_inner();
            assert_eq!(answer.status(), ServingStatus::Serving, "{service:?}");
        }
        let unknown = HealthCheckRequest {
            service: "nope".to_owned(),
        };
        let answer = health.check(unknown).await;
        refused(answer, Code::NotFound, "service not registered");

        let request = ServerReflectionRequest {
            host: String::new(),
            message_request: Some(MessageRequest::ListServices(String::new())),
        };
        let mut reflection = ServerReflectionClient::new(node.channel());
        let answers = reflection
            .server_reflection_info(tokio_stream::once(request))
            .await;
        let mut answers = answers.unwrap().into_inner();
        let answer = answers.message().await.unwrap().unwrap();
        let Some(MessageResponse::ListServicesResponse(list)) = answer.message_response else {
            panic!("{answer:?}");
        };
        let services: BTreeSet<_> = list
            .service
            .into_iter()
            .map(|service| service.name)
            .collect();
        for service in [
            "etcdserverpb.KV",
            "etcdserverpb.Cluster",
            "etcdserverpb.Maintenance",
            "grpc.health.v1.Health",
            "holdfast.v1.Admin",
        ] {
            assert!(
                services.contains(service),
                "{service} is not in {services:?}"
            );
        }
    });
}
