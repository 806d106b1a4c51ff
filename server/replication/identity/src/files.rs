//! Reads and replaces the files of a data directory. Defines the contents of `identity.json` and the errors.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use holdfast_consensus::raft::NodeId;
use holdfast_host::Cause;
use holdfast_proto::v1::Roster;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    boot::{Boot, Boots},
    checksum,
};

pub(super) const IDENTITY: &str = "identity.json";
pub(super) const PEERS: &str = "peers.json";
/// The format of the data directory. Older formats are read, and the first start raises the number.
///
/// - 2 added the id of the log, and the record of the node's boots.
/// - 3 stores each key of 32 KiB or more as its own record, and the store may hold a part of an unfinished deletion.
/// - 4 compresses the tables of the store.
/// - 5 adds the roster, the record of the cluster's members.
/// - 6 stores large values in tables of their own.
pub const FORMAT: u32 = 6;
/// The format of a directory whose cluster has not enabled separate tables for large values.
const FORMAT_WITHOUT_VALUE_FILES: u32 = 5;
/// The format of a directory that stores no record of the members (roster). A directory keeps this format until its
/// cluster enables a newer feature, so the previous release can still open it.
const FORMAT_WITHOUT_ROSTER: u32 = 4;

/// Why a data directory cannot be used. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Another process holds the lock of the data directory.
    #[error(
        "data directory {path} is in use by another process; stop it, or choose another node.data_dir"
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// An offline tool needs the data directory, but its node is still running.
    #[error("data directory {path} is in use by another process; stop the node first")]
    Running {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory belongs to another node.
    #[error(
        "data directory {path} belongs to node {found}, but node.id is {expected}; nothing was changed. Put the right \
         data directory back; if it is lost, choose another node.data_dir. If the directory is right, set node.id to {found}"
    )]
    OtherNode {
        /// The data directory.
        path: PathBuf,
        /// The member id that is stored in the directory.
        found: NodeId,
        /// The configured `node.id`.
        expected: NodeId,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "data directory {path} belongs to cluster {found:?}, but cluster.name is {expected:?}; nothing was changed. Put \
         the right data directory back; if it is lost, choose another node.data_dir. If the directory is right, set \
         cluster.name to {found:?}"
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster name that is stored in the directory.
        found: String,
        /// The configured `cluster.name`.
        expected: String,
    },
    /// The configured members differ from those with which the node has already run.
    #[error(
        "data directory {path} belongs to a cluster of the nodes {found:?}, but cluster.members names {expected:?}; \
         name the nodes that it was founded with. To add nodes, run `holdfastctl feature enable members` and use --join"
    )]
    OtherMembers {
        /// The data directory.
        path: PathBuf,
        /// The member ids that are stored in the directory.
        found: Vec<NodeId>,
        /// The member ids in `cluster.members`.
        expected: Vec<NodeId>,
    },
    /// The data directory has a log or a state, but no `identity.json`.
    #[error(
        "data directory {path} holds data but no {IDENTITY}; restore that file, or choose another node.data_dir. \
         If no other node has the data, run `holdfast recover`"
    )]
    Orphaned {
        /// The data directory.
        path: PathBuf,
    },
    /// A file of the data directory does not parse, or fails its checks.
    #[error("{path} is damaged: {why}; restore it as it last was")]
    Damaged {
        /// The damaged file or directory.
        path: PathBuf,
        /// The parse error, or the check that failed.
        why: String,
    },
    /// A recovery has found an intact log that does not belong to the directory.
    #[error("{why}. Put the right log back. If it is lost, move log/ away and repeat the command")]
    OtherLog {
        /// What shows that the log belongs to another directory.
        why: String,
    },
    /// The directory was written by a newer version.
    #[error(
        "{path} has format {found}, this version reads format {supported}; use a newer version"
    )]
    Format {
        /// The file with the newer format.
        path: PathBuf,
        /// The format version of the file.
        found: u32,
        /// The newest format that this program reads.
        supported: u32,
    },
    /// The directory is a data directory of etcd.
    #[error(
        "{path} is a data directory of etcd; nothing was changed. To migrate, run `holdfast etcd` with etcd's flags: see \
         docs/migrate-from-etcd.md"
    )]
    Etcd {
        /// The directory with etcd's files.
        path: PathBuf,
    },
    /// A file operation has failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
}

impl IdentityError {
    /// Returns whether the directory holds no usable data of this node, so that the node needs a new member id.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::OtherNode { .. }
                | Self::OtherCluster { .. }
                | Self::Orphaned { .. }
                | Self::Damaged { .. }
        )
    }

    /// Returns whether the directory is intact, but belongs to another node or cluster.
    pub fn is_misplaced(&self) -> bool {
        matches!(self, Self::OtherNode { .. } | Self::OtherCluster { .. })
    }

    /// Classifies the error, such as a disk failure, for the exit code of the process.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Io { source, .. } => Cause::of(source),
            Self::Damaged { .. } => Cause::Disk,
            _ => Cause::Other,
        }
    }
}

/// The contents of `identity.json`: the node's cluster, member id, incarnation and recent boots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    pub(super) format: u32,
    /// The `cluster.name` that this directory belongs to.
    pub cluster_name: String,
    /// A hash of the configuration that founded the cluster. Nodes send it with each message.
    #[serde(rename = "cluster_id")]
    pub founding_id: u64,
    /// The founding ids from before each recovery. Nodes that still use one must not vote or serve.
    #[serde(default)]
    pub former_founding_ids: Vec<u64>,
    /// The node's member id.
    pub node_id: NodeId,
    /// The node's first member id, if the cluster assigned its current id. 0 for a founding member with its configured
    /// id.
    #[serde(default)]
    pub first_id: NodeId,
    /// The latest record of the members that the node has seen. `None` while the members come from the configuration.
    #[serde(default)]
    pub roster: Option<Roster>,
    /// Random id of this data directory.
    pub incarnation: u64,
    /// Whether the node has participated in its cluster, and so may have voted.
    pub took_part: bool,
    /// The id of the node's Raft log. `None` until the first start with a log.
    #[serde(default)]
    pub log_id: Option<u64>,
    /// The node's recent starts. Only starts that opened a log count.
    #[serde(default, rename = "sessions")]
    pub boots: Boots,
    /// The last known boot (process start) of each other member when this node got its id. Each is used until this
    /// node meets that member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "inherited_sessions")]
    pub inherited_boots: BTreeMap<NodeId, Boot>,
    /// The configured member ids when the node began to participate. Empty in directories of older versions.
    #[serde(default)]
    pub(super) members: Vec<NodeId>,
    /// Set while the files of an abandoned cluster founding are being removed, so that a restart finishes the removal.
    #[serde(default)]
    pub(super) begins_anew: bool,
    /// Set while the directory's other files belong to a former identity, and must be moved to `set-aside/`.
    #[serde(default)]
    pub(super) sets_aside: bool,
}

impl Identity {
    /// Creates the identity of a new data directory, with a random incarnation.
    pub fn new(cluster_name: &str, founding_id: u64, node_id: NodeId) -> Self {
        Self {
            format: FORMAT_WITHOUT_ROSTER,
            cluster_name: cluster_name.to_string(),
            founding_id,
            node_id,
            former_founding_ids: Vec::new(),
            first_id: 0,
            roster: None,
            incarnation: rand::random(),
            took_part: false,
            log_id: None,
            boots: Boots::default(),
            inherited_boots: BTreeMap::new(),
            members: Vec::new(),
            begins_anew: false,
            sets_aside: false,
        }
    }

    /// Creates the identity of a node that a cluster has admitted. Returns `None` if it is not a listed member.
    pub fn admitted(
        cluster_name: &str,
        founding_id: u64,
        node_id: NodeId,
        roster: Roster,
    ) -> Option<Self> {
        let member = roster.member(node_id)?;
        Some(Self {
            incarnation: member.incarnation,
            first_id: member.first_id,
            roster: Some(roster),
            ..Self::new(cluster_name, founding_id, node_id)
        })
    }

    /// Returns the cluster id that clients see. It is 0 for a founding member that has not met the other founders yet.
    pub fn cluster_id(&self) -> u64 {
        match &self.roster {
            Some(roster) => roster.cluster_id,
            None if self.took_part => self.founding_id,
            None => 0,
        }
    }

    /// Returns the format version of the data directory, which depends on the features of its cluster.
    pub fn format(&self) -> u32 {
        match self.roster {
            None => FORMAT_WITHOUT_ROSTER,
            Some(_) if self.allows_value_files() => FORMAT,
            Some(_) => FORMAT_WITHOUT_VALUE_FILES,
        }
    }

    /// Returns whether the store may keep large values in tables of their own.
    pub fn allows_value_files(&self) -> bool {
        let allows =
            |roster: &Roster| roster.has_feature(holdfast_proto::roster::VALUE_FILES_FEATURE);
        self.roster.as_ref().is_some_and(allows)
    }

    /// Writes `identity.json` durably.
    pub(super) fn write(&mut self, dir: &Path) -> Result<(), IdentityError> {
        self.format = self.format();
        write_json(dir, IDENTITY, self)
    }
}

/// Returns a function that adds `path` to an I/O error.
pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> IdentityError + '_ {
    move |source| IdentityError::Io {
        path: path.to_path_buf(),
        source,
    }
}

/// Reads and verifies a file whose format is at most `supported`. Returns `None` if it does not exist.
pub fn read_json<T: DeserializeOwned>(
    path: &Path,
    supported: u32,
) -> Result<Option<T>, IdentityError> {
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }

    let text = match fs::read(path) {
        Ok(text) => text,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(at(path)(source)),
    };
    let path = path.to_path_buf();
    // The checksum comes first, because a flipped digit can look like a newer format.
    if !checksum::is_valid(&String::from_utf8_lossy(&text)) {
        let why = "it does not match its checksum".to_owned();
        return Err(IdentityError::Damaged { path, why });
    }
    // A newer format may have other fields.
    if let Ok(Versioned { format: found }) = serde_json::from_slice(&text)
        && found > supported
    {
        return Err(IdentityError::Format {
            path,
            found,
            supported,
        });
    }
    serde_json::from_slice::<T>(&text)
        .map(Some)
        .map_err(|error| IdentityError::Damaged {
            path,
            why: error.to_string(),
        })
}

/// Writes `value` as JSON with a checksum. The file is replaced atomically and durably.
pub fn write_json<T: Serialize>(dir: &Path, name: &str, value: &T) -> Result<(), IdentityError> {
    let text = serde_json::to_string_pretty(value).map_err(io::Error::from);
    let text = text.map_err(at(&dir.join(name)))?;
    write_json_text(dir, name, &(text + "\n"))
}

/// Like [`write_json`], for an encoded object. Its first field must begin a line, because the checksum goes there.
pub fn write_json_text(dir: &Path, name: &str, text: &str) -> Result<(), IdentityError> {
    let target = dir.join(name);
    let write = || -> io::Result<()> {
        let temporary = dir.join(format!("{name}.new"));
        let mut file = File::create(&temporary)?;
        file.write_all(checksum::add(text).as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &target)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(at(&target))
}
