//! Tests which connections are admitted or evicted, and that every slot is freed.

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::http2::{ACK, PREFACE, SETTINGS, frame};

/// Returns the bytes of a finished client handshake: the preface, and the acknowledgement of the server's settings.
fn handshake() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, ACK, &[])].concat()
}

fn enter(limiter: &Arc<ConnectionLimiter>) -> Option<(Connection<DuplexStream>, DuplexStream)> {
    let (near, far) = duplex(1024);
    let connection = limiter.enter(near)?;
    Some((connection, far))
}

async fn settled(limiter: &Arc<ConnectionLimiter>) -> (Connection<DuplexStream>, DuplexStream) {
    let (mut connection, mut far) = enter(limiter).unwrap();
    let handshake = handshake();
    far.write_all(&handshake).await.unwrap();
    let mut read = vec![0; handshake.len()];
    connection.read_exact(&mut read).await.unwrap();
    (connection, far)
}

/// Returns a limiter with a short timeout, which is still long enough for a handshake.
fn with_short_timeout(settles: VerifiedBy) -> ConnectionLimiter {
    ConnectionLimiter {
        timeout: Duration::from_secs(2),
        ..ConnectionLimiter::new("test", 3, settles)
    }
}

fn counts(limiter: &ConnectionLimiter) -> (usize, usize, usize) {
    let state = limiter.state.lock();
    (state.open, state.closing, state.unverified.len())
}

#[tokio::test]
async fn a_newcomer_takes_the_place_of_the_oldest_unverified_connection_only() {
    let limiter = Arc::new(ConnectionLimiter::new("test", 3, VerifiedBy::ByHandshake));
    let _first = settled(&limiter).await;
    let (mut old, _old) = enter(&limiter).unwrap();
    let (young, _young) = enter(&limiter).unwrap();
    assert_eq!(counts(&limiter), (3, 0, 2));

    let newcomer = enter(&limiter).unwrap();
    assert_eq!(counts(&limiter), (4, 1, 2));
    let error = old.read_u8().await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    drop(old);
    assert_eq!(counts(&limiter), (3, 0, 2));

    // Once all connections are verified, a new one is refused.
    young.admission.mark_verified();
    newcomer.0.admission.mark_verified();
    assert!(enter(&limiter).is_none());
    drop(young);
    assert_eq!(counts(&limiter), (2, 0, 0));
    assert!(enter(&limiter).is_some());
}

#[tokio::test]
async fn evicted_connections_are_bounded_too() {
    let limiter = Arc::new(ConnectionLimiter::new("test", 100, VerifiedBy::ByHandshake));
    let admitted: Vec<_> = (0..100).map(|_| enter(&limiter).unwrap()).collect();
    let more: Vec<_> = (0..100).filter_map(|_| enter(&limiter)).collect();
    assert_eq!(more.len(), limits::EVICTIONS_MAX);
    drop(admitted);
    drop(more);
    assert_eq!(counts(&limiter), (0, 0, 0));
}

#[tokio::test]
async fn an_unverified_connection_times_out_and_a_verified_one_stays() {
    let limiter = Arc::new(with_short_timeout(VerifiedBy::ByHandshake));
    let (mut verified, mut far) = settled(&limiter).await;
    let (mut silent, _silent) = enter(&limiter).unwrap();
    let (mut half, mut half_far) = enter(&limiter).unwrap();
    half_far.write_all(&handshake()[..24]).await.unwrap();
    half.read_exact(&mut [0; 24]).await.unwrap();
    for unverified in [&mut silent, &mut half] {
        let error = unverified.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
    tokio::time::sleep(2 * limiter.timeout).await;
    far.write_u8(7).await.unwrap();
    assert_eq!(verified.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn a_handshake_does_not_verify_a_connection_that_needs_a_signature() {
    let limiter = Arc::new(with_short_timeout(VerifiedBy::BySignature));
    let (mut peer, mut far) = settled(&limiter).await;
    let (mut unverified, _far) = settled(&limiter).await;
    assert_eq!(counts(&limiter), (2, 0, 2));
    let beside_a_request = peer.connect_info();
    beside_a_request.mark_verified();
    beside_a_request.mark_verified();
    assert_eq!(counts(&limiter), (2, 0, 1));
    assert!(unverified.read_u8().await.is_err());
    far.write_u8(7).await.unwrap();
    assert_eq!(peer.read_u8().await.unwrap(), 7);
    drop((peer, unverified));
    assert_eq!(counts(&limiter), (0, 0, 0), "requests hold no slot");
}

#[tokio::test]
async fn a_connection_verified_after_its_eviction_closes_and_frees_one_slot() {
    let limiter = Arc::new(ConnectionLimiter::new("test", 1, VerifiedBy::BySignature));
    let (mut first, _far) = enter(&limiter).unwrap();
    let second = enter(&limiter).unwrap();
    first.admission.mark_verified();
    assert_eq!(counts(&limiter), (2, 1, 1));
    assert!(first.read_u8().await.is_err());
    drop(first);
    drop(second);
    assert_eq!(counts(&limiter), (0, 0, 0));
}
