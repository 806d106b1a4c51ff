//! Dials peers, and follows changes to the list of peers.

use std::sync::Arc;

use holdfast_tls::Dialer;

use super::{
    Shell, Wakeup,
    addresses::{Addresses, Dialed},
    socket::Socket,
};
use crate::{NodeId, peer::ConnectionId, time::Time};

/// Changes the peers that a running detector watches.
#[derive(Clone)]
pub struct PeerList(pub(super) Arc<Wakeup>);

impl PeerList {
    /// Replaces the peers and their URLs. The state of a peer that stays in the list is kept.
    pub fn set(&self, peers: Vec<(NodeId, String)>) {
        *self.0.new_peers.lock() = Some(peers);
        self.0.wake();
    }
}

impl Shell {
    pub(super) fn update_peers(&mut self, now: Time) {
        let Some(peers) = self.wakeup.new_peers.lock().take() else {
            return;
        };
        let name_of = |(id, url): &(NodeId, String)| Some((*id, self.watched.names.of(url)?));
        self.names = peers.iter().filter_map(name_of).collect();
        let ids: Vec<NodeId> = peers.iter().map(|(id, _)| *id).collect();
        self.machine.set_peers(&ids, now);
        self.reporter
            .measured
            .lock()
            .retain(|id, _| ids.contains(id));
        self.watched.peers = peers;
    }

    pub(super) fn dial(&mut self, peer: NodeId, id: ConnectionId, now: Time) {
        let addresses = self.names.get(&peer).map(Addresses::of).unwrap_or_default();
        self.dial_next(peer, id, addresses, now);
    }

    /// Dials the next address of a peer that has not been tried.
    fn dial_next(&mut self, peer: NodeId, id: ConnectionId, mut left: Addresses, now: Time) {
        let url = self.watched.peers.iter().find(|(known, _)| *known == peer);
        let trust = self.watched.trust.as_ref().zip(url);
        let dialer = trust.map_or(Dialer::Plain, |(trust, (_, url))| trust.dialer(peer, url));
        let host = self.names.get(&peer).map(|name| name.host());
        let host = host.unwrap_or_default().to_owned();
        while let Some(address) = left.next() {
            let (token, tls) = (self.new_token(), (dialer.clone(), host.as_str()));
            match Socket::dial(address, tls, &self.poll, token, (id, peer), left.clone()) {
                Ok(socket) => {
                    self.sockets.insert(token, socket);
                    self.tokens.insert(id, token);
                    return;
                }
                Err(error) => left.failed(&error),
            }
        }
        self.tokens.remove(&id);
        self.machine.ended(id, left.failure(), now);
    }

    pub(super) fn dial_failed(
        &mut self,
        peer: NodeId,
        id: ConnectionId,
        error: &Dialed,
        now: Time,
    ) {
        let mut left = error.left.clone();
        left.failed(&error.error);
        self.dial_next(peer, id, left, now);
    }
}
