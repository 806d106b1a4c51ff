//! What one node says of the cluster: `holdfast.v1.Admin/Nodes`, or `Cluster/MemberList` where that is not served.

use std::{sync::Arc, time::Duration};

use holdfast_proto::{
    etcdserverpb::{MemberListRequest, cluster_client::ClusterClient},
    v1::{NodesRequest, admin_client::AdminClient},
};
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use crate::channel::Channel;
use crate::endpoint::{ServerKind, is_reachable_address, normalize};

/// A question that takes longer has failed.
pub(crate) const QUESTION_TIMEOUT: Duration = Duration::from_secs(1);

/// What one node said about the cluster.
pub(crate) struct Sighting {
    pub(crate) kind: ServerKind,
    pub(crate) cluster_id: u64,
    /// The node that said it.
    pub(crate) answering: u64,
    pub(crate) nodes: Vec<SeenNode>,
    /// How long it took to say it.
    pub(crate) round_trip: Duration,
}

pub(crate) struct SeenNode {
    pub(crate) id: u64,
    pub(crate) zone: Option<Arc<str>>,
    pub(crate) url: Option<Arc<str>>,
}

impl Sighting {
    pub(crate) fn node(&self, id: u64) -> Option<&SeenNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The node at this address. A node that has joined again is listed twice for a while, and its new id is higher.
    pub(crate) fn newest_at(&self, url: &str) -> Option<&SeenNode> {
        let nodes = self.nodes.iter();
        let there = nodes.filter(|node| node.url.as_deref() == Some(url));
        there.max_by_key(|node| node.id)
    }
}

/// Asks a node who the members of its cluster are. It has this much time to answer.
pub(crate) async fn discover(
    channel: Channel,
    is_secure: bool,
    kind: ServerKind,
    time: Duration,
) -> Result<Sighting, Status> {
    if kind != ServerKind::Etcd {
        let asked = Instant::now();
        match AdminClient::new(channel.clone())
            .nodes(with_timeout(NodesRequest {}, time))
            .await
        {
            Ok(response) => {
                let round_trip = asked.elapsed();
                let response = response.into_inner();
                let answering = response
                    .nodes
                    .iter()
                    .find(|n| n.answering)
                    .map_or(0, |n| n.id);
                let nodes = response.nodes.into_iter().map(|n| SeenNode {
                    id: n.id,
                    zone: Some(n.zone).filter(|zone| !zone.is_empty()).map(Arc::from),
                    url: usable(&n.client_url, is_secure),
                });
                return Ok(Sighting {
                    kind: ServerKind::Holdfast,
                    cluster_id: response.cluster_id,
                    answering,
                    nodes: nodes.collect(),
                    round_trip,
                });
            }
            Err(status) if status.code() == Code::Unimplemented => {}
            Err(status) => return Err(status),
        }
    }
    let request = MemberListRequest {
        linearizable: false,
    };
    let asked = Instant::now();
    let response = ClusterClient::new(channel)
        .member_list(with_timeout(request, time))
        .await?
        .into_inner();
    let round_trip = asked.elapsed();
    let header = response.header.unwrap_or_default();
    let nodes = response.members.into_iter().map(|m| SeenNode {
        id: m.id,
        zone: None,
        url: m.client_ur_ls.iter().find_map(|url| usable(url, is_secure)),
    });
    Ok(Sighting {
        kind: ServerKind::Etcd,
        cluster_id: header.cluster_id,
        answering: header.member_id,
        nodes: nodes.collect(),
        round_trip,
    })
}

fn with_timeout<T>(message: T, time: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(time);
    request
}

/// A client with TLS uses it for every node, so that no list of members can switch it off.
fn usable(url: &str, is_secure: bool) -> Option<Arc<str>> {
    normalize(url, is_secure)
        .ok()
        .filter(|url| is_reachable_address(url))
}
