//! Ends the open connections of a certificate that is revoked, or whose CA has left the CA file.
//!
//! An expiry ends no connection, because a cluster whose certificates were not renewed in time must keep running.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use rustls::{
    CommonState,
    pki_types::{CertificateDer, UnixTime},
};
use tokio::sync::oneshot;

use super::Credentials;
use crate::{
    revocation::Revocation,
    verifier::{Authorities, Purpose},
};

type Chain = Arc<[CertificateDer<'static>]>;

/// The connections whose other side has shown a certificate, by its chain.
#[derive(Default)]
pub(super) struct Connections {
    holders: HashMap<Chain, Holder>,
    /// The number of connections in `holders`, which includes closed ones until the next sweep.
    count: usize,
    /// The number that was left by the last sweep.
    count_after_sweep: usize,
}

struct Holder {
    notices: Vec<oneshot::Sender<()>>,
    /// A time at which the chain was valid.
    first_seen: UnixTime,
    /// The CAs that have last accepted the chain.
    trusted_by: Weak<Authorities>,
    untrusted_since: Option<Instant>,
}

impl Connections {
    fn add(&mut self, chain: Chain) -> oneshot::Receiver<()> {
        // Sweep when the count has doubled. So a process that never checks its connections stays bounded too.
        if self.count > 2 * self.count_after_sweep {
            self.sweep();
        }
        let holder = self.holders.entry(chain).or_insert_with(|| Holder {
            notices: Vec::new(),
            first_seen: UnixTime::now(),
            trusted_by: Weak::new(),
            untrusted_since: None,
        });
        let (notice, noticed) = oneshot::channel();
        holder.notices.push(notice);
        self.count += 1;
        noticed
    }

    fn sweep(&mut self) {
        self.holders.retain(|_, holder| {
            holder.notices.retain(|notice| !notice.is_closed());
            !holder.notices.is_empty()
        });
        self.count = self.holders.values().map(|it| it.notices.len()).sum();
        self.count_after_sweep = self.count;
    }
}

impl Credentials {
    /// Tracks the certificate of a connection's other side, so that a later revocation, or the removal of its CA, can
    /// end the connection.
    pub fn revocation(&self, connection: &CommonState) -> Revocation {
        let Some(chain) = connection.peer_certificates() else {
            return Revocation::default();
        };
        let lists = self.revocations.as_ref();
        let by_list = lists.map(|it| it.follow(chain.iter().map(|link| &link[..])));
        let has_cas = self.files.ca.is_some();
        let by_ca = has_cas.then(|| self.connections.lock().add(chain.into()));
        Revocation::on([by_list, by_ca])
    }

    /// Ends each connection that the CAs have refused at every call for the time `after`. The caller calls this at
    /// intervals. Returns the number of ended connections.
    pub fn end_untrusted_connections(&self, after: Duration) -> usize {
        let cas = self.authorities();
        let current = Arc::downgrade(&cas);
        let unchecked = {
            let mut connections = self.connections.lock();
            connections.sweep();
            let holders = connections.holders.iter();
            let unchecked = holders.filter(|(_, it)| !it.trusted_by.ptr_eq(&current));
            Vec::from_iter(unchecked.map(|(chain, it)| (chain.clone(), it.first_seen)))
        };
        let mut ended = 0;
        for (chain, first_seen) in unchecked {
            // Verify without the lock, because handshakes need it.
            let is_trusted = is_trusted(&cas, &chain, first_seen);
            let mut connections = self.connections.lock();
            let Some(holder) = connections.holders.get_mut(&chain) else {
                continue;
            };
            if is_trusted {
                (holder.trusted_by, holder.untrusted_since) = (current.clone(), None);
            } else if holder
                .untrusted_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                >= after
            {
                // Sending fails if the connection has just closed.
                ended += holder.notices.drain(..).flat_map(|it| it.send(())).count();
            }
        }
        ended
    }
}

/// Returns whether the CAs accept a chain in any role. The chain may have expired since `first_seen`, and a CA may have
/// been issued again since then.
fn is_trusted(cas: &Authorities, chain: &[CertificateDer<'_>], first_seen: UnixTime) -> bool {
    let [holder, intermediates @ ..] = chain else {
        return false;
    };
    [first_seen, UnixTime::now()].into_iter().any(|time| {
        let accepts = |purpose| {
            cas.verify_chain(holder, intermediates, purpose, time)
                .is_ok()
        };
        accepts(Purpose::Client) || accepts(Purpose::Server)
    })
}
