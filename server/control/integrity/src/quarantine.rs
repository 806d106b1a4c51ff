//! Records on disk which replicas of this node are quarantined, so that a quarantine survives a restart.
//!
//! ```text
//!   <data_dir>/quarantine/group-7.order   exists from the quarantine until the replica is rebuilt
//!   <data_dir>/quarantine/group-7.txt     the copy for inspection; see `inspection.rs`
//! ```
//!
//! The existence of the `.order` file marks the quarantine. If its content is damaged, only the reason is lost.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use holdfast_consensus::raft::GroupId;
use holdfast_proto::peer::QuarantineRequest;
use holdfast_store::state::StateStore;
use prost::Message;
use tokio::sync::watch;

use crate::inspection;

/// The quarantined replicas of a node.
pub struct Quarantine {
    dir: PathBuf,
    orders: watch::Sender<BTreeMap<GroupId, QuarantineRequest>>,
}

impl Quarantine {
    /// Loads the quarantine records from a data directory, without writing to it.
    pub(crate) fn open(data_dir: &Path) -> io::Result<Self> {
        let dir = data_dir.join("quarantine");
        let mut orders = BTreeMap::new();
        if dir.try_exists()? {
            for file in fs::read_dir(&dir)? {
                let path = file?.path();
                if let Some(group) = group_of(&path) {
                    let order = QuarantineRequest::decode(&fs::read(&path)?[..]);
                    orders.insert(group, order.unwrap_or_default());
                }
            }
        }
        let orders = watch::Sender::new(orders);
        Ok(Self { dir, orders })
    }

    /// Returns whether this node's replica of `group` is quarantined.
    pub fn contains(&self, group: GroupId) -> bool {
        self.orders.borrow().contains_key(&group)
    }

    /// Returns why the replica of `group` is quarantined, or `None` if it is not.
    pub fn reason(&self, group: GroupId) -> Option<String> {
        Some(self.orders.borrow().get(&group)?.reason.clone())
    }

    /// Returns the groups whose replicas on this node are quarantined.
    pub fn groups(&self) -> Vec<GroupId> {
        self.orders.borrow().keys().copied().collect()
    }

    /// Returns a receiver that is notified when a quarantine begins or ends.
    pub fn changes(&self) -> watch::Receiver<BTreeMap<GroupId, QuarantineRequest>> {
        self.orders.subscribe()
    }

    /// Starts a quarantine. Blocks on I/O. If the record cannot be written, the quarantine lasts only until the node
    /// restarts.
    pub(crate) fn add(&self, order: QuarantineRequest) {
        let group = order.group_id;
        let write = || {
            fs::create_dir_all(&self.dir)?;
            let mut file = File::create(self.path(group, "order"))?;
            file.write_all(&order.encode_to_vec())?;
            file.sync_all()?;
            let mut dirs = self.dir.ancestors().take(2);
            dirs.try_for_each(|dir| File::open(dir)?.sync_all())
        };
        if let Err(error) = write() {
            tracing::warn!(group, %error, "the quarantine was not recorded in the data directory");
        }
        self.orders
            .send_modify(|orders| drop(orders.insert(group, order)));
    }

    /// Ends a quarantine, because the state was replaced or deleted. Blocks on I/O.
    pub fn release(&self, group: GroupId) {
        if !self.contains(group) {
            return;
        }
        // If the record is not removed, or reappears after a crash, the only cost is another rebuild.
        if let Err(error) = fs::remove_file(self.path(group, "order")) {
            tracing::warn!(group, %error, "the record of a quarantine was not removed");
        }
        self.orders
            .send_modify(|orders| drop(orders.remove(&group)));
    }

    /// Dumps the state of a quarantined replica to a text file for inspection. The group must be stopped. Blocks on
    /// I/O.
    pub fn keep_copy(&self, group: GroupId, keyspace: &str, store: &StateStore) {
        let Some(order) = self.orders.borrow().get(&group).cloned() else {
            return;
        };
        let path = self.path(group, "txt");
        match inspection::write_copy(&path, keyspace, &order, store) {
            Ok(()) => {
                let file = path.display();
                tracing::info!(keyspace, %file, "the quarantined replica was copied for inspection");
            }
            Err(error) => {
                tracing::warn!(keyspace, %error, "the quarantined replica was not copied")
            }
        }
    }

    fn path(&self, group: GroupId, extension: &str) -> PathBuf {
        self.dir.join(format!("group-{group}.{extension}"))
    }
}

fn group_of(path: &Path) -> Option<GroupId> {
    let name = path.file_name()?.to_str()?.strip_prefix("group-")?;
    name.strip_suffix(".order")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarantine_lasts_until_it_is_released_even_if_its_record_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Quarantine::open(dir.path()).unwrap();
        open().add(QuarantineRequest {
            group_id: 7,
            reason: "it differs".into(),
            ..Default::default()
        });
        assert_eq!(open().reason(7).as_deref(), Some("it differs"));
        fs::write(open().path(7, "order"), [0xff]).unwrap();
        assert_eq!(open().groups(), [7]);
        open().release(7);
        assert!(!open().contains(7));
    }
}
