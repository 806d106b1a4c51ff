//! Tests that a client adds little load to an overloaded cluster, and still completes its requests after an outage.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use holdfast_client::{BreakerState, Client, Effect, EndpointStatus, Error, ErrorKind};
use tonic::Status;

use crate::{
    mock::{Fate, Mock, no_leader, until},
    timers::patient,
};

/// Starts `writes` concurrent puts at once. The returned future waits for them and gives their errors.
fn write_at_once(client: &Client, writes: usize) -> impl Future<Output = Vec<Error>> + use<> {
    let writes: Vec<_> = (0..writes)
        .map(|n| tokio::spawn(client.put(format!("{n}"), "v").into_future()))
        .collect();
    async move {
        let mut errors = Vec::new();
        for write in writes {
            errors.extend(write.await.expect("task").err());
        }
        errors
    }
}

#[tokio::test]
async fn an_overloaded_cluster_is_not_asked_much_more_often() {
    let mock = Mock::holdfast(&["a", "b", "c"]);
    // Some calls wait for the retry budget until their timeout, so the test lasts this long.
    let timeout = Duration::from_secs(10);
    let client = mock.connect(patient().timeout(timeout)).await;
    mock.world
        .script(|_| Fate::Refused(Status::resource_exhausted("etcdserver: too many requests")));
    let begun = Instant::now();
    let errors = write_at_once(&client, 1000).await;
    assert_eq!(errors.len(), 1000);
    let seconds = begun.elapsed().as_secs() as usize + 1;
    let sent = mock.world.seen().len();
    // The retry budget allows 100 retries at the start, 10% of the 1,000 requests, and 10 per second.
    assert!(
        sent <= 1000 + 100 + 100 + 10 * seconds,
        "{sent} in {seconds} s"
    );
    let spent = errors.iter().find(|error| error.is_budget_spent());
    let spent = spent.expect("most were not sent again");
    assert!(
        matches!(spent.kind(), ErrorKind::Overloaded(_)),
        "{spent:?}"
    );
    assert_eq!(spent.effect(), Effect::None);
    let said = spent.to_string();
    assert!(
        said.ends_with("; not sent again: the retry budget is spent"),
        "{said}"
    );
    assert!(spent.is_retryable());
}

/// Builds Holdfast's refusal for a keyspace above its rate limit, with a retry delay of `ms`.
fn too_many(ms: u64) -> Fate {
    let mut status = Status::resource_exhausted("holdfast: too many requests in a second");
    status
        .metadata_mut()
        .insert("grpc-retry-pushback-ms", ms.into());
    Fate::Refused(status)
}

#[tokio::test]
async fn a_rate_limited_keyspace_opens_no_breaker_and_spends_no_shared_budget() {
    let mock = Mock::holdfast(&["home", "away"]);
    let client = mock.connect(patient().zone("home")).await;
    let orders = client.keyspace("orders").expect("a valid name");
    mock.world.script(|write| match write.keyspace {
        Some(_) => too_many(1),
        None => no_leader(),
    });
    // Send enough writes to exhaust the retry budget of this keyspace.
    let writers = write_at_once(&orders, 60);
    let refused = until("much is sent again", || mock.world.seen().len() > 170);
    tokio::select! {
        errors = writers => panic!("{errors:?}"),
        () = refused => {}
    }
    let endpoints = client.endpoints();
    let closed = |e: &EndpointStatus| e.breaker == BreakerState::Closed;
    assert!(endpoints.iter().all(closed), "{endpoints:?}");
    let limit = Duration::from_millis(500);
    let error = client.with_timeout(limit).put("k", "v").await;
    let error = error.expect_err("no leader");
    assert!(!error.is_budget_spent(), "{error}");
}

#[tokio::test]
async fn a_node_is_not_asked_before_the_time_that_it_states() {
    let mock = Mock::holdfast(&["a"]);
    let client = mock.client().await;
    let refused = OnceLock::new();
    mock.world.script(move |_| {
        let refused: &Instant = refused.get_or_init(Instant::now);
        if refused.elapsed() < Duration::from_millis(300) {
            too_many(300)
        } else {
            Fate::Served
        }
    });
    client.put("k", "v").await.expect("put");
    assert_eq!(mock.world.seen().len(), 2);
}

#[tokio::test]
async fn requests_fail_over_from_a_dead_node_regardless_of_the_budget() {
    let mut mock = Mock::holdfast(&["home", "away"]);
    let client = mock.connect(patient().zone("home")).await;
    client.put("k", "v").await.expect("put");
    mock.world.script(|write| match (write.node, write.retry) {
        (1, false) => Fate::Silence,
        _ => Fate::Served,
    });
    let writers = write_at_once(&client, 1500);
    until("all wait for the first node", || {
        mock.world.seen().iter().filter(|w| w.node == 1).count() > 1500
    })
    .await;
    mock.nodes[0].kill();
    let errors = writers.await;
    assert_eq!(errors.len(), 0, "{:?}", errors[0]);
    mock.world.never_twice();
}

#[tokio::test]
async fn a_cluster_that_was_away_for_seconds_loses_no_request_to_the_budget() {
    let mock = Mock::holdfast(&["a", "b", "c"]);
    let client = mock
        .connect(Client::builder().timeout(Duration::from_secs(60)))
        .await;
    mock.world.script(|_| no_leader());
    let writers = write_at_once(&client, 300);
    until("the budget is spent", || mock.world.seen().len() > 400).await;
    mock.world.script(|_| Fate::Served);
    let errors = writers.await;
    assert_eq!(errors.len(), 0, "{:?}", errors[0]);
    mock.world.never_twice();
}
