//! Runs one piece of work per peer, while peers come, move and go.

use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_consensus::raft::NodeId;

use super::{GrpcTransport, client::PeerAddress};

impl GrpcTransport {
    /// The ids of the present peers.
    pub fn peer_ids(&self) -> Vec<NodeId> {
        self.addresses.borrow().iter().map(|peer| peer.id).collect()
    }

    /// Starts `work` for each present and future peer, and again for a peer with a new address. The work for a peer
    /// that goes is dropped. Returns the first result that is not `None`.
    pub(super) async fn for_each_peer<T, F>(&self, work: impl Fn(PeerAddress) -> F) -> T
    where
        F: Future<Output = Option<T>>,
    {
        let mut addresses = self.addresses.subscribe();
        let mut started: Vec<PeerAddress> = Vec::new();
        let mut running = FuturesUnordered::new();
        loop {
            let peers = addresses.borrow_and_update().clone();
            for peer in peers {
                if started.contains(&peer) {
                    continue;
                }
                started.push(peer.clone());
                let (work, mut addresses) = (work(peer.clone()), addresses.clone());
                running.push(async move {
                    let gone = async {
                        let _ = addresses.wait_for(|peers| !peers.contains(&peer)).await;
                    };
                    tokio::select! {
                        Some(result) = work => Ok(result),
                        () = gone => Err(peer),
                    }
                });
            }
            tokio::select! {
                // The sender lives in `self`.
                _ = addresses.changed() => {}
                Some(ended) = running.next() => match ended {
                    Ok(result) => return result,
                    Err(gone) => started.retain(|peer| *peer != gone),
                },
            }
        }
    }
}
