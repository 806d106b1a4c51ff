//! Spare nodes: those that have not joined yet, and those that were removed. They are no part of the cluster.

use super::ActiveFaults;
use crate::{cluster::FaultError, history::NodeId};

impl ActiveFaults {
    /// The nodes that may join.
    pub fn spares(&self) -> Vec<NodeId> {
        self.spares.lock().iter().copied().collect()
    }

    /// Starts a spare, so that it joins.
    pub(in crate::nemesis) async fn join(&self, node: NodeId) -> Result<(), FaultError> {
        let _one_caller = self.claims.lock().await;
        self.cluster.join(node).await?;
        self.spares.lock().remove(&node);
        Ok(())
    }

    /// Ends a node that was removed.
    pub(in crate::nemesis) async fn make_spare(&self, node: NodeId) -> Result<(), FaultError> {
        let mut claims = self.claims.lock().await;
        self.cluster.kill(node).await?;
        self.note_crashes(&mut claims, &[node]).await;
        self.spares.lock().insert(node);
        Ok(())
    }
}
