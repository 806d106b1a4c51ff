//! Ports for nodes that are stopped and started again.

use std::{collections::BTreeSet, net::TcpListener, ops::Range};

use parking_lot::Mutex;
use rand::{RngExt, rngs::StdRng};

/// Below the range for outgoing connections, which could take the port of a stopped node.
const PORTS: Range<u16> = 10_000..32_000;

/// Ports that the system reports as free and that no other test of this process has got.
pub fn free_ports(rng: &mut StdRng, wanted: usize) -> Vec<u16> {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    std::iter::repeat_with(|| rng.random_range(PORTS))
        .filter(|&port| GIVEN.lock().insert(port) && TcpListener::bind(("127.0.0.1", port)).is_ok())
        .take(wanted)
        .collect()
}
