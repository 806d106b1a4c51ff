//! Finds free ports for the listeners of a local cluster.

use std::{io, net::TcpListener};

use rand::RngExt;

/// The range from which ports are chosen. It is below the ephemeral range, so an outgoing connection cannot take the
/// port of a stopped node.
const PORTS: std::ops::Range<u16> = 10_000..32_000;
/// The most random attempts per port before the search fails.
const DRAWS_MAX: usize = 1000;

/// Binds `wanted` listeners to free ports on 127.0.0.1. If the caller drops a listener to reuse its number, another
/// process may take the port first.
pub fn free(wanted: usize) -> io::Result<Vec<TcpListener>> {
    // Do not use the run's seed, because two runs with the same seed may share a machine.
    let mut rng = rand::rng();
    let mut held = Vec::new();
    let mut last = io::Error::from(io::ErrorKind::AddrInUse);
    for _ in 0..DRAWS_MAX * wanted {
        if held.len() == wanted {
            break;
        }
        match TcpListener::bind(("127.0.0.1", rng.random_range(PORTS))) {
            Ok(listener) => held.push(listener),
            Err(error) => last = error,
        }
    }
    if held.len() == wanted {
        Ok(held)
    } else {
        Err(last)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ports_differ_and_are_in_the_range() {
        let held = free(40).unwrap();
        let ports: BTreeSet<u16> = held
            .iter()
            .map(|listener| listener.local_addr().unwrap().port())
            .collect();
        assert_eq!(ports.len(), 40);
        assert!(ports.iter().all(|port| PORTS.contains(port)));
    }
}
