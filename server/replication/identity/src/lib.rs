//! The data directory of a node: which node owns it, and which peers that node has met.
//!
//! ```text
//!   <data_dir>/
//!     LOCK            held while the node runs
//!     identity.json   cluster, member id, incarnation, roster, whether the node has taken part, sessions
//!     peers.json      the record of every peer that the node has met
//!     log/            the shared Raft log, and its owner
//!     state/          the database with the states of all groups
//!     groups.json     the groups that the node runs besides those that every node runs
//!     incoming/       snapshots being received
//!     set-aside/      the files that the node had before it got its present id
//!     set-aside-N/    the same for earlier ids
//! ```
//!
//! The incarnation is a random number that is chosen when the directory is created. A voter that returns with another
//! incarnation has lost its data. It may have forgotten votes and acknowledged entries, so it needs a new id.
//! Its peers have recorded the old incarnation and report it to the node.
//!
//! The same rule applies to a node whose log does not match its identity, and to an old copy of the whole directory.
//! [`log_owner`], [`session`] and [`peers`] explain how these cases are detected.

mod checksum;
mod contents;
#[cfg(test)]
mod file_tests;
mod files;
#[cfg(test)]
mod fuzz;
pub mod limits;
mod log_owner;
mod peers;
mod session;
mod set_aside;
pub mod stopped;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

pub use self::files::{read_json, write_json};
pub use self::{
    contents::Contents,
    files::{FORMAT, Identity, IdentityError},
    peers::{Contradiction, Memory, Recorded},
    session::{Session, Sessions},
    set_aside::replace_identity,
};
use self::{
    files::{IDENTITY, PEERS},
    log_owner::LogOwner,
};
use holdfast_consensus::raft::{AckedStates, NodeId};
use holdfast_host::file_id;
use holdfast_proto::v1::Roster;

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
    /// Creates the directory if it is missing, and keeps other processes out of it while the result is open.
    pub fn lock(path: &Path) -> Result<File, IdentityError> {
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
        Ok(lock)
    }

    /// Whether a node has run in this directory.
    pub fn has_identity(path: &Path) -> bool {
        path.join(IDENTITY).exists()
    }

    /// Opens the directory of a node, or makes it. `node_id` is that of the configuration: 0 for a node that joined.
    pub fn open(
        path: &Path,
        cluster_name: &str,
        cluster_id: u64,
        node_id: NodeId,
    ) -> Result<Self, IdentityError> {
        let lock = Self::lock(path)?;
        let mut identity = match read_json::<Identity>(&path.join(IDENTITY), FORMAT)? {
            Some(identity) => identity,
            None if holds_files(&path.join(LOG)) || path.join("state").exists() => {
                return Err(IdentityError::Orphaned {
                    path: path.to_path_buf(),
                });
            }
            None => {
                let mut identity = Identity::new(cluster_name, cluster_id, node_id);
                identity.write(path)?;
                identity
            }
        };
        if identity.sets_aside {
            set_aside::finish(path, &mut identity)?;
        }
        if ![0, identity.node_id, identity.first_id].contains(&node_id) {
            return Err(IdentityError::OtherNode {
                path: path.to_path_buf(),
                found: identity.node_id,
                expected: node_id,
            });
        }
        let is_founder = node_id != 0 && identity.first_id == 0;
        if is_founder && !identity.took_part && identity.founding_id != cluster_id {
            // Nobody has a promise of this node: it was told of another cluster by mistake.
            identity.cluster_name = cluster_name.to_string();
            identity.founding_id = cluster_id;
            identity.roster = None;
            identity.write(path)?;
        }
        if identity.cluster_name != cluster_name {
            return Err(IdentityError::OtherCluster {
                path: path.to_path_buf(),
                found: identity.cluster_name,
                expected: cluster_name.to_string(),
            });
        }
        identity.format = identity.format();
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

    /// The founding id and the member id, without a copy of all else.
    pub fn ids(&self) -> (u64, u64) {
        let identity = self.identity.lock();
        (identity.founding_id, identity.node_id)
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

    /// Stores the roster for the next start. Blocks.
    pub fn set_roster(&self, roster: &Roster) -> Result<(), IdentityError> {
        let _changing = self.changing.lock();
        // A new file would hide the loss from `lost_file`.
        if !Self::has_identity(&self.path) {
            return Ok(());
        }
        self.set_identity(Identity {
            roster: Some(roster.clone()),
            ..self.identity()
        })
    }

    /// Gives the directory another identity, from the next start on. Blocks.
    pub fn replace(&self, next: Identity) -> Result<(), IdentityError> {
        let _changing = self.changing.lock();
        replace_identity(&self.path, next)?;
        self.identity.lock().sets_aside = true;
        Ok(())
    }

    /// Under `changing`.
    fn set_identity(&self, mut identity: Identity) -> Result<(), IdentityError> {
        // The file already holds the node's next identity.
        if identity.sets_aside {
            return Ok(());
        }
        identity.write(&self.path)?;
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
            founding_id: cluster_id,
            roster: None,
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
            true if !set_aside::is_in_use(&entry.file_name().to_string_lossy()) => {}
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
mod tests;
