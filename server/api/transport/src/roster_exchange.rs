//! Spreads the member list (the roster) between nodes, and finds out which processes run at the members' addresses.
//!
//! Periodically, and after each change, a node exchanges [`RosterNews`] with each peer. So a returning node learns of
//! new members, and a removed node learns that it was removed. The sender may be unknown, but a roster or an address is
//! taken only from a node that `Standing` has recognized.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use futures_util::future::BoxFuture;
use holdfast_access::audit::AuditLog;
use holdfast_consensus::raft::{NodeId, TransportError};
use holdfast_controller::membership::{Membership, MembershipError};
use holdfast_keyspace::roster::{Members, changes, features};
use holdfast_net::listener::Admission;
use holdfast_proto::{
    peer::{Presence, RosterNews, rosters_client::RostersClient, rosters_server::Rosters},
    v1::{JoinRequest, JoinResponse, MemberSession, Roster},
};
use holdfast_standing::{Event, Evidence, Relation};
use tonic::{Request, Response, Status};

use super::{
    GrpcTransport, Sender, applying::connect, client::within, evidence::Examiner,
    participation::Participation, trust::to_any_node,
};
use crate::{limits, old_peers};

/// The client and server side of the periodic roster exchange between nodes.
pub struct Gossip {
    /// The ids that this node sends with every call.
    pub sender: Sender,
    /// The peer URL that this node advertises.
    pub peer_url: String,
    /// Decides which parts of a peer's message this node accepts.
    pub participation: Arc<Participation>,
    /// Compares the data of other nodes with this node's.
    pub examiner: Examiner,
    /// Set once the roster has this node's current peer URL. From then on, the node stops announcing that URL itself.
    pub is_url_recorded: AtomicBool,
    /// The connections to peers.
    pub transport: Arc<GrpcTransport>,
    /// Answers requests to join.
    pub membership: Arc<Membership>,
    /// Gets a line for each request to join. `None` if auditing is off.
    pub audit: Option<Arc<AuditLog>>,
}

impl Gossip {
    /// Exchanges rosters with every peer periodically. Never returns.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.transport
                .for_each_peer(|peer| self.keep_informed(peer.id))
                .await
        })
    }

    async fn keep_informed(&self, peer: NodeId) -> Option<()> {
        let mut changes = self.members().subscribe();
        // Assume roster version 0 until the peer answers, so that it gets the full roster.
        let mut version = 0;
        loop {
            changes.borrow_and_update();
            let news = self.exchange_with(peer, version).await.ok();
            let news = news.filter(|_| self.relation_at(peer) == Relation::Member);
            let is_settled = news.is_some() && self.participation.cluster_serves();
            let pause = async {
                if is_settled {
                    let period = limits::GOSSIP_INTERVAL;
                    self.transport.until_due_unless_quiet(peer, period).await;
                } else {
                    tokio::time::sleep(limits::GOSSIP_RETRY_INTERVAL).await;
                }
            };
            version = news.map_or(0, |news| news.version);
            tokio::select! {
                () = pause => {}
                _ = changes.changed() => {}
            }
        }
    }

    /// Exchanges rosters with a peer. The local roster is sent only if it is newer than `version`.
    pub async fn exchange_with(
        &self,
        peer: NodeId,
        version: u64,
    ) -> Result<RosterNews, TransportError> {
        let mut client = RostersClient::new(self.transport.peer(peer)?.calls.clone());
        // The lineage is large. Send it only until the peer's relation to this node's data is known, because that never
        // changes.
        let presence = match self.relation_at(peer) {
            Relation::Unknown => self.examiner.presence_with_lineage(),
            _ => self.examiner.presence(),
        };
        let news = self.news(version, presence);
        let was_confirmed = self.participation.outward().is_confirmed_by(peer);
        let patience = self.transport.patience_with(peer, limits::PEER_PROBE_MAX);
        let news = within(peer, patience, client.exchange(news)).await;
        let news = news.inspect_err(|_| self.participation.step(Event::Silent(peer)))?;
        self.participation.step(Event::Answered {
            dialed: peer,
            news: &news,
            evidence: self.examine(&news),
            // With TLS, the certificate is that of `peer`, which must not speak for another member.
            is_trusted: news.node_id == peer || !self.transport.trust.tls.identifies_callers(),
            was_confirmed,
        });
        if news.node_id != peer {
            let why = format!("node {} answers at its address", news.node_id);
            return Err(TransportError::Refused { to: peer, why });
        }
        Ok(news)
    }

    /// Exchanges rosters with the node at this peer URL. Returns its reply if it is a verified member.
    pub async fn exchange_at(&self, url: &str) -> Option<RosterNews> {
        self.send_roster(url, self.examiner.presence_with_lineage())
            .await
    }

    /// If a node runs at a lost member's peer URL, tells that node that it belongs to this cluster.
    pub async fn claim(&self, url: &str) {
        self.send_roster(url, self.examiner.presence()).await;
    }

    async fn send_roster(&self, url: &str, presence: Presence) -> Option<RosterNews> {
        let channel = connect(url, &to_any_node(&self.transport.trust.tls, url)).ok()?;
        let news = self.news(0, presence);
        let news = RostersClient::new(channel).exchange(news).await;
        let news = news.ok()?.into_inner();
        let (participation, evidence) = (&self.participation, self.examine(&news));
        let is_member = participation.read(|it, facts| it.recognizes(facts, &news, &evidence));
        participation.step(Event::Found {
            peer_url: url,
            news: &news,
            evidence,
        });
        is_member.then_some(news)
    }

    /// Checks whether a member has moved to this peer URL, and if so uses that address. This finds members that moved
    /// at the same time as this node.
    pub async fn look_for_member_at(&self, url: &str) {
        let Some(news) = self.exchange_at(url).await else {
            return;
        };
        let member = news.node_id;
        if member == self.sender.node_id {
            return;
        }
        // The result can be ignored, because the call reports it to `Standing`.
        let _ = self.exchange_with(member, u64::MAX).await;
        self.participation.step(Event::Moved(&news));
    }

    fn relation_at(&self, peer: NodeId) -> Relation {
        (self.participation).recall(|standing| standing.relation_at(peer))
    }

    fn examine(&self, news: &RosterNews) -> Evidence {
        (self.examiner).examine(news.node_id, news.incarnation, news.presence.as_ref())
    }

    pub(crate) fn members(&self) -> &Members {
        &self.membership.registry.members
    }

    fn news(&self, their_version: u64, presence: Presence) -> RosterNews {
        let roster = self.members().now();
        let is_url_new = !self.is_url_recorded.load(Ordering::Relaxed);
        RosterNews {
            founding_id: self.sender.cluster_id,
            node_id: self.sender.node_id,
            incarnation: self.sender.incarnation,
            new_peer_url: if is_url_new {
                presence.peer_url.clone()
            } else {
                String::new()
            },
            version: roster.version,
            roster: (roster.version > their_version).then(|| (*roster).clone()),
            features: features::known(),
            presence: Some(presence),
            ..RosterNews::default()
        }
    }

    /// Admits a node if `may_join` agrees. `Unavailable` tells the node to ask again soon.
    pub(crate) async fn admit(
        &self,
        request: &JoinRequest,
        may_join: &(dyn Fn(changes::Admission, &Roster) -> bool + Sync),
    ) -> Result<JoinResponse, Status> {
        let process_id = request.former.as_ref().map_or(0, |it| it.process_id);
        let participation = &self.participation;
        if let Some(why) = participation.recall(|standing| standing.refusal_of(request)) {
            return Err(Status::unavailable(why));
        }
        let answers_for = |member| {
            process_id == 0 || participation.recall(|it| it.answers_for(process_id, member))
        };
        // A join reads `system` and writes to it. Between these, it may ask all nodes for their groups.
        let work = self.transport.patience(limits::JOIN_ANSWER_MAX);
        let work = self.transport.patience(work);
        let deadline = Instant::now() + work;
        let joined = (self.membership).join(request, may_join, &answers_for, deadline);
        let mut response = joined.await.map_err(refusal)?;
        let (roster, data) = (self.members().now(), &self.examiner.data);
        let boots = (roster.nodes()).filter_map(|it| Some((it.id, data.last_boot(it.id)?)));
        let boots = boots.map(|(member_id, boot)| MemberSession {
            member_id,
            number: boot.number,
            nonce: boot.nonce,
        });
        response.sessions = boots.collect();
        // A node that searches for its peers needs this node's current address, which the roster may not have yet.
        if let Some(roster) = response.roster.as_mut().filter(|_| response.member_id == 0) {
            let own = roster.members.iter_mut();
            let own = own.filter(|member| member.id == self.sender.node_id);
            own.for_each(|member| member.peer_url.clone_from(&self.peer_url));
        }
        Ok(response)
    }
}

fn refusal(error: MembershipError) -> Status {
    match error {
        MembershipError::Leaderless(_) => Status::unavailable(format!(
            "{error}. If that lasts, start its voters with their data; see docs/membership.md"
        )),
        MembershipError::Registry(_)
        | MembershipError::Paused(_)
        | MembershipError::StillUp(_)
        | MembershipError::NotAtAddress(_) => Status::unavailable(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

#[tonic::async_trait]
impl Rosters for Gossip {
    async fn exchange(&self, request: Request<RosterNews>) -> Result<Response<RosterNews>, Status> {
        let news = request.get_ref();
        let trust = &self.transport.trust;
        let is_node = trust.check_is_node(&request).is_ok();
        let has_same_founders = news.founding_id == self.sender.cluster_id;
        let (trusted, evidence) = if has_same_founders {
            (trust.trusts_roster(&request), self.examine(news))
        } else {
            (Ok(false), Evidence::default())
        };
        // A claim that this node belongs to a cluster counts even if the sender is not trusted as the member it names.
        let participation = &self.participation;
        participation.step(Event::Asked {
            news,
            evidence: evidence.clone(),
            is_node,
            is_trusted: matches!(trusted, Ok(true)),
        });
        trusted?;
        if news.presence.is_none() {
            let refusal = old_peers::refusal(news.node_id);
            return Err(Status::failed_precondition(refusal));
        }
        if participation.read(|standing, facts| standing.supersedes(facts, news)) {
            return Ok(Response::new(RosterNews {
                is_superseded: true,
                ..RosterNews::default()
            }));
        }
        if !has_same_founders {
            if !is_node {
                let mismatch = "etcdserver: cluster ID mismatch";
                return Err(Status::failed_precondition(mismatch));
            }
            return Ok(Response::new(self.news(u64::MAX, self.examiner.presence())));
        }
        if let Some(admission) = request.extensions().get::<Admission>()
            && self.members().now().node(news.node_id).is_some()
        {
            admission.mark_verified();
        }
        let presence = self.examiner.answer_to(news.presence.as_ref(), &evidence);
        let original = participation.recall(|standing| standing.original_of(news));
        Ok(Response::new(RosterNews {
            duplicate_of: original.unwrap_or_default(),
            ..self.news(news.version, presence)
        }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.answer_peer_join(&request).await.map(Response::new)
    }
}
