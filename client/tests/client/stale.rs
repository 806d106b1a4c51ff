//! Tests of stale reads: the reported staleness, and the fallback for servers without staleness bounds.

use std::time::Duration;

use holdfast_client::Client;

use crate::mock::Mock;

const BOUND: Duration = Duration::from_millis(500);

async fn client(mock: &Mock) -> Client {
    let client = mock.client().await;
    client.put("k", "v").await.expect("it is written");
    client
}

fn reads(mock: &Mock) -> u32 {
    mock.world.state.lock().reads.values().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_says_how_old_it_may_be() {
    let mock = Mock::holdfast(&["zone-a"]);
    let client = client(&mock).await;
    for get in [
        client.get("k").stale(),
        client.get("k").max_staleness(BOUND),
    ] {
        let read = get.await.expect("it is read");
        assert_eq!(read.staleness, Some(Duration::from_millis(7)));
        assert_eq!(read.response.kvs[0].value, "v");
    }
    assert_eq!(reads(&mock), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_knows_no_bound_is_asked_for_a_linearizable_read() {
    let mock = Mock::etcd(1);
    let client = client(&mock).await;
    let read = client.get("k").stale().await.expect("it is read");
    assert_eq!((read.staleness, reads(&mock)), (None, 1));
    let read = client
        .get("k")
        .max_staleness(BOUND)
        .await
        .expect("it is read");
    assert_eq!((read.staleness, reads(&mock)), (Some(Duration::ZERO), 3));
}
