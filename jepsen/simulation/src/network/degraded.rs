//! Forwards a client's request to another node while the local replica is degraded, as the real gRPC services do.

use std::{sync::Arc, time::Instant};

use futures_util::FutureExt;
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::{NodeId, TransportError, transport::BoxFuture},
};
use holdfast_detector::State;
use tokio::time::sleep_until;

use super::{Process, channels::Channel, transport::call};

type Done<T> = Result<T, GroupError>;

impl Process {
    /// Runs a request of `bytes` bytes on the local replica, or forwards it to another replica if the local one is
    /// degraded.
    pub async fn serve<T: Send + 'static>(
        &self,
        bytes: usize,
        deadline: Instant,
        perform: impl Fn(Arc<Group>) -> BoxFuture<Done<T>> + Clone + Send + Sync + 'static,
    ) -> Done<T> {
        match self.serve_here(perform.clone()).await {
            Err(GroupError::Stopped(_)) if self.group.is_degraded() => {}
            done => return done,
        }
        for node in self.candidates() {
            let perform = perform.clone();
            let serve =
                |peer: Process| async move { (Ok(peer.serve_here(perform).await), 0) }.boxed();
            let passed = async {
                let line = self.transport.channels.connect(node, Channel::Calls);
                call(&*line.await?, bytes, serve).await
            };
            let answer = tokio::select! {
                biased;
                answer = passed => answer,
                () = self.reporter.out_of_reach(node) => return Err(GroupError::LeaderLost),
                () = sleep_until(deadline.into()) => return Err(GroupError::TimedOut),
            };
            match answer {
                Ok(Err(GroupError::Stopped(_))) => {}
                Ok(done) => return done,
                Err(TransportError::Lost { .. }) => return Err(GroupError::LeaderLost),
                Err(_) => {}
            }
        }
        Err(GroupError::NoLeader)
    }

    async fn serve_here<T>(&self, perform: impl Fn(Arc<Group>) -> BoxFuture<Done<T>>) -> Done<T> {
        if self.group.is_degraded() {
            return Err(GroupError::Stopped("its replica is degraded".to_owned()));
        }
        perform(self.group.clone()).await
    }

    /// Returns the other voters that this node can reach. They are sorted by their link, then by health, then leader
    /// first, then by round-trip time.
    fn candidates(&self) -> Vec<NodeId> {
        let status = self.group.status();
        let mut reports = self.reporter.report();
        reports.retain(|it| it.node != self.id.node && status.voters.contains(&it.node));
        reports.retain(|it| it.can_be_called);
        reports.sort_by_key(|it| {
            let leads = status.leadership.leader == Some(it.node);
            (it.state != State::Alive, !leads, it.round_trip)
        });
        let nodes = reports.iter().map(|it| it.node).collect();
        self.group.elector().by_usable_link(nodes)
    }
}
