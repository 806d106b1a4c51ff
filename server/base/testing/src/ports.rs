//! Free ports on the loopback address, for servers that a test stops and starts again.
//!
//! A process never gets the same port twice. Another process can still take a port before the server binds it. The
//! ports are drawn at random to make that rare.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    ops::Range,
    sync::{Mutex, PoisonError},
};

/// Below the range for outgoing connections, which could take the port of a stopped server.
const PORTS: Range<u16> = 10_000..32_000;

/// Returns a free port.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Returns a loopback address with a free port.
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// Returns the first of `count` consecutive free ports.
pub fn free_ports(count: u16) -> u16 {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    let is_free =
        |port| !given.contains(&port) && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let random = RandomState::new();
    let first = (0..10_000)
        .map(|draw| random.hash_one(draw) % u64::from(PORTS.end - PORTS.start - count))
        .map(|offset| PORTS.start + offset as u16)
        .find(|&first| (first..first + count).all(is_free))
        .expect("some ports are free");
    given.extend(first..first + count);
    first
}
