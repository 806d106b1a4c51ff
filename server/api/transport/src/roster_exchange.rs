//! Spreads the member list (the roster) between nodes, and finds out which processes run at the members' addresses.
//!
//! Every second, and after each change, a node exchanges [`RosterNews`] with each peer. So a returning node learns of
//! new members, and a removed node learns that it was removed. The sender may be unknown, but a roster or an
//! address is taken only from a node that [`Recognition`] has accepted.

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
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::{
    GrpcTransport, Sender,
    applying::connect,
    client::within,
    recognition::{Answer, Recognition, Relation},
    trust::to_any_node,
};
use crate::limits;

/// The client and server side of the periodic roster exchange between nodes.
pub struct Gossip {
    /// The ids that this node sends with every call.
    pub sender: Sender,
    /// Verifies that other nodes are members of this cluster.
    pub recognition: Arc<Recognition>,
    /// The founding ids (hashes of the initial configuration) that this cluster had before each recovery.
    pub former_founding_ids: Vec<u64>,
    /// Set once a peer says that the cluster of this node was recovered without it.
    pub is_superseded: watch::Sender<bool>,
    /// Set once the roster has this node's current peer URL. From then on, the node stops announcing that URL itself.
    pub is_url_recorded: AtomicBool,
    /// The roster of a cluster that counts this node as a member, while this node has no cluster.
    ///
    /// Founders know only each other. If they all lose their disks, only the messages of the other members keep them
    /// from founding a second cluster.
    pub claim: watch::Sender<Option<Roster>>,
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
            let answer = self.recognition.contacts.answer(peer);
            let is_member = answer.is_some_and(|it| it.relation == Relation::Member);
            let news = news.filter(|_| is_member);
            let pause = if news.is_some() && self.recognition.cluster_serves() {
                limits::GOSSIP_INTERVAL
            } else {
                limits::GOSSIP_RETRY_INTERVAL
            };
            version = news.map_or(0, |news| news.version);
            let _ = tokio::time::timeout(pause, changes.changed()).await;
        }
    }

    /// Exchanges rosters with a peer. The local roster is sent only if it is newer than `version`.
    pub async fn exchange_with(
        &self,
        peer: NodeId,
        version: u64,
    ) -> Result<RosterNews, TransportError> {
        let recognition = &self.recognition;
        let mut client = RostersClient::new(self.transport.peer(peer)?.calls.clone());
        let known = recognition.contacts.answer(peer);
        let known = known.filter(|known| known.relation != Relation::Unknown);
        // Send this node's history of runs and log positions only until the peer's process is classified as a member or
        // not. The history is large, and the classification never changes.
        let history = known.is_none().then(|| recognition.history(None));
        let news = self.news(version, recognition.presence(history));
        // Until the peer has accepted this process, it may mistake it for a duplicate of the process before the
        // restart.
        let is_accepted = recognition.gate.lets(peer);
        let patience = self.transport.patience_with(peer, limits::PEER_PROBE_MAX);
        let news = within(peer, patience, client.exchange(news)).await;
        let news = news.inspect_err(|_| recognition.contacts.set_answer(peer, None))?;
        let answer = self.judge_answer(&news, known);
        // With TLS, the certificate is that of `peer`, which must not speak for another member.
        if news.node_id == peer || news.is_superseded || !self.transport.trust.tls.is_required() {
            self.learn(&news, &answer);
        }
        if is_accepted && answer.relation == Relation::Member && !news.duplicate_of.is_empty() {
            let original = Some(news.duplicate_of.clone());
            recognition.duplicate_of.send_replace(original);
        }
        if news.node_id != peer && answer.relation == Relation::Member {
            self.note_if_moved(news.node_id, &answer.presence);
        }
        let answer = Some(answer).filter(|_| !news.is_superseded);
        recognition.contacts.set_answer(peer, answer);
        if news.node_id != peer {
            let why = format!("node {} answers at its address", news.node_id);
            return Err(TransportError::Refused { to: peer, why });
        }
        Ok(news)
    }

    /// Exchanges rosters with the node at this peer URL. Returns its reply if it is a verified member.
    pub async fn exchange_at(&self, url: &str) -> Option<RosterNews> {
        let channel = connect(url, &to_any_node(&self.transport.trust.tls, url)).ok()?;
        let history = self.recognition.history(None);
        let news = self.news(0, self.recognition.presence(Some(history)));
        let news = RostersClient::new(channel).exchange(news).await;
        let news = news.ok()?.into_inner();
        let answer = self.judge_answer(&news, None);
        self.learn(&news, &answer);
        (answer.relation == Relation::Member).then_some(news)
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
        // The result can be ignored, because the call records it in `contacts`.
        let _ = self.exchange_with(member, u64::MAX).await;
        let peer_url = match news.presence {
            Some(presence) if presence.may_take_part => presence.peer_url,
            Some(_) => return,
            None => news.new_peer_url,
        };
        if !self.recognition.contacts.is_answering(member) {
            self.take_address(member, news.incarnation, &peer_url);
        }
    }

    fn note_if_moved(&self, member: NodeId, presence: &Presence) {
        if presence.may_take_part && presence.peer_url != self.recorded_url(member) {
            (self.recognition.contacts).note_move(member, &presence.peer_url);
        }
    }

    /// Switches to the new address of a member. The caller has verified the member, and its old address does not
    /// answer.
    pub(crate) fn take_address(&self, member: NodeId, incarnation: u64, peer_url: &str) {
        if self.is_on_record(member, incarnation) {
            self.members().has_moved(member, peer_url);
        }
    }

    fn is_on_record(&self, member: NodeId, incarnation: u64) -> bool {
        let roster = self.members().now();
        (roster.node(member)).is_some_and(|member| member.incarnation == incarnation)
    }

    fn members(&self) -> &Members {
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

    /// Classifies the sender of an answer. `known` is the last answer from the same address.
    fn judge_answer(&self, news: &RosterNews, known: Option<Answer>) -> Answer {
        let presence = match &news.presence {
            Some(presence) => without_history(presence),
            // Older versions send no presence, so assume that the node serves.
            None => Presence {
                peer_url: self.recorded_url(news.node_id),
                may_take_part: true,
                takes_part: true,
                serves: true,
                ..Presence::default()
            },
        };
        let history = news.presence.as_ref().and_then(|it| it.history.as_ref());
        let ids = |it: &Presence| (it.process_id, it.cluster_id);
        let known =
            known.filter(|it| presence.process_id != 0 && ids(&it.presence) == ids(&presence));
        let relation = match known {
            Some(known) => known.relation,
            None if news.is_superseded => Relation::Unknown,
            // A partial history cannot classify the sender, because its record of process runs may be outdated.
            None if history.is_some_and(|history| history.is_partial) => Relation::Unknown,
            None => self.judge(news),
        };
        Answer {
            node: news.node_id,
            presence,
            relation,
        }
    }

    fn judge(&self, news: &RosterNews) -> Relation {
        (self.recognition).judge(news.node_id, news.incarnation, news.presence.as_ref())
    }

    fn recorded_url(&self, member: NodeId) -> String {
        let roster = self.members().now();
        let url = roster.member(member).map(|member| member.peer_url.clone());
        url.unwrap_or_default()
    }

    /// Processes the answer of a node that this node dialed: adopts its roster, or records a conflict.
    fn learn(&self, news: &RosterNews, answer: &Answer) {
        let (recognition, presence) = (&self.recognition, &answer.presence);
        if news.is_superseded {
            self.is_superseded.send_replace(true);
        }
        match answer.relation {
            Relation::Member => self.adopt(news),
            Relation::Unknown => {}
            // The address of a dead member may have gone to an unrelated cluster.
            Relation::OtherCluster if presence.cluster_name != recognition.own.cluster_name => {}
            _ => self.note_unverified(presence),
        }
    }

    fn adopt(&self, news: &RosterNews) {
        if let Some(roster) = &news.roster {
            self.members().adopt(roster);
        }
    }

    fn note_unverified(&self, presence: &Presence) {
        let roster = self.members().now();
        // Nodes left behind by a recovery are no conflict, because this cluster orders them to stop participating.
        if !roster.former_cluster_ids.contains(&presence.cluster_id) {
            self.recognition.contacts.note_unverified(presence);
        }
    }

    /// Checks whether another cluster lists this node's address among its members.
    fn check_claim(&self, news: &RosterNews) {
        holdfast_planted::planted!(WipedVoterVotes => return);
        let own = &self.recognition.own;
        let has_same_name = match &news.presence {
            Some(presence) => presence.cluster_name == own.cluster_name,
            None => news.founding_id == self.sender.cluster_id,
        };
        let claim = news.roster.as_ref().filter(|roster| {
            let member = roster.nodes().find(|member| member.is_at(&own.peer_url));
            member.is_some_and(|member| ![0, self.sender.incarnation].contains(&member.incarnation))
        });
        let Some(roster) = claim.filter(|_| has_same_name) else {
            return;
        };
        match (self.members().cluster_id(), &news.presence) {
            (0, _) => drop(self.claim.send_replace(Some(roster.clone()))),
            (own_id, Some(presence)) if own_id != roster.cluster_id => {
                self.note_unverified(&without_history(presence));
            }
            _ => {}
        }
    }

    /// Processes a roster exchange request from a node that has this cluster's founding id.
    fn hear(&self, news: &RosterNews) {
        let (contacts, sender) = (&self.recognition.contacts, news.node_id);
        let Some(presence) = news.presence.as_ref().map(without_history) else {
            return self.hear_older_program(news);
        };
        if contacts.is_introduced(sender, presence.process_id) && !presence.stays_out {
            self.take_address(sender, news.incarnation, &news.new_peer_url);
        }
        if contacts.refresh(sender, &presence) {
            return self.adopt(news);
        }
        // This node may have taken the address of a clone while it could not reach the original.
        if presence.serves && contacts.knows_other_process(sender, presence.process_id) {
            self.note_if_moved(sender, &presence);
        }
        let own = self.members().now();
        match self.judge(news) {
            Relation::OtherCluster => {}
            Relation::OldCopy | Relation::OtherHistory => self.note_unverified(&presence),
            Relation::Member | Relation::Unknown => {
                let is_newer = presence.cluster_id == own.cluster_id && news.version > own.version;
                if is_newer && presence.has_quorum {
                    contacts.note_newer_roster(&presence.peer_url);
                }
            }
        }
    }

    /// Processes a request from an older version, which sends nothing that distinguishes a copy from its original.
    fn hear_older_program(&self, news: &RosterNews) {
        let is_on_record = self.is_on_record(news.node_id, news.incarnation);
        if is_on_record || !self.recognition.cluster_serves() {
            self.adopt(news);
        }
        let is_introduced = self.recognition.contacts.is_introduced(news.node_id, 0);
        if is_introduced && !self.recognition.contacts.is_answering(news.node_id) {
            self.take_address(news.node_id, news.incarnation, &news.new_peer_url);
        }
    }

    /// Returns whether the sender belongs to the cluster from which this cluster was recovered.
    fn supersedes(&self, news: &RosterNews) -> bool {
        let former = &self.members().now().former_cluster_ids;
        let cluster_id = news.presence.as_ref().map_or(0, |it| it.cluster_id);
        // Older versions neither send nor record cluster ids.
        let may_be_former = cluster_id == 0 || former.is_empty() || former.contains(&cluster_id);
        news.founding_id != self.sender.cluster_id
            && self.former_founding_ids.contains(&news.founding_id)
            && may_be_former
    }

    /// If the sender is a duplicate of a running member, returns the peer URL of the original process.
    fn duplicate_of(&self, news: &RosterNews) -> Option<String> {
        let process_id = news.presence.as_ref()?.process_id;
        let other = self.recognition.contacts.answer(news.node_id)?;
        let is_duplicate = other.is_from(news.node_id)
            && other.presence.takes_part
            && ![0, process_id].contains(&other.presence.process_id);
        is_duplicate.then_some(other.presence.peer_url)
    }

    /// Admits a node if `may_join` agrees. `Unavailable` tells the node to ask again soon.
    pub(crate) async fn admit(
        &self,
        request: &JoinRequest,
        may_join: &(dyn Fn(changes::Admission, &Roster) -> bool + Sync),
    ) -> Result<JoinResponse, Status> {
        let process_id = request.former.as_ref().map_or(0, |it| it.process_id);
        let contacts = &self.recognition.contacts;
        let answers_for = |member| process_id == 0 || contacts.answers_for(process_id, member);
        // A join reads `system` and writes to it. Between these, it may ask all nodes for their groups.
        let work = self.transport.patience(limits::JOIN_ANSWER_MAX);
        let work = self.transport.patience(work);
        let deadline = Instant::now() + work;
        let joined = (self.membership).join(request, may_join, &answers_for, deadline);
        let mut response = joined.await.map_err(refusal)?;
        let sessions = self.recognition.data.last_sessions().into_iter();
        let sessions = sessions.filter(|(id, _)| self.members().now().node(*id).is_some());
        let sessions = sessions.map(|(member_id, session)| MemberSession {
            member_id,
            number: session.number,
            nonce: session.nonce,
        });
        response.sessions = sessions.collect();
        // A node that searches for its peers needs this node's current address, which the roster may not have yet.
        if let Some(roster) = response.roster.as_mut().filter(|_| response.member_id == 0) {
            let own = roster.members.iter_mut();
            let own = own.filter(|member| member.id == self.sender.node_id);
            own.for_each(|member| member.peer_url.clone_from(&self.recognition.own.peer_url));
        }
        Ok(response)
    }
}

/// The advice for operators in errors about a cluster without a quorum.
pub const NO_QUORUM_ADVICE: &str = "If a majority of the nodes has lost its data, a person must decide: put their \
     data directories back, or accept a possible loss of writes with `holdfast recover`";

fn refusal(error: MembershipError) -> Status {
    match error {
        MembershipError::Registry(_) | MembershipError::Leaderless(_) => {
            Status::unavailable(format!("{error}. {NO_QUORUM_ADVICE}"))
        }
        MembershipError::Paused(_)
        | MembershipError::StillUp(_)
        | MembershipError::NotAtAddress(_) => Status::unavailable(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

fn without_history(presence: &Presence) -> Presence {
    Presence {
        history: None,
        ..presence.clone()
    }
}

#[tonic::async_trait]
impl Rosters for Gossip {
    async fn exchange(&self, request: Request<RosterNews>) -> Result<Response<RosterNews>, Status> {
        let news = request.get_ref();
        if self.supersedes(news) {
            return Ok(Response::new(RosterNews {
                is_superseded: true,
                ..RosterNews::default()
            }));
        }
        let (trust, registry) = (&self.transport.trust, &self.membership.registry);
        let is_node = trust.check_is_node(&request, registry).is_ok();
        if is_node {
            self.check_claim(news);
        }
        if news.founding_id != self.sender.cluster_id {
            // An older version would assume that any successful answer comes from its own cluster.
            if !is_node || news.presence.is_none() {
                let mismatch = "etcdserver: cluster ID mismatch";
                return Err(Status::failed_precondition(mismatch));
            }
            let presence = self.recognition.presence(None);
            return Ok(Response::new(self.news(u64::MAX, presence)));
        }
        if trust.trusts_roster(&request, registry)? {
            self.hear(news);
        }
        if let Some(admission) = request.extensions().get::<Admission>()
            && self.members().now().node(news.node_id).is_some()
        {
            admission.mark_verified();
        }
        let presence = self.recognition.answer_to(news.presence.as_ref());
        Ok(Response::new(RosterNews {
            duplicate_of: self.duplicate_of(news).unwrap_or_default(),
            ..self.news(news.version, presence)
        }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.answer_peer_join(&request).await.map(Response::new)
    }
}
