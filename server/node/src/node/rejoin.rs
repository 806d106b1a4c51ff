//! Handles a node that may have lost acknowledged data: it stays out of the cluster, and rejoins with a new member id.
//!
//! ```text
//!   a peer objects, the log is gone or damaged ─▶ stay out ─▶ ask for an id ─▶ new identity ─▶ restart
//!   no peer admits the node ─────────────────────────────────▶ ┘
//! ```
//!
//! The old id never votes again. The new id has acknowledged nothing, and placement replaces the old id with it. A node
//! that no peer admits may have lost its directory, or may only have started early. The cluster can tell these cases
//! apart. A node with data asks for a new id only after it has found that a serving cluster has the same history.

use holdfast_config::Rejoin;
use holdfast_host::Cause;
use holdfast_identity::Contents;
use holdfast_keyspace::roster::features;
use holdfast_proto::v1::FormerMember;
use holdfast_transport::{applying::Contact, roster_exchange::NO_QUORUM_ADVICE};

use super::{
    Inner, NodeFailure,
    admission::{Answer, Applicant},
    error::RunError,
    follow_roster::connected_peers,
};
use crate::limits;

impl Inner {
    /// Handles the error that ended the node's attempt to join its cluster and run its Raft groups.
    pub(super) async fn give_up(&self, error: RunError) {
        match &error {
            RunError::StaysOut(why) => return self.stay_out_after_loss(why).await,
            error if error.is_damage() && self.may_rejoin() => {
                self.stay_out_after_loss(&error.to_string()).await;
                tokio::time::sleep(limits::REJOIN_AFTER_DAMAGE_MAX).await;
            }
            _ => {}
        }
        self.fail(&error);
    }

    fn may_rejoin(&self) -> bool {
        let roster = self.context.registry.members.now();
        self.context.config.node.rejoin == Rejoin::Auto
            && roster.has_feature(features::MEMBERS)
            && roster.nodes().count() > 1
    }

    async fn stay_out_after_loss(&self, loss: &str) {
        let remedy = match self.context.config.node.rejoin {
            Rejoin::Auto => "The node asks the cluster for a new member id",
            Rejoin::Never => {
                "Put the data directory back as it last was, with its log, or start with --rejoin auto"
            }
        };
        let why = format!(
            "{loss}. A voter that lost its data must not vote again: what it acknowledged could be lost. {remedy}; \
             until then the others go on without it"
        );
        self.stay_out(loss, why).await;
    }

    pub(super) async fn stay_out_as_removed(&self) {
        let id = self.context.config.node.id;
        let why = format!("member {id} was removed from the cluster, or has been replaced");
        self.stay_out(&why, why.clone()).await;
    }

    /// Takes this node out of service once its cluster was recovered without it. The nodes that a recovery left out may
    /// be a quorum of the former cluster, and must not serve clients.
    pub(super) async fn stay_out_if_superseded(&self) {
        let mut is_superseded = self.context.gossip.is_superseded.subscribe();
        // The wait cannot fail, because `self` owns the channel's sender.
        let _ = is_superseded.wait_for(|is| *is).await;
        let why = "its cluster was recovered without this data directory";
        self.stay_out(why, why.to_owned()).await;
    }

    /// Stops the node from voting and acknowledging entries. Only the first reason is reported.
    pub(super) async fn stay_out(&self, loss: &str, why: String) {
        self.gate.close();
        self.stall_monitor.stay_out();
        if self.loss.borrow().is_none() {
            tracing::error!("this node stays out of the cluster: {why}");
            *self.context.stays_out.write() = Some(why);
            self.loss.send_replace(Some(loss.to_owned()));
        }
        self.stop_groups().await;
    }

    /// Asks for a new member id while the node is excluded from its cluster. With the new id, the node must restart.
    pub(super) async fn rejoin_if_needed(&self) {
        let context = &self.context;
        if context.config.node.rejoin == Rejoin::Never {
            return;
        }
        holdfast_planted::planted!(WipedVoterVotes => return);
        let mut applicant = Applicant::new(&context.config, &context.tls);
        let mut losses = self.loss.subscribe();
        let (mut pause, mut reported) = (limits::GOSSIP_INTERVAL, String::new());
        loop {
            let _ = tokio::time::timeout(pause, losses.changed()).await;
            if self.gate.is_open() {
                // The wait cannot fail, because `self` owns the channel's sender.
                let _ = losses.wait_for(Option::is_some).await;
            }
            let recognition = &context.gossip.recognition;
            if recognition.duplicate_of.borrow().is_some() {
                return;
            }
            let loss = losses.borrow_and_update().clone();
            if loss.is_none() && context.registry.members.cluster_id() != 0 {
                continue;
            }
            let claim = context.gossip.claim.borrow().clone();
            let roster = claim.map_or_else(|| context.registry.members.now(), Into::into);
            for peer in connected_peers(&context.config, &roster) {
                let contact = Contact::Peer(peer.url);
                if !applicant.contacts.contains(&contact) {
                    applicant.contacts.push(contact);
                }
            }
            let identity = context.data.identity();
            let former = FormerMember {
                id: identity.node_id,
                founding_id: identity.founding_id,
                incarnation: if loss.is_some() {
                    0
                } else {
                    identity.incarnation
                },
                reason: (loss.clone()).unwrap_or_else(|| "its data directory is empty".to_owned()),
                process_id: recognition.own.process_id,
                ..FormerMember::default()
            };
            let answer = match self.why_data_must_stay() {
                Some(why) => Answer::NotYet(why),
                None => applicant.ask(Some(former)).await,
            };
            let why;
            (pause, why) = match answer {
                Answer::Admitted(next) => return self.restart_as(*next).await,
                Answer::NotNeeded(_) => (limits::JOIN_REFUSED_INTERVAL, None),
                Answer::NotYet(why) => (limits::JOIN_RETRY_INTERVAL, Some(why)),
                Answer::Refused(why) => (limits::JOIN_REFUSED_INTERVAL, Some(why)),
            };
            if let Some(why) = why.filter(|why| loss.is_some() && *why != reported) {
                self.report_waiting(&why);
                reported = why;
            }
        }
    }

    /// Returns why the node must keep its data, or `None` if the data may be set aside for a new member id.
    fn why_data_must_stay(&self) -> Option<String> {
        let gossip = &self.context.gossip;
        let is_empty = Contents::read(self.context.data.path()) == Contents::Nothing;
        // After a recovery, an operator has accepted the loss of any data that the recovered cluster lacks.
        if is_empty || *gossip.is_superseded.borrow() {
            return None;
        }
        gossip.recognition.rival().or_else(|| {
            let is_serving = gossip.recognition.cluster_serves();
            (!is_serving).then(|| format!("no member of its cluster serves. {NO_QUORUM_ADVICE}"))
        })
    }

    /// Logs why the node has no new member id yet, and appends that to its reported reason for staying out.
    fn report_waiting(&self, why: &str) {
        const WAITS: &str = ". It has no new member id yet: ";
        tracing::warn!(why, "this node waits for a new member id");
        if let Some(text) = &mut *self.context.stays_out.write() {
            text.truncate(text.find(WAITS).unwrap_or(text.len()));
            text.push_str(WAITS);
            text.push_str(why);
        }
    }

    async fn restart_as(&self, next: holdfast_identity::Identity) {
        let why = format!(
            "member {} has been replaced by member {}",
            self.context.config.node.id, next.node_id
        );
        self.stay_out(&why, why.clone()).await;
        match tokio::task::block_in_place(|| self.context.data.replace(next)) {
            Ok(()) => self.end_with(NodeFailure {
                cause: Cause::Other,
                why,
                needs_restart: true,
            }),
            Err(error) => self.fail(&error.into()),
        }
    }
}
