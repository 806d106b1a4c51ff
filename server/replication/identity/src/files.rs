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
    checksum,
    session::{Session, Sessions},
};

pub(super) const IDENTITY: &str = "identity.json";
pub(super) const PEERS: &str = "peers.json";
/// The format of the data directory. Older formats are read, and the first start raises the number.
///
/// - 2 added the id of the log and sessions.
/// - 3 stores long keys as single records, and the store may hold a part of an unfinished deletion.
/// - 4 compresses the tables of the store.
/// - 5 adds the roster.
pub const FORMAT: u32 = 5;
/// A directory keeps this format until its cluster enables a feature, so the previous program can still open it.
const FORMAT_WITHOUT_ROSTER: u32 = 4;

/// Why a data directory cannot be used. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Another process has it open.
    #[error(
        "data directory {path} is in use by another process; stop it, or choose another node.data_dir"
    )]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// A tool needs a stopped node.
    #[error("data directory {path} is in use by another process; stop the node first")]
    Running {
        /// The directory.
        path: PathBuf,
    },
    /// It belongs to another node.
    #[error(
        "data directory {path} belongs to node {found}, but node.id is {expected}; nothing was changed. Put the right \
         data directory back; if it is lost, choose another node.data_dir. If the directory is right, set node.id to {found}"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// Its owner.
        found: NodeId,
        /// This node.
        expected: NodeId,
    },
    /// It belongs to another cluster.
    #[error(
        "data directory {path} belongs to cluster {found:?}, but cluster.name is {expected:?}; nothing was changed. Put \
         the right data directory back; if it is lost, choose another node.data_dir. If the directory is right, set \
         cluster.name to {found:?}"
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// Its cluster.
        found: String,
        /// The configured cluster.
        expected: String,
    },
    /// It has taken part in its cluster beside other nodes than are configured.
    #[error(
        "data directory {path} belongs to a cluster of the nodes {found:?}, but cluster.members names {expected:?}; \
         name the nodes that it was founded with. To add nodes, run `holdfastctl feature enable members` and use --join"
    )]
    OtherMembers {
        /// The directory.
        path: PathBuf,
        /// Ids of the nodes of its cluster.
        found: Vec<NodeId>,
        /// Those that are configured.
        expected: Vec<NodeId>,
    },
    /// It holds data without an identity.
    #[error(
        "data directory {path} holds data but no {IDENTITY}; restore that file, or choose another node.data_dir"
    )]
    Orphaned {
        /// The directory.
        path: PathBuf,
    },
    /// A file of it does not parse.
    #[error("{path} is damaged: {why}; restore it as it last was")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The directory was written by a newer version.
    #[error(
        "{path} has format {found}, this version reads format {supported}; use a newer version"
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The newest format that this program reads.
        supported: u32,
    },
    /// It holds the data of etcd.
    #[error(
        "{path} is a data directory of etcd, and Holdfast cannot read etcd's files; nothing was changed. To \
         migrate, start Holdfast with an empty node.data_dir and copy the keys from the running etcd with a \
         client: see docs/migrate-from-etcd.md"
    )]
    Etcd {
        /// The directory.
        path: PathBuf,
    },
    /// The file system refused.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
}

impl IdentityError {
    /// Whether the directory holds no usable data of this node, so that only a new member id helps.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::OtherNode { .. }
                | Self::OtherCluster { .. }
                | Self::Orphaned { .. }
                | Self::Damaged { .. }
        )
    }

    /// Whether the directory is intact, and belongs to another node or cluster.
    pub fn is_misplaced(&self) -> bool {
        matches!(self, Self::OtherNode { .. } | Self::OtherCluster { .. })
    }

    /// What kind of trouble it is.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Io { source, .. } => Cause::of(source),
            Self::Damaged { .. } => Cause::Disk,
            _ => Cause::Other,
        }
    }
}

/// Who the node is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    pub(super) format: u32,
    /// Name of the cluster.
    pub cluster_name: String,
    /// Follows from the configuration that founded the cluster. Nodes send it with each message.
    #[serde(rename = "cluster_id")]
    pub founding_id: u64,
    /// The founding ids from before each recovery. Nodes that still use one are told to stay out.
    #[serde(default)]
    pub former_founding_ids: Vec<u64>,
    /// The node's member id.
    pub node_id: NodeId,
    /// If the cluster gave the node its id: the id that the node had first. 0 for a founder.
    #[serde(default)]
    pub first_id: NodeId,
    /// The newest roster that the node has seen. `None` while the members come from the configuration.
    #[serde(default)]
    pub roster: Option<Roster>,
    /// Random id of this data directory.
    pub incarnation: u64,
    /// The node has taken part in its cluster: it may have voted.
    pub took_part: bool,
    /// Id of its log, from the first start that had one.
    #[serde(default)]
    pub log_id: Option<u64>,
    /// Its starts, as far as they had a log.
    #[serde(default)]
    pub sessions: Sessions,
    /// The last sessions of the other members when the node got its id. Each counts until the node meets that member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inherited_sessions: BTreeMap<NodeId, Session>,
    /// Ids of the nodes of its cluster, as of the last start before it took part. None in directories of earlier
    /// programs.
    #[serde(default)]
    pub(super) members: Vec<NodeId>,
    /// What is left of an earlier founding is being removed.
    #[serde(default)]
    pub(super) begins_anew: bool,
    /// The other files belong to a former identity, and must be moved away.
    #[serde(default)]
    pub(super) sets_aside: bool,
}

impl Identity {
    pub(super) fn new(cluster_name: &str, founding_id: u64, node_id: NodeId) -> Self {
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
            sessions: Sessions::default(),
            inherited_sessions: BTreeMap::new(),
            members: Vec::new(),
            begins_anew: false,
            sets_aside: false,
        }
    }

    /// The identity that a cluster has given to a node. `None` if the roster lacks the node.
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

    /// The id that clients see. 0 for a founder that has not met the other founders yet.
    pub fn cluster_id(&self) -> u64 {
        match &self.roster {
            Some(roster) => roster.cluster_id,
            None if self.took_part => self.founding_id,
            None => 0,
        }
    }

    /// The format that the directory has.
    pub fn format(&self) -> u32 {
        if self.roster.is_some() {
            FORMAT
        } else {
            FORMAT_WITHOUT_ROSTER
        }
    }

    /// Writes `identity.json` durably.
    pub(super) fn write(&mut self, dir: &Path) -> Result<(), IdentityError> {
        self.format = self.format();
        write_json(dir, IDENTITY, self)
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
        Err(source) => {
            return Err(IdentityError::Io {
                path: path.to_path_buf(),
                source,
            });
        }
    };
    let path = path.to_path_buf();
    // The format comes first, because a newer one may have other fields and another checksum.
    if let Ok(Versioned { format: found }) = serde_json::from_slice(&text)
        && found > supported
    {
        return Err(IdentityError::Format {
            path,
            found,
            supported,
        });
    }
    let why = match serde_json::from_slice(&text) {
        Ok(value) if checksum::is_valid(&String::from_utf8_lossy(&text)) => return Ok(Some(value)),
        Ok(_) => "it does not match its checksum".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(IdentityError::Damaged { path, why })
}

/// Replaces a file so that after a crash either the old or the new one is there, whole.
pub fn write_json<T: Serialize>(dir: &Path, name: &str, value: &T) -> Result<(), IdentityError> {
    let target = dir.join(name);
    let write = || -> io::Result<()> {
        let temporary = dir.join(format!("{name}.new"));
        let mut file = File::create(&temporary)?;
        let text = serde_json::to_string_pretty(value)? + "\n";
        file.write_all(checksum::add(&text).as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &target)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|source| IdentityError::Io {
        path: target.clone(),
        source,
    })
}
