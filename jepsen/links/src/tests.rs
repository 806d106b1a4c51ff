//! Tests of a link that has only latency. The fault-testing harness tests the other faults.

#![allow(
    clippy::unwrap_used,
    reason = "clippy exempts test functions, but not their helpers"
)]

use std::time::Instant;

use rand::{SeedableRng, rngs::StdRng};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::*;

/// Returns both ends of a connection over a link with the latency `one_way` in each direction.
async fn far(one_way: Duration) -> (TcpStream, TcpStream) {
    let behind = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(front.local_addr().unwrap());
    let near = near.await.unwrap();
    let (opener, _) = front.accept().await.unwrap();
    let addr = behind.local_addr().unwrap();
    tokio::spawn(async move {
        let link = LinkState::new(LinkFault::distance(one_way));
        carry(opener, addr, &link, &link, StdRng::seed_from_u64(1)).await;
    });
    (near, behind.accept().await.unwrap().0)
}

#[tokio::test]
async fn a_question_and_its_answer_take_the_round_trip() {
    let one_way = Duration::from_millis(15);
    let (mut near, mut far) = far(one_way).await;
    tokio::spawn(async move {
        let mut byte = [0];
        while far.read_exact(&mut byte).await.is_ok() {
            far.write_all(&byte).await.unwrap();
        }
    });
    let mut fastest = Duration::MAX;
    for _ in 0..20 {
        let asked = Instant::now();
        near.write_all(b"?").await.unwrap();
        near.read_exact(&mut [0]).await.unwrap();
        let took = asked.elapsed();
        assert!(took >= 2 * one_way, "{took:?}");
        fastest = fastest.min(took);
    }
    // Check only the fastest round trip, because other load on the machine can delay the rest.
    let limit = 2 * one_way + Duration::from_millis(5);
    assert!(fastest < limit, "{fastest:?}");
}

#[tokio::test]
async fn distance_limits_no_rate() {
    const BYTES: usize = 32 << 20;
    let one_way = Duration::from_millis(40);
    let (mut near, mut far) = far(one_way).await;
    let begun = Instant::now();
    let sent = tokio::spawn(async move {
        near.write_all(&vec![7; BYTES]).await.unwrap();
        near
    });
    let mut seen = vec![0; BYTES];
    far.read_exact(&mut seen).await.unwrap();
    let took = begun.elapsed();
    drop(sent.await.unwrap());
    // Without pipelining, the transfer would take 512 reads times 40 ms.
    assert!(took >= one_way && took < 100 * one_way, "{took:?}");
}
