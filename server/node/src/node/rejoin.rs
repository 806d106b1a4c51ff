//! What a node does when it cannot prove what it has acknowledged: it stays out, and joins again with a new id.
//!
//! ```text
//!   a peer objects, the log is gone or damaged ─▶ stay out ─▶ ask for an id ─▶ new identity ─▶ restart
//!   no peer admits the node ─────────────────────────────────▶ ┘
//! ```
//!
//! The old id never votes again. The new id has promised nothing, and placement replaces the old id with it. A node
//! that no peer admits may have an empty directory, or may only be early. The cluster can tell which. A node with data
//! asks only after it has found that a serving cluster has the same history.

use holdfast_config::Rejoin;
use holdfast_host::Cause;
use holdfast_identity::Contents;
use holdfast_keyspace::roster::features;
use holdfast_proto::v1::FormerMember;
use holdfast_transport::{applying::Contact, roster_exchange::PERSON_MUST_DECIDE};

use super::{
    Inner, NodeFailure,
    admission::{Answer, Applicant},
    error::RunError,
    follow_roster::connected_peers,
};
use crate::limits;

impl Inner {
    /// Handles the error that ended the node's attempt to take part.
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

    /// Nodes that were given up for dead may be a quorum of the former cluster. They must not serve its clients.
    pub(super) async fn stay_out_if_superseded(&self) {
        let mut is_superseded = self.context.gossip.is_superseded.subscribe();
        // The sender lives in `self`.
        let _ = is_superseded.wait_for(|is| *is).await;
        let why = "its cluster was recovered without this data directory";
        self.stay_out(why, why.to_owned()).await;
    }

    /// From now on the node neither votes nor acknowledges anything. The first reason is the one that it reports.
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

    /// Asks for a new member id whenever the node takes no part. Once it has one, the node must restart.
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
                // The sender lives in `self`.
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

    /// Why it is not proven that the cluster holds everything in this node's directory.
    fn why_data_must_stay(&self) -> Option<String> {
        let gossip = &self.context.gossip;
        let is_empty = Contents::read(self.context.data.path()) == Contents::Nothing;
        // An operator has accepted the loss of what a recovered cluster lacks.
        if is_empty || *gossip.is_superseded.borrow() {
            return None;
        }
        gossip.recognition.rival().or_else(|| {
            let is_serving = gossip.recognition.cluster_serves();
            (!is_serving).then(|| format!("no member of its cluster serves. {PERSON_MUST_DECIDE}"))
        })
    }

    /// Adds to the reason for staying out why there is no new id yet.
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
