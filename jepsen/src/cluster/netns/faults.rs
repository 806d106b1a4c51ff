//! Implements the [`Cluster`] operations and faults for a cluster in network namespaces.

use std::{net::SocketAddr, path::PathBuf, process::ExitStatus, sync::Arc};

use async_trait::async_trait;
use tokio::sync::Mutex;

use super::{CLIENT_PORT, NetnsCluster, topology};
use crate::{
    cluster::{
        ClockFault, Cluster, Description, End, FaultError, Link, LinkFault, Node, SyncFault,
        machine::failed,
    },
    history::NodeId,
};

/// Runs a blocking function on tokio's blocking pool.
async fn blocking(
    what: impl FnOnce() -> Result<(), FaultError> + Send + 'static,
) -> Result<(), FaultError> {
    tokio::task::spawn_blocking(what)
        .await
        .map_err(|error| FaultError::Failed(error.to_string()))?
}

/// Applies `change` on the blocking pool, after all earlier changes. A change that has begun runs to completion, even
/// if the calling task is aborted.
async fn in_turn<T: Send + 'static>(
    changed: &Arc<Mutex<T>>,
    change: impl FnOnce(&mut T) -> Result<(), FaultError> + Send + 'static,
) -> Result<(), FaultError> {
    let mut changed = changed.clone().lock_owned().await;
    blocking(move || change(&mut changed)).await
}

#[async_trait]
impl Cluster for NetnsCluster {
    fn describe(&self) -> Description {
        Description {
            kind: "netns".to_owned(),
            target: self.options.target.to_string(),
            version: self.version.clone(),
        }
    }

    fn nodes(&self) -> &[Node] {
        &self.machine.nodes
    }

    async fn start(&self, node: NodeId) -> Result<(), FaultError> {
        if self.machine.is_running(node)? {
            Ok(())
        } else {
            self.spawn(node)
        }
    }

    async fn kill(&self, node: NodeId) -> Result<(), FaultError> {
        self.machine.kill(node).await
    }

    /// Returns [`FaultError::Failed`] if the node did not stop in time and was killed. The node is down either way.
    async fn stop(&self, node: NodeId) -> Result<(), FaultError> {
        self.machine.stop(node).await
    }

    async fn pause(&self, node: NodeId) -> Result<(), FaultError> {
        self.machine.pause(node).await
    }

    async fn resume(&self, node: NodeId) -> Result<(), FaultError> {
        self.machine.resume(node)
    }

    async fn is_running(&self, node: NodeId) -> bool {
        matches!(self.machine.is_running(node), Ok(true))
    }

    async fn ended_with(&self, node: NodeId) -> Option<ExitStatus> {
        self.machine.ended_with(node)
    }

    async fn set_links(&self, links: &[(Link, LinkFault)]) -> Result<(), FaultError> {
        let links = links.to_vec();
        in_turn(&self.rules, move |rules| rules.set(&links)).await
    }

    async fn heal_links(&self) -> Result<(), FaultError> {
        in_turn(&self.rules, |rules| rules.heal()).await
    }

    async fn set_syncs(&self, node: NodeId, fault: SyncFault) -> Result<(), FaultError> {
        self.machine.set_syncs(node, fault)
    }

    async fn set_clock(&self, node: NodeId, fault: ClockFault) -> Result<(), FaultError> {
        self.machine.set_clock(node, fault)
    }

    async fn cut_power(&self, nodes: &[NodeId]) -> Result<(), FaultError> {
        self.machine.cut_power(nodes).await
    }

    async fn files_changed(&self, node: NodeId) -> Result<(), FaultError> {
        self.machine.files_changed(node)
    }

    async fn fill_disk(&self, node: NodeId, full: bool) -> Result<(), FaultError> {
        self.machine.check(node)?;
        let disks = self.disks.clone();
        blocking(move || {
            let mut disks = disks.lock();
            let Some(disk) = disks.get_mut(&node) else {
                return Err(FaultError::Skipped(
                    "the nodes have no tmpfs disks that could be filled".to_owned(),
                ));
            };
            if full {
                disk.fill().map_err(failed(node, "fill the disk of"))
            } else {
                disk.relieve().map_err(failed(node, "free the disk of"))
            }
        })
        .await
    }

    async fn fill_output(&self, node: NodeId, full: bool) -> Result<(), FaultError> {
        self.machine.fill_output(node, full)
    }

    fn listen_addrs(&self, node: NodeId) -> Vec<SocketAddr> {
        let address = topology::direct_address(End::Node(node));
        match self.machine.check(node) {
            Ok(()) => vec![SocketAddr::from((address, CLIENT_PORT))],
            Err(_) => Vec::new(),
        }
    }

    fn data_dir(&self, node: NodeId) -> Option<PathBuf> {
        let known = self.machine.check(node).is_ok();
        known.then(|| self.node_data(node))
    }

    fn log_file(&self, node: NodeId) -> Option<PathBuf> {
        let known = self.machine.check(node).is_ok();
        known.then(|| self.machine.node_log(node))
    }

    async fn shut_down(&self) {
        self.machine.shut_down().await;
        // Remove the rules now, so that they never outlive the cluster. The network itself is removed later.
        let _ = self.heal_links().await;
        self.disks.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_change_of_an_aborted_task_completes_before_the_next_change() {
        let done = Arc::new(Mutex::new(Vec::new()));
        let (begins, begun) = oneshot::channel();
        let (go_on, goes_on) = mpsc::channel();
        let links = done.clone();
        let cut = tokio::spawn(async move {
            let cut = in_turn(&links, move |done| {
                begins.send(()).expect("the test waits for it");
                goes_on.recv().expect("the test lets it go on");
                done.push("cut");
                Ok(())
            });
            cut.await
        });
        begun.await.unwrap();
        cut.abort();
        assert!(cut.await.unwrap_err().is_cancelled());
        let heal = in_turn(&done, |done| {
            done.push("healed");
            Ok(())
        });
        let (healed, told) = tokio::join!(heal, async { go_on.send(()) });
        healed.unwrap();
        told.unwrap();
        assert_eq!(*done.lock().await, ["cut", "healed"]);
    }
}
