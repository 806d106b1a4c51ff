//! Runs one future per peer, and follows the changes of the peers and their addresses.

use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_consensus::raft::NodeId;

use super::{GrpcTransport, client::PeerAddress};

impl GrpcTransport {
    /// Returns the ids of the current peers.
    pub fn peer_ids(&self) -> Vec<NodeId> {
        self.addresses.borrow().iter().map(|peer| peer.id).collect()
    }

    /// Starts `work` for each current and future peer, and restarts it when the peer's address changes. The future of a
    /// removed peer is dropped. Returns the first result that is not `None`.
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
                // This cannot fail, because `self` owns the channel's sender.
                _ = addresses.changed() => {}
                Some(ended) = running.next() => match ended {
                    Ok(result) => return result,
                    Err(gone) => started.retain(|peer| *peer != gone),
                },
            }
        }
    }
}
