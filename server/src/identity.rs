//! The data directory of a node: which node owns it, and which peers that node has met.
//!
//! ```text
//!   <data_dir>/
//!     LOCK            held while the node runs
//!     identity.json   cluster, node id, incarnation, whether the node has taken part, sessions
//!     peers.json      the record of every peer that the node has met
//!     log/            the shared Raft log, and its owner
//!     state/          the database with the states of all groups
//!     groups.json     the groups that the node runs besides those that every node runs
//!     incoming/       snapshots being received
//! ```
//!
//! The incarnation is a random number that is chosen when the directory is created. A voter that returns with another
//! incarnation has lost its data. It may have forgotten votes and acknowledged entries, so it must not vote again.
//! Its peers have recorded the old incarnation and report it to the node.
//!
//! The same rule applies to a node whose log does not match its identity, and to an old copy of the whole directory.
//! [`log_owner`], [`session`] and [`peers`] explain how these cases are detected.

mod checksum;
#[cfg(test)]
mod file_tests;
mod files;
#[cfg(test)]
mod fuzz;
mod log_owner;
mod peers;
mod session;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

pub(crate) use self::files::{read_json, write_json};
use self::{
    files::{FORMAT, IDENTITY, PEERS},
    log_owner::LogOwner,
};
pub use self::{
    files::{Identity, IdentityError},
    peers::{Contradiction, Memory, Recorded},
    session::{Session, Sessions},
};
use holdfast_consensus::raft::{AckedStates, NodeId};
use holdfast_host::file_id;

const LOCK: &str = "LOCK";
const LOG: &str = "log";
/// What a founding that was forgotten leaves behind.
const OF_A_FOUNDING: [&str; 3] = ["groups.json", LOG, "state"];

/// An open data directory.
///
/// - While this lives, no other process has the directory.
/// - What [`Self::record_peer`] and [`Self::meet_peer`] answer of incarnations and sessions is on
///   disk; what peers promised gets there by [`Self::save_promises`].
pub struct DataDir {
    path: PathBuf,
    /// Held while a file is changed, from reading what is known until it is known anew. Taken before the
    /// other two, which nobody holds while the disk works: every message of a peer looks at them.
    changing: Mutex<()>,
    identity: Mutex<Identity>,
    peers: Mutex<BTreeMap<NodeId, peers::Record>>,
    promises: Arc<AckedStates>,
    lock: File,
}

impl DataDir {
    /// Opens the directory of a node, or makes it.
    pub fn open(
        path: &Path,
        cluster_name: &str,
        cluster_id: u64,
        node_id: NodeId,
    ) -> Result<Self, IdentityError> {
        let io = |path: &Path| {
            let path = path.to_path_buf();
            move |source| IdentityError::Io { path, source }
        };
        check_for_etcd(path)?;
        fs::create_dir_all(path).map_err(io(path))?;
        let lock_path = path.join(LOCK);
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&lock_path)
            .map_err(io(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => {
                return Err(IdentityError::InUse {
                    path: path.to_path_buf(),
                });
            }
            Err(fs::TryLockError::Error(source)) => return Err(io(&lock_path)(source)),
        }
        let mut identity = match read_json::<Identity>(&path.join(IDENTITY), FORMAT)? {
            Some(identity) => identity,
            None if holds_files(&path.join(LOG)) || path.join("state").exists() => {
                return Err(IdentityError::Orphaned {
                    path: path.to_path_buf(),
                });
            }
            None => {
                let identity = Identity::new(cluster_name, cluster_id, node_id);
                write_json(path, IDENTITY, &identity)?;
                identity
            }
        };
        if identity.node_id != node_id {
            return Err(IdentityError::OtherNode {
                path: path.to_path_buf(),
                found: identity.node_id,
                expected: node_id,
            });
        }
        if !identity.took_part && identity.cluster_id != cluster_id {
            // Nobody has a promise of this node: it was told of another cluster by mistake.
            identity.cluster_name = cluster_name.to_string();
            identity.cluster_id = cluster_id;
            write_json(path, IDENTITY, &identity)?;
        }
        if identity.cluster_name != cluster_name {
            return Err(IdentityError::OtherCluster {
                path: path.to_path_buf(),
                found: identity.cluster_name,
                expected: cluster_name.to_string(),
            });
        }
        identity.format = FORMAT;
        let (peers, promises) = peers::read(&path.join(PEERS))?;
        let data = Self {
            path: path.to_path_buf(),
            changing: Mutex::new(()),
            identity: Mutex::new(identity),
            peers: Mutex::new(peers),
            promises: Arc::new(promises),
            lock,
        };
        if data.identity().begins_anew {
            data.begin_anew()?;
        }
        Ok(data)
    }

    /// Where the directory is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A file that was deleted or replaced since the session began. Blocks on I/O.
    pub fn lost_file(&self) -> Option<PathBuf> {
        let lock = Some(self.path.join(LOCK)).filter(|path| file_id::is_lost(&self.lock, path));
        let needed = [
            self.path.join(IDENTITY),
            self.log_dir().join(log_owner::OWNER),
        ];
        let is_missing = |path: &PathBuf| path.try_exists().is_ok_and(|exists| !exists);
        lock.or_else(|| needed.into_iter().find(is_missing))
    }

    /// Who the node is.
    pub fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Id of the cluster and of the node, without a copy of all else.
    pub fn ids(&self) -> (u64, u64) {
        let identity = self.identity.lock();
        (identity.cluster_id, identity.node_id)
    }

    /// Refuses other nodes than those with which this one has taken part in its cluster: more of them would want more
    /// votes than there are.
    pub fn check_members(&self, members: &[NodeId]) -> Result<(), IdentityError> {
        let mut members = members.to_vec();
        members.sort_unstable();
        let _changing = self.changing.lock();
        let identity = self.identity();
        if identity.members == members {
            return Ok(());
        }
        if identity.took_part && !identity.members.is_empty() {
            return Err(IdentityError::OtherMembers {
                path: self.path.clone(),
                found: identity.members,
                expected: members,
            });
        }
        self.set_identity(Identity {
            members,
            ..identity
        })
    }

    /// Notes that the node takes part from now on: on disk before this returns.
    pub fn set_took_part(&self) -> Result<(), IdentityError> {
        let _changing = self.changing.lock();
        self.set_identity(Identity {
            took_part: true,
            ..self.identity()
        })
    }

    /// Under `changing`.
    fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        write_json(&self.path, IDENTITY, &identity)?;
        *self.identity.lock() = identity;
        Ok(())
    }

    /// Where the log is.
    pub fn log_dir(&self) -> PathBuf {
        self.path.join(LOG)
    }

    /// Why the log that is there now, with segments of the id `stored` or none, is not the one in
    /// which this node made its promises. `None` if it is, or if there were none.
    pub fn log_mismatch(&self, stored: Option<u64>) -> Result<Option<String>, IdentityError> {
        let dir = self.log_dir();
        let owner = LogOwner::read(&dir)?;
        Ok(log_owner::mismatch(&self.identity(), &dir, stored, owner))
    }

    /// Begins a session with the log of the id `log_id`, which was found to be this node's: on
    /// disk, in the log and in the identity, before this returns.
    pub fn begin_session(&self, log_id: u64) -> Result<Session, IdentityError> {
        let _changing = self.changing.lock();
        let identity = self.identity();
        let nonce = rand::random();
        let sessions = identity.sessions.next(nonce);
        let session = Session {
            number: sessions.number(),
            nonce,
        };
        LogOwner::write(&self.log_dir(), &identity, log_id, session)?;
        self.set_identity(Identity {
            log_id: Some(log_id),
            sessions,
            ..identity
        })?;
        Ok(session)
    }

    /// Forgets a founding in which this node promised nothing to anybody, so that it can found, or
    /// be taken into, the cluster `cluster_id`. The caller has looked into the log.
    pub fn found_again(&self, cluster_id: u64) -> Result<(), IdentityError> {
        let _changing = self.changing.lock();
        self.set_identity(Identity {
            cluster_id,
            took_part: false,
            log_id: None,
            begins_anew: true,
            // The chain goes on: peers may have met one of its sessions.
            ..self.identity()
        })?;
        self.begin_anew()
    }

    /// Removes what was founded in vain: its first entries name other members. After a crash the next opening goes
    /// on with it.
    fn begin_anew(&self) -> Result<(), IdentityError> {
        for left in OF_A_FOUNDING {
            let left = self.path.join(left);
            let removed = match left.is_dir() {
                true => remove_contents(&left),
                false => fs::remove_file(&left),
            };
            match removed {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(IdentityError::Io { path: left, source });
                }
                _ => {}
            }
        }
        self.set_identity(Identity {
            begins_anew: false,
            ..self.identity()
        })
    }

    /// What peers have promised to this node, as far as it is known.
    pub fn promises(&self) -> &Arc<AckedStates> {
        &self.promises
    }
}

/// Refuses to start an empty store in etcd's data directory, where the operator expects etcd's keys.
fn check_for_etcd(path: &Path) -> Result<(), IdentityError> {
    let of_etcd = ["member/snap", "member/wal", "snap/db"];
    if !of_etcd.iter().any(|name| path.join(name).exists()) {
        return Ok(());
    }
    if !path.join(IDENTITY).exists() {
        return Err(IdentityError::Etcd { path: path.into() });
    }
    tracing::warn!(
        dir = %path.display(),
        "the data directory also holds files of etcd; their keys are not served. See docs/migrate-from-etcd.md"
    );
    Ok(())
}

/// Removes a directory, or only empties it: a disk may be mounted there, with a directory of its own.
fn remove_contents(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        match entry.file_type()?.is_dir() {
            true if entry.file_name() == "lost+found" => {}
            true => fs::remove_dir_all(path)?,
            false => fs::remove_file(path)?,
        }
    }
    // Refused where a disk is mounted, and where something is left.
    let _ = fs::remove_dir(dir);
    Ok(())
}

/// Whether there is a file in a directory. A disk that was mounted for the log has directories of its own.
fn holds_files(dir: &Path) -> bool {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut kinds = entries.filter_map(|entry| entry.file_type().ok());
    kinds.any(|kind| kind.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path, cluster: &str, node: NodeId) -> Result<DataDir, IdentityError> {
        DataDir::open(dir, cluster, 7, node)
    }

    #[test]
    fn an_identity_is_kept_and_another_node_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data = open(dir.path(), "c", 1).unwrap();
        data.set_took_part().unwrap();
        let first = data.identity();
        drop(data);
        assert_eq!(open(dir.path(), "c", 1).unwrap().identity(), first);
        let error = open(dir.path(), "c", 2)
            .map(|_| ())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("belongs to node 1") && error.contains("node.id is 2"),
            "{error}"
        );
        let error = open(dir.path(), "d", 1)
            .map(|_| ())
            .unwrap_err()
            .to_string();
        assert!(error.contains("belongs to cluster \"c\""), "{error}");
    }

    #[test]
    fn a_node_that_has_taken_no_part_takes_the_cluster_it_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), "c", 1).unwrap().identity();
        let data = DataDir::open(dir.path(), "d", 8, 1).unwrap();
        let told = data.identity();
        assert_eq!((told.cluster_name.as_str(), told.cluster_id), ("d", 8));
        assert_eq!(told.incarnation, first.incarnation);
        data.set_took_part().unwrap();
        drop(data);
        let kept = DataDir::open(dir.path(), "d", 9, 1).unwrap().identity();
        assert_eq!(kept.cluster_id, 8, "whatever the list of members says");
    }

    #[test]
    fn a_disk_of_the_log_keeps_its_own_directory_when_a_founding_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let data = open(dir.path(), "c", 1).unwrap();
        let log = dir.path().join(LOG);
        fs::create_dir_all(log.join("lost+found")).unwrap();
        fs::write(log.join("segment"), "x").unwrap();
        data.found_again(8).unwrap();
        assert!(log.join("lost+found").exists() && !holds_files(&log));
    }

    #[test]
    fn nothing_is_left_of_a_founding_that_is_forgotten_though_the_process_dies_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let data = open(dir.path(), "c", 1).unwrap();
        let found = || {
            for left in OF_A_FOUNDING {
                let left = dir.path().join(left);
                match left.extension() {
                    Some(_) => fs::write(left, "{}").unwrap(),
                    None => fs::create_dir(left).unwrap(),
                }
            }
        };
        let is_left = || OF_A_FOUNDING.map(|left| dir.path().join(left).exists());
        data.set_took_part().unwrap();
        found();
        fs::write(dir.path().join(LOG).join("segment"), "x").unwrap();
        data.found_again(8).unwrap();
        assert_eq!(is_left(), [false; 3]);
        let identity = data.identity();
        assert!(!identity.took_part && !identity.begins_anew && identity.cluster_id == 8);

        found();
        data.set_identity(Identity {
            begins_anew: true,
            ..identity.clone()
        })
        .unwrap();
        drop(data);
        let data = DataDir::open(dir.path(), "c", 8, 1).unwrap();
        assert_eq!(is_left(), [false; 3]);
        assert_eq!(data.identity(), identity);
    }

    #[test]
    fn a_node_keeps_the_nodes_that_it_took_part_with() {
        let dir = tempfile::tempdir().unwrap();
        let data = open(dir.path(), "c", 1).unwrap();
        data.check_members(&[1, 2]).unwrap();
        data.check_members(&[3, 1, 2]).unwrap();
        data.set_took_part().unwrap();
        data.check_members(&[1, 2, 3]).unwrap();
        let refused = data.check_members(&[1, 2, 3, 4]).unwrap_err().to_string();
        assert!(refused.contains("the nodes [1, 2, 3]"), "{refused}");
        drop(data);
        let data = open(dir.path(), "c", 1).unwrap();
        assert!(data.check_members(&[1, 2]).is_err());
    }

    #[test]
    fn a_directory_has_one_user() {
        let dir = tempfile::tempdir().unwrap();
        let _held = open(dir.path(), "c", 1).unwrap();
        assert!(matches!(
            open(dir.path(), "c", 1),
            Err(IdentityError::InUse { .. })
        ));
    }

    #[test]
    fn data_without_an_identity_and_damaged_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        // A disk of its own, which is empty.
        fs::create_dir_all(log.join("lost+found")).unwrap();
        drop(open(dir.path(), "c", 1).unwrap());
        fs::remove_file(dir.path().join(IDENTITY)).unwrap();
        fs::write(log.join("1.log"), "").unwrap();
        assert!(matches!(
            open(dir.path(), "c", 1),
            Err(IdentityError::Orphaned { .. })
        ));
        fs::write(dir.path().join(IDENTITY), "{").unwrap();
        assert!(matches!(
            open(dir.path(), "c", 1),
            Err(IdentityError::Damaged { .. })
        ));
    }

    #[test]
    fn a_peer_stays_on_record_once_the_node_has_taken_part() {
        let dir = tempfile::tempdir().unwrap();
        let data = open(dir.path(), "c", 1).unwrap();
        assert_eq!(data.record_peer(2, 10).unwrap(), 10);
        assert_eq!(
            data.record_peer(2, 11).unwrap(),
            11,
            "no cluster exists yet"
        );
        data.set_took_part().unwrap();
        assert_eq!(
            data.record_peer(2, 12).unwrap(),
            11,
            "the old memory counts"
        );
        drop(data);
        let data = open(dir.path(), "c", 1).unwrap();
        assert_eq!(data.known_peer(2), Some(11));
        assert!(data.identity().took_part);
    }
}
