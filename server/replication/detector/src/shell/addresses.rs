//! Resolves the addresses of a peer. A name is looked up on a separate thread, because a look-up may be slow.

use std::{
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::Arc,
};

use parking_lot::Mutex;

use super::Wakeup;
use crate::{limits, peer::Failure, time::Time};

/// The addresses of a peer that have not been tried yet, and the counts of failed and refused attempts.
#[derive(Clone, Debug, Default)]
pub(super) struct Addresses {
    left: Vec<SocketAddr>,
    tried: usize,
    refused: usize,
}

impl Addresses {
    pub fn next(&mut self) -> Option<SocketAddr> {
        self.left.pop()
    }

    /// Records that the connection to the last returned address has failed.
    pub fn failed(&mut self, error: &io::Error) {
        self.tried += 1;
        self.refused += usize::from(error.kind() == io::ErrorKind::ConnectionRefused);
    }

    /// Classifies the failed dial. It counts as refused only if all addresses refused, as they do when the process is
    /// gone.
    pub fn failure(&self) -> Failure {
        if self.tried > 0 && self.refused == self.tried {
            Failure::Refused
        } else {
            Failure::Other
        }
    }
}

/// The state of a DNS look-up, shared with the thread that performs it.
#[derive(Default)]
struct Lookup {
    /// Whether a look-up thread is running.
    under_way: bool,
    found: Vec<SocketAddr>,
}

/// Resolves and caches the addresses of one peer.
pub(super) struct Resolver {
    host: String,
    port: u16,
    fixed: Option<SocketAddr>,
    lookup: Arc<Mutex<Lookup>>,
    looked_up_at: Option<Time>,
    /// The address of the last successful connection.
    works: Option<SocketAddr>,
}

impl Resolver {
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Creates a resolver for a peer URL. Returns `None` if the URL is invalid.
    pub fn new(url: &str) -> Option<Self> {
        let uri: http::Uri = url.parse().ok()?;
        let host = uri.host()?.trim_matches(['[', ']']).to_string();
        let port = uri.port_u16().unwrap_or(80);
        let fixed = host.parse::<IpAddr>().ok();
        Some(Self {
            fixed: fixed.map(|ip| SocketAddr::new(ip, port)),
            host,
            port,
            lookup: Arc::default(),
            looked_up_at: None,
            works: None,
        })
    }

    /// Returns the cached addresses, with the last successful one first. Starts a DNS look-up in the background for the
    /// next call.
    pub fn addresses(&mut self, now: Time, wakeup: &Arc<Wakeup>) -> Addresses {
        let mut left = match self.fixed {
            Some(address) => vec![address],
            None => {
                self.look_up(now, wakeup);
                let found = &self.lookup.lock().found;
                found
                    .iter()
                    .take(limits::ADDRESSES_PER_PEER_MAX)
                    .copied()
                    .collect()
            }
        };
        // `Addresses::next` pops from the end, so the last successful address sorts last.
        left.sort_by_key(|address| Some(*address) == self.works);
        Addresses {
            left,
            ..Addresses::default()
        }
    }

    /// Records the address at which the peer was reached.
    pub fn works(&mut self, address: Option<SocketAddr>) {
        self.works = address;
    }

    fn look_up(&mut self, now: Time, wakeup: &Arc<Wakeup>) {
        let is_recent = self
            .looked_up_at
            .is_some_and(|at| now.since(at) < limits::LOOKUP_INTERVAL_MIN);
        let mut lookup = self.lookup.lock();
        if is_recent || lookup.under_way {
            return;
        }
        self.looked_up_at = Some(now);
        let (name, shared, wakeup) = (
            (self.host.clone(), self.port),
            self.lookup.clone(),
            wakeup.clone(),
        );
        let thread = std::thread::Builder::new().name("detector-names".to_string());
        let spawned = thread.spawn(move || {
            let found = name.to_socket_addrs();
            let mut lookup = shared.lock();
            lookup.under_way = false;
            match found {
                Ok(found) => lookup.found = found.collect(),
                // If the look-up fails, keep the earlier addresses.
                Err(error) => {
                    tracing::debug!(host = name.0, %error, "cannot resolve the host name of a peer");
                }
            }
            drop(lookup);
            wakeup.wake();
        });
        lookup.under_way = spawned.is_ok();
    }
}
