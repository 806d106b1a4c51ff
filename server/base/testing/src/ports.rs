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

/// The ports to draw from. They are below the ephemeral range, so no outgoing connection takes a stopped server's port.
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
    draw_ports(count, |firsts| {
        firsts.start + (RandomState::new().hash_one(()) % firsts.len() as u64) as u16
    })
}

/// Like [`free_ports`], but `draw` picks each candidate from a range. A test can pass its seeded generator.
pub fn draw_ports(count: u16, mut draw: impl FnMut(Range<u16>) -> u16) -> u16 {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    let can_bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let ports = (0..100_000)
        .map(|_| draw(PORTS.start..PORTS.end + 1 - count))
        .map(|first| first..first + count)
        .find(|ports| given.range(ports.clone()).next().is_none() && ports.clone().all(can_bind))
        .expect("some ports are free");
    given.extend(ports.clone());
    ports.start
}
