//! The public API of release d7db7c0: that of a6b908e, and the additions below.

use std::time::Duration;

use holdfast_client::{
    BreakerState, Client, EndpointStatus, Error, ErrorKind, Result, StaleGet, StaleRead,
    proto::{etcdserverpb::RangeResponse, v1},
};

use crate::a6b908e::{self, TIME, is_plain, is_shareable};

fn traits() {
    is_shareable::<(EndpointStatus, StaleGet, StaleRead)>();
    is_plain::<BreakerState>();
    // `spawn` compiles only if the client's futures are `Send`.
    tokio::spawn(program());
}

pub async fn program() -> Result<Client> {
    let client = a6b908e::program().await?;
    let _: Client = Client::builder()
        .zone("a")
        .authority("host")
        .slow_after(TIME)
        .hang_after(TIME)
        .connect_lazy()?;
    let _: (Option<String>, u64) = (client.zone(), client.repeats());
    let endpoints: Vec<EndpointStatus> = client.endpoints();
    for endpoint in endpoints {
        let _: (String, Option<u64>) = (endpoint.url, endpoint.node);
        let _: (Option<String>, Option<Duration>) = (endpoint.zone, endpoint.round_trip);
        let _ = [
            endpoint.breaker,
            BreakerState::Closed,
            BreakerState::Open,
            BreakerState::HalfOpen,
        ];
    }

    let stale: StaleGet = client.get("k").hedge_after(TIME).stale();
    let read: StaleRead = client.get("k").max_staleness(TIME).await?;
    let _ = read == stale.await?;
    let _: (RangeResponse, Option<Duration>) = (read.response, read.staleness);

    let settings = v1::KeyspaceSettings::default;
    let _: v1::CreateKeyspaceResponse = client.create_keyspace("k", settings()).await?;
    let _: Vec<v1::Keyspace> = client.keyspaces().await?;
    let _: (v1::Keyspace, Option<v1::Replica>) = client.describe_keyspace("k").await?;
    let _: v1::Keyspace = client.alter_keyspace("k", settings(), &["home"]).await?;
    let _: Vec<u64> = client.drop_keyspace("k", "k", true).await?;
    let _: Vec<v1::PlacementRecord> = client.placement_history(Some("k")).await?;
    let _: v1::OverviewResponse = client.placement_overview().await?;
    let _: v1::Explanation = client.explain_placement("k").await?;
    let _: v1::WhatIfResponse = client.what_if(vec![String::new()]).await?;
    let _: v1::PeersResponse = client.peers("e").await?;
    client
        .debug_create_groups("e", vec![v1::NewGroup::default()])
        .await?;
    client.debug_drop_groups("e", vec![1_u64]).await?;
    Ok(client)
}

fn errors(error: &Error) {
    let _: bool = error.is_budget_spent();
    let _ = ErrorKind::ClientForgotten(String::new());
}
