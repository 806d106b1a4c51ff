//! Tests of latency and of dropped large packets. The fault-testing harness tests the other faults.

#![allow(
    clippy::unwrap_used,
    reason = "clippy exempts test functions, but not their helpers"
)]

use std::{sync::Arc, time::Instant};

use rand::{SeedableRng, rngs::StdRng};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::*;

/// Returns both ends of a connection over a link with the latency `one_way` in each direction.
async fn far(one_way: Duration) -> (TcpStream, TcpStream) {
    over(Arc::new(LinkState::new(LinkFault::distance(one_way)))).await
}

/// Returns both ends of a connection that uses `link` in each direction.
async fn over(link: Arc<LinkState>) -> (TcpStream, TcpStream) {
    let behind = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(front.local_addr().unwrap());
    let near = near.await.unwrap();
    let (opener, _) = front.accept().await.unwrap();
    let addr = behind.local_addr().unwrap();
    tokio::spawn(async move {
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

#[tokio::test]
async fn a_large_packet_blocks_only_its_own_connection_until_the_fault_ends() {
    let link = Arc::new(LinkState::new(LinkFault {
        packet_bytes_max: 100,
        ..LinkFault::default()
    }));
    let (mut large_near, mut large_far) = over(link.clone()).await;
    let (mut small_near, mut small_far) = over(link.clone()).await;
    large_near.write_all(&[7; 101]).await.unwrap();
    for _ in 0..20 {
        small_near.write_all(&[7; 100]).await.unwrap();
        small_far.read_exact(&mut [0; 100]).await.unwrap();
    }
    large_near.write_all(b"!").await.unwrap();
    let mut seen = [0; 102];
    let early = tokio::time::timeout(Duration::from_millis(50), large_far.read(&mut seen)).await;
    assert!(early.is_err(), "{early:?}");
    link.set(LinkFault::default());
    large_far.read_exact(&mut seen).await.unwrap();
    assert_eq!(seen[100..], [7, b'!']);
}
