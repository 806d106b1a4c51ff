//! Keeps a node out of the cluster while it is a clone of a running member, or while another cluster uses its cluster's
//! addresses.
//!
//! Neither case is a loss of data. So the node asks for no new id and changes no file, and its message tells the
//! operator what to do. A clone stays out until it restarts. A conflict with another cluster ends as soon as that
//! cluster has no quorum.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use holdfast_config::Config;
use holdfast_consensus::raft::CommittedLog;
use holdfast_detector::PeerList;
use holdfast_identity::DataDir;
use holdfast_keyspace::{Keyspaces, Registry};
use holdfast_proto::peer::Presence;
use holdfast_transport::{Gate, Sender, recognition::Recognition};

use super::{Inner, follow_roster::watched_peers};
use crate::limits;

/// Creates the peer recognition state of a node that has not met any peer yet.
pub(super) fn recognition(
    config: &Config,
    sender: Sender,
    data: &Arc<DataDir>,
    registry: &Arc<Registry>,
    keyspaces: &Arc<Keyspaces>,
    gate: &Arc<Gate>,
) -> Arc<Recognition> {
    Arc::new(Recognition {
        data: data.clone(),
        registry: registry.clone(),
        keyspaces: keyspaces.clone(),
        name: config.node.name.clone(),
        has_configured_id: config.cluster.join.is_empty(),
        gate: gate.clone(),
        own: Presence {
            cluster_name: config.cluster.name.clone(),
            process_id: sender.process_id,
            peer_url: config.node.advertise_peer_url.clone(),
            ..Presence::default()
        },
        contacts: Arc::default(),
        committed: Default::default(),
        term_starts: Default::default(),
        is_held: false.into(),
        duplicate_of: Default::default(),
    })
}

impl Inner {
    /// Lets peers compare their committed log positions with this node's. The wait for conflicting clusters counts from
    /// `since`.
    pub(super) fn share_history(self: &Arc<Self>, since: Instant) {
        let inner = Arc::downgrade(self);
        let read = move || inner.upgrade().map(|it| it.committed()).unwrap_or_default();
        let committed = &self.context.gossip.recognition.committed;
        committed.get_or_init(|| (since, Box::new(read)));
    }

    /// Returns the committed log position of each group. Omits a group whose position cannot be read, because that
    /// group fails anyway.
    fn committed(&self) -> Vec<CommittedLog> {
        let Some(log) = self.log.lock().clone() else {
            return Vec::new();
        };
        let states = self.states.lock();
        let groups = states
            .iter()
            .filter_map(|(id, open)| CommittedLog::read(log.group(*id).ok()?, &open.store).ok()?);
        groups.collect()
    }

    pub(super) async fn stay_out_if_duplicate(&self) {
        let mut duplicate_of = self.context.gossip.recognition.duplicate_of.subscribe();
        let found = duplicate_of.wait_for(Option::is_some).await;
        let url = found.ok().and_then(|url| url.clone()).unwrap_or_default();
        let why = format!(
            "member {} already runs at {url}, so this data directory is a copy. Nothing was changed. Stop this node. \
             To move a member, stop it before you start its data directory elsewhere",
            self.context.config.node.id
        );
        self.stay_out(&why, why.clone()).await;
    }

    /// Reports conflicts, and keeps the failure detector's peers up to date.
    ///
    /// During a conflict, the node exchanges no heartbeats, so that no node of the other cluster counts it as a working
    /// member.
    pub(super) async fn watch_for_conflicts(&self, detector: PeerList) {
        let (context, recognition) = (&self.context, &self.context.gossip.recognition);
        let mut rosters = context.registry.members.subscribe();
        let mut watched = None;
        loop {
            let roster = rosters.borrow_and_update().clone();
            let is_held = self.show_conflict(recognition.conflict());
            let is_excluded = is_held || recognition.duplicate_of.borrow().is_some();
            let peers = if is_excluded {
                Vec::new()
            } else {
                watched_peers(&context.config, &roster)
            };
            if watched.as_ref() != Some(&peers) {
                detector.set(peers.clone());
                watched = Some(peers);
            }
            let _ = tokio::time::timeout(limits::CONFLICT_CHECK_INTERVAL, rosters.changed()).await;
        }
    }

    /// Sets or clears a conflict as the reason why the node stays out, unless there is a permanent reason. Returns
    /// whether a conflict is now the reason.
    fn show_conflict(&self, conflict: Option<String>) -> bool {
        let mut shown = self.context.stays_out.write();
        if self.gate.is_closed() {
            return false;
        }
        match (&*shown, &conflict) {
            (None, Some(why)) => tracing::error!("this node stays out of the cluster: {why}"),
            (Some(_), None) => tracing::info!("the conflict that kept this node out has ended"),
            _ => {}
        }
        let is_held = &self.context.gossip.recognition.is_held;
        is_held.store(conflict.is_some(), Ordering::Relaxed);
        *shown = conflict;
        shown.is_some()
    }
}
