//! Remembers the clients of the other nodes, because a node that has failed cannot be asked.

use std::collections::HashMap;

use futures_util::future::{BoxFuture, join_all};
use holdfast_consensus::raft::NodeId;
use holdfast_detector::State;
use holdfast_proto::{
    peer::ActivityQuery,
    v1::{Member, NodeActivity},
};
use parking_lot::Mutex;

use crate::{Monitor, limits};

/// The calls that the monitor makes to other nodes.
pub trait Peers: Send + Sync {
    /// Asks a node for its activity. Returns `None` if the node does not answer in time.
    fn activity(&self, node: NodeId, query: ActivityQuery) -> BoxFuture<'_, Option<NodeActivity>>;
}

/// The latest answer of each peer.
#[derive(Default)]
pub(crate) struct PeerClients(Mutex<HashMap<NodeId, NodeActivity>>);

impl PeerClients {
    /// Returns the load and the clients that a node last reported.
    pub fn of(&self, member: &Member) -> NodeActivity {
        let latest = self.0.lock().get(&member.id).cloned();
        NodeActivity {
            member: Some(member.clone()),
            ..latest.unwrap_or_default()
        }
    }
}

impl Monitor {
    pub(crate) async fn poll_peer_clients(&self) {
        let query = ActivityQuery {
            of_client_groups: true,
            ..Default::default()
        };
        loop {
            tokio::time::sleep(limits::PEER_CLIENTS_INTERVAL).await;
            let reports = self.sources.reporter.report();
            let alive = reports.iter().filter(|it| it.state == State::Alive);
            let others = alive
                .map(|it| it.node)
                .filter(|it| *it != self.sources.node);
            let asked: Vec<_> = others.map(|it| self.poll(it, query.clone())).collect();
            join_all(asked).await;
            let mut latest = self.peer_clients.0.lock();
            latest.retain(|node, _| reports.iter().any(|it| it.node == *node));
        }
    }

    async fn poll(&self, node: NodeId, query: ActivityQuery) {
        let Some(answer) = self.sources.peers.activity(node, query).await else {
            return;
        };
        // An older version ignores the query, and reports its keyspaces too.
        let clients = NodeActivity {
            has_answered: true,
            load: answer.load,
            connection_count: answer.connection_count,
            client_groups: answer.client_groups,
            ..Default::default()
        };
        self.peer_clients.0.lock().insert(node, clients);
    }
}
