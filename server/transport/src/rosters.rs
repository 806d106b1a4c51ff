//! Spreads the roster between nodes, and carries the requests of nodes that need a member id.
//!
//! Every second, and after each change, a node exchanges [`RosterNews`] with each peer. The sender need not be a known
//! member. So a node that was away learns of new members, and a removed node learns that it was removed.

use std::{
    error::Error as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use futures_util::future::BoxFuture;
use holdfast_consensus::raft::{NodeId, TransportError};
use holdfast_keyspace::{
    members::{Members, features},
    membership::{Membership, MembershipError},
};
use holdfast_net::{listener::Admission, tls::NodeTls};
use holdfast_proto::{
    peer::{RosterNews, rosters_client::RostersClient, rosters_server::Rosters},
    v1::{JoinRequest, JoinResponse, Roster, membership_client::MembershipClient},
};
use holdfast_tls::Dialer;
use tokio::sync::watch;
use tonic::{
    Code, Request, Response, Status,
    transport::{Channel, Endpoint},
};

use super::{GrpcTransport, Sender, client::within, trust::to_any_node};
use crate::limits;

/// Both sides of the exchange of rosters.
pub struct Gossip {
    /// This node.
    pub sender: Sender,
    /// The founding ids of this cluster from before each recovery.
    pub former_founding_ids: Vec<u64>,
    /// Set once a peer says that the cluster of this node was recovered without it.
    pub is_superseded: watch::Sender<bool>,
    /// The peer URL of this start.
    pub peer_url: String,
    /// Set once the record of the members has that URL. From then on the record counts.
    pub is_url_recorded: AtomicBool,
    /// The roster of a cluster that counts this node as a member, while this node believes that it is alone.
    ///
    /// A node that founded its cluster alone has no peers in its configuration. After a loss of its disk, only their
    /// messages keep it from founding a second cluster.
    pub claim: watch::Sender<Option<Roster>>,
    /// The connections to peers.
    pub transport: Arc<GrpcTransport>,
    /// Answers requests to join.
    pub membership: Arc<Membership>,
}

impl Gossip {
    /// Exchanges news with every peer, for as long as it is polled.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.transport
                .for_each_peer(|peer| self.keep_informed(peer.id))
                .await
        })
    }

    async fn keep_informed(&self, peer: NodeId) -> Option<()> {
        let mut changes = self.members().subscribe();
        // A peer that has not answered may have any version.
        let mut version = 0;
        loop {
            changes.borrow_and_update();
            let news = self.exchange_with(peer, version).await.ok();
            let pause = news
                .as_ref()
                .map_or(limits::GOSSIP_RETRY_INTERVAL, |_| limits::GOSSIP_INTERVAL);
            version = news
                .filter(|news| self.is_member(news))
                .map_or(0, |news| news.version);
            let _ = tokio::time::timeout(pause, changes.changed()).await;
        }
    }

    /// Exchanges news with a peer whose roster has at least this version.
    pub async fn exchange_with(
        &self,
        peer: NodeId,
        version: u64,
    ) -> Result<RosterNews, TransportError> {
        let mut client = RostersClient::new(self.transport.peer(peer)?.calls.clone());
        let news = within(
            peer,
            limits::PEER_PROBE_MAX,
            client.exchange(self.news(version)),
        )
        .await?;
        // With TLS, the certificate is that of `peer`, which must not speak for another member.
        if news.node_id == peer || news.is_superseded || !self.transport.trust.tls.is_required() {
            self.learn(&news);
        }
        if news.node_id != peer {
            let why = format!("node {} answers at its address", news.node_id);
            return Err(TransportError::Refused { to: peer, why });
        }
        Ok(news)
    }

    /// Exchanges news with whatever node has this peer URL. It finds peers that have moved at the same time.
    pub async fn exchange_at(&self, url: &str) {
        if let Ok(channel) = connect(url, &to_any_node(&self.transport.trust.tls, url))
            && let Ok(news) = RostersClient::new(channel).exchange(self.news(0)).await
        {
            self.learn(news.get_ref());
        }
    }

    fn members(&self) -> &Members {
        &self.membership.registry.members
    }

    fn news(&self, their_version: u64) -> RosterNews {
        let roster = self.members().now();
        let is_url_new = !self.is_url_recorded.load(Ordering::Relaxed);
        RosterNews {
            founding_id: self.sender.cluster_id,
            node_id: self.sender.node_id,
            incarnation: self.sender.incarnation,
            new_peer_url: if is_url_new {
                self.peer_url.clone()
            } else {
                String::new()
            },
            version: roster.version,
            roster: (roster.version > their_version).then(|| (*roster).clone()),
            features: features::known(),
            is_superseded: false,
        }
    }

    /// Whether the sender is a member, with the data directory that is on record.
    fn is_member(&self, news: &RosterNews) -> bool {
        let roster = self.members().now();
        roster
            .node(news.node_id)
            .is_some_and(|member| member.incarnation == news.incarnation)
    }

    fn learn(&self, news: &RosterNews) {
        if news.is_superseded {
            self.is_superseded.send_replace(true);
        }
        if let Some(roster) = &news.roster {
            self.members().adopt(roster);
            let own = self.members().now();
            let names_this_node = roster
                .nodes()
                .any(|member| member.peer_url == self.peer_url);
            if roster.cluster_id != own.cluster_id && own.members.len() == 1 && names_this_node {
                self.claim.send_replace(Some(roster.clone()));
            }
        }
        if self.is_member(news) && holdfast_config::url_problem(&news.new_peer_url).is_none() {
            self.members().has_moved(news.node_id, &news.new_peer_url);
        }
    }
}

#[tonic::async_trait]
impl Rosters for Gossip {
    async fn exchange(&self, request: Request<RosterNews>) -> Result<Response<RosterNews>, Status> {
        let news = request.get_ref();
        if news.founding_id != self.sender.cluster_id
            && self.former_founding_ids.contains(&news.founding_id)
        {
            return Ok(Response::new(RosterNews {
                is_superseded: true,
                ..RosterNews::default()
            }));
        }
        if news.founding_id != self.sender.cluster_id {
            return Err(Status::failed_precondition(
                "etcdserver: cluster ID mismatch",
            ));
        }
        let (trust, registry) = (&self.transport.trust, &self.membership.registry);
        if trust.believes_news(&request, registry)? {
            self.learn(news);
        }
        if let Some(admission) = request.extensions().get::<Admission>()
            && self.members().now().node(news.node_id).is_some()
        {
            admission.settle();
        }
        Ok(Response::new(self.news(news.version)))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let trust = &self.transport.trust;
        let checked = trust.check_applicant(&request, self.sender.cluster_id);
        checked.map_err(Status::failed_precondition)?;
        trust
            .check_right_to_join(&request, &self.membership)
            .await?;
        answer_join(&self.membership, request.get_ref())
            .await
            .map(Response::new)
    }
}

/// Answers a request to join. `Unavailable` tells the node to ask again soon.
pub async fn answer_join(
    membership: &Membership,
    request: &JoinRequest,
) -> Result<JoinResponse, Status> {
    let joined = membership
        .join(request, Instant::now() + limits::JOIN_ANSWER_MAX)
        .await;
    joined.map_err(|error| match error {
        MembershipError::Registry(_) | MembershipError::Leaderless(_) => Status::unavailable(format!(
            "{error}. If a majority of the nodes has lost its data, a person must decide: put their data directories \
             back, or accept a possible loss of writes with `holdfast recover`"
        )),
        MembershipError::Paused(_) | MembershipError::StillUp(_) => Status::unavailable(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    })
}

/// A node that is asked for a member id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The URL of its client port.
    Client(String),
    /// The URL of its peer port.
    Peer(String),
}

/// Why a contact gave no member id. The earlier variants tell an operator more.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoAdmission {
    /// It does not work until an operator changes something.
    Refused(String),
    /// It may work later.
    NotYet(String),
    /// The contact did not answer.
    Unreachable(String),
}

impl Contact {
    /// Asks the node, and asks again at its peer port if it says so.
    pub async fn join(
        &self,
        request: JoinRequest,
        tls: &NodeTls,
    ) -> Result<JoinResponse, NoAdmission> {
        let answer = self.ask(request.clone(), tls).await?;
        if answer.ask_at.is_empty() {
            return Ok(answer);
        }
        if tls.peers.credentials.is_none() && answer.ask_at.starts_with("https://") {
            let why = "its nodes use TLS, so this node needs --peer-cert-file";
            return Err(NoAdmission::Refused(why.to_owned()));
        }
        Self::Peer(answer.ask_at).ask(request, tls).await
    }

    fn dialer(&self, tls: &NodeTls) -> Dialer {
        match self {
            Self::Peer(url) => to_any_node(&tls.peers, url),
            Self::Client(url) => {
                // All nodes have alike files, so the CAs of this node's clients are the best guess.
                let ports = [&tls.clients, &tls.peers].into_iter();
                let ports = ports.filter_map(|port| port.credentials.clone());
                match ports.min_by_key(|it| it.files().ca.is_none()) {
                    Some(credentials) if url.starts_with("https://") => Dialer::ToHost(credentials),
                    _ => Dialer::Plain,
                }
            }
        }
    }

    async fn ask(&self, request: JoinRequest, tls: &NodeTls) -> Result<JoinResponse, NoAdmission> {
        let (Self::Client(url) | Self::Peer(url)) = self;
        let dialer = self.dialer(tls);
        if url.starts_with("https://") && !dialer.is_secure() {
            let why =
                format!("{url} has TLS, so this node needs a certificate; see docs/security.md");
            return Err(NoAdmission::Refused(why));
        }
        let answer = match (self, connect(url, &dialer)) {
            (Self::Client(_), Ok(channel)) => MembershipClient::new(channel).join(request).await,
            (Self::Peer(_), Ok(channel)) => RostersClient::new(channel).join(request).await,
            (_, Err(status)) => Err(status),
        };
        answer.map(Response::into_inner).map_err(|status| {
            let causes = std::iter::successors(status.source(), |cause| (*cause).source());
            let cause = causes.last().map(ToString::to_string);
            let why = format!("{url}: {}", cause.as_deref().unwrap_or(status.message()));
            match status.code() {
                // Only a status that this node made has a source.
                _ if cause.is_some() => NoAdmission::Unreachable(why),
                Code::FailedPrecondition => NoAdmission::Refused(why),
                Code::Unimplemented => NoAdmission::Refused(format!(
                    "{url} does not admit nodes: it is not a client URL of Holdfast, or that node runs an older version"
                )),
                _ => NoAdmission::NotYet(why),
            }
        })
    }
}

/// A connection for one request.
fn connect(url: &str, dialer: &Dialer) -> Result<Channel, Status> {
    let endpoint = Endpoint::from_shared(url.to_owned());
    let endpoint = endpoint.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let timeout = limits::JOIN_ANSWER_MAX + limits::PEER_PROBE_MAX;
    let endpoint = endpoint.connect_timeout(limits::PEER_CONNECT_MAX);
    Ok(dialer.channel(&endpoint.timeout(timeout)))
}
