//! Applies roster changes to the node's connections, its failure detector, and the roster copy in its data directory.
//!
//! It also records the node's own name, zone, role and addresses in the roster, because they may change with a restart.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Instant};

use futures_util::future::join_all;
use holdfast_config::Config;
use holdfast_consensus::raft::NodeId;
use holdfast_controller::membership::MembershipError;
use holdfast_detector::PeerList;
use holdfast_keyspace::roster::{configured_role, features};
use holdfast_proto::v1::{Member, Roster};
use holdfast_transport::client::PeerAddress;

use super::{
    Inner,
    admission::{Applicant, configured_peer_urls},
};
use crate::limits;

/// Returns the address at which this node reaches a member. A configured route to a node's first id also applies to its
/// later ids.
fn address(config: &Config, member: &Member) -> PeerAddress {
    let url = config.node.route(
        member.id,
        config.node.route(member.first_id, &member.peer_url),
    );
    // A configured route leads to the member's peer port, so it needs TLS if the member's own URL does.
    let url = match url.strip_prefix("http://") {
        Some(rest) if member.peer_url.starts_with("https://") => format!("https://{rest}"),
        _ => url.to_owned(),
    };
    PeerAddress { id: member.id, url }
}

/// Returns the addresses of all current members except this node.
pub(super) fn connected_peers(config: &Config, roster: &Roster) -> Vec<PeerAddress> {
    let peers = roster.nodes().filter(|member| member.id != config.node.id);
    peers.map(|member| address(config, member)).collect()
}

/// Returns the peers that the failure detector watches. Includes replaced member ids, because an unwatched voter would
/// count as healthy.
pub(super) fn watched_peers(config: &Config, roster: &Roster) -> Vec<(NodeId, String)> {
    let members = roster.members.iter();
    let peers = members.filter(|member| member.has_started() && member.id != config.node.id);
    peers
        .map(|member| (member.id, address(config, member).url))
        .collect()
}

impl Inner {
    /// Runs all tasks that follow the roster, until the future is dropped.
    pub(super) async fn follow_members(&self, detector: PeerList) {
        tokio::join!(
            self.connect_to_members(),
            self.watch_for_conflicts(detector),
            self.stay_out_if_duplicate(),
            self.steer_clients(),
            self.store_rosters(),
            self.context.gossip.run(),
            self.find_moved_peers(),
            self.stay_out_if_superseded(),
            self.record_own_addresses(),
            self.record_own_role(),
        );
    }

    async fn connect_to_members(&self) {
        let config = &self.context.config;
        let mut rosters = self.context.registry.members.subscribe();
        loop {
            let roster = rosters.borrow_and_update().clone();
            if let Err(error) = self.transport.set_peers(connected_peers(config, &roster)) {
                tracing::error!(%error, "the peer URL of a member is not usable");
            }
            self.versions.allow(features::state_version(&roster));
            if roster.node(config.node.id).is_none() {
                self.stay_out_as_removed().await;
            }
            // The wait cannot fail, because the registry owns the channel's sender.
            let _ = rosters.changed().await;
        }
    }

    /// Saves each new roster in the data directory. This is a separate task, so that updates of connections never wait
    /// for a stalled disk.
    async fn store_rosters(&self) {
        let mut rosters = self.context.registry.members.subscribe();
        loop {
            let (roster, data) = (
                rosters.borrow_and_update().clone(),
                self.context.data.clone(),
            );
            if roster.version > 0 && data.identity().roster.as_ref() != Some(&roster) {
                let stored = tokio::task::spawn_blocking(move || data.set_roster(&roster)).await;
                if let Ok(Err(error)) = stored {
                    tracing::warn!(%error, "the roster is not stored yet; a restart would begin with an older one");
                    tokio::time::sleep(limits::JOIN_REFUSED_INTERVAL).await;
                    continue;
                }
            }
            let _ = rosters.changed().await;
        }
    }

    /// Searches for members that no longer answer at their recorded addresses.
    ///
    /// If several nodes have moved, the new addresses are only in the configurations. If all members were replaced, the
    /// new addresses are only in the messages of the new members.
    async fn find_moved_peers(&self) {
        let (gossip, members) = (&self.context.gossip, &self.context.registry.members);
        let recognition = &gossip.recognition;
        let (mut has_met_all, mut searched_at) = (false, Instant::now());
        loop {
            tokio::time::sleep(limits::JOIN_RETRY_INTERVAL).await;
            if members.cluster_id() == 0 {
                continue;
            }
            let moves = recognition.contacts.take_moves();
            join_all(moves.iter().map(|url| gossip.look_for_member_at(url))).await;
            has_met_all |= self.reaches_all_members();
            let is_serving = recognition.cluster_serves();
            if !is_serving && (recognition.has_listened() || self.gate.is_closed()) {
                let newer = recognition.contacts.newer_rosters();
                join_all(newer.iter().map(|url| gossip.exchange_at(url))).await;
            }
            let is_due = !has_met_all && searched_at.elapsed() >= limits::JOIN_REFUSED_INTERVAL;
            if !is_serving || is_due {
                self.search_configured_urls().await;
                searched_at = Instant::now();
            }
        }
    }

    fn reaches_all_members(&self) -> bool {
        let contacts = &self.context.gossip.recognition.contacts;
        let peers = self.transport.peer_ids();
        peers.into_iter().all(|peer| contacts.is_answering(peer))
    }

    async fn search_configured_urls(&self) {
        let (config, gossip) = (&self.context.config, &self.context.gossip);
        let mut urls: BTreeSet<String> = configured_peer_urls(config).collect();
        if !config.cluster.join.is_empty() {
            let applicant = Applicant::new(config, &self.context.tls);
            urls.extend(applicant.find_peers(&self.context.data.identity()).await);
        }
        let known = connected_peers(config, &self.context.registry.members.now());
        urls.retain(|url| known.iter().all(|peer| peer.url != *url));
        join_all(urls.iter().map(|url| gossip.look_for_member_at(url))).await;
    }

    /// Asks for the configured role until the cluster grants it. Retries after a refusal too, because the members may
    /// change.
    async fn record_own_role(&self) {
        let (context, mut logged) = (&self.context, String::new());
        let (me, Some(role)) = (context.config.node.id, configured_role(&context.config)) else {
            return;
        };
        self.gate.opened().await;
        loop {
            let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
            let Err(error) = context.membership.set_role(me, role, deadline).await else {
                return;
            };
            let is_refused = !matches!(
                error,
                MembershipError::Registry(_) | MembershipError::Leaderless(_)
            );
            if is_refused && logged != error.to_string() {
                logged = error.to_string();
                tracing::warn!(%error, role = role.name(), "this node keeps its former role for now");
            }
            let pause = if is_refused {
                limits::JOIN_REFUSED_INTERVAL
            } else {
                limits::JOIN_RETRY_INTERVAL
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn record_own_addresses(&self) {
        let node = &self.context.config.node;
        let mut rosters = self.context.registry.members.subscribe();
        let _ = rosters.wait_for(|roster| roster.version > 0).await;
        // Wait until peers accept this data directory, so that an old copy cannot overwrite the member's addresses.
        self.gate.opened().await;
        let own_values = |member: &mut Member| {
            if !node.name.is_empty() {
                member.name.clone_from(&node.name);
            }
            member.zone.clone_from(&node.zone);
            member.peer_url.clone_from(&node.advertise_peer_url);
            member.client_url.clone_from(&node.advertise_client_url);
        };
        loop {
            let deadline = Instant::now() + limits::MEMBERS_CHANGE_MAX;
            match self
                .context
                .membership
                .update(node.id, own_values, deadline)
                .await
            {
                Ok(()) => break,
                Err(MembershipError::Rule(error)) => {
                    tracing::warn!(%error, "the name and addresses of this node were not recorded");
                    // The node keeps announcing its address directly to its peers.
                    return;
                }
                Err(_) => tokio::time::sleep(limits::JOIN_RETRY_INTERVAL).await,
            }
        }
        self.context
            .gossip
            .is_url_recorded
            .store(true, Ordering::Relaxed);
    }
}
