//! The openraft type configuration of a group, and aliases for its types.

use std::fmt;

use bytes::Bytes;
use holdfast_proto::command::Answer;
use serde::{Deserialize, Serialize};

pub use holdfast_detector::NodeId;

/// Id of a Raft group.
pub type GroupId = u64;

/// The zone and the addresses of a member, as stored in membership entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// Failure domain of the node.
    pub zone: String,
    /// The URL at which other nodes reach the member.
    pub peer_url: String,
    /// The URL at which clients reach the member.
    pub client_url: String,
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.peer_url, self.zone)
    }
}

/// Application data of a log entry: an encoded `holdfast.command.v1.Command`, which may be a batch of them.
///
/// The command stays encoded in the log and on the wire. So every replica decodes exactly the bytes that the client's
/// node produced.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal(pub Bytes);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying an entry: the answers of its commands, in order. Empty for blank and membership entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome(pub Vec<Answer>);

// openraft requires serde for this type, but Holdfast never sends it through serde. So the implementation simply wraps
// the protobuf encoding.
impl Serialize for Outcome {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(prost::Message::encode_to_vec))
    }
}

impl<'de> Deserialize<'de> for Outcome {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let answers = Vec::<Vec<u8>>::deserialize(deserializer)?;
        let answers = answers
            .iter()
            .map(|bytes| prost::Message::decode(bytes.as_slice()));
        answers
            .collect::<Result<_, _>>()
            .map(Outcome)
            .map_err(serde::de::Error::custom)
    }
}

openraft::declare_raft_types!(
    /// The openraft types of every Holdfast group. Each term has at most one leader, as etcd's `raft_term` requires.
    pub TypeConfig:
        D = Proposal,
        R = Outcome,
        NodeId = NodeId,
        Node = Voter,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = super::runtime::Runtime,
);

pub(crate) type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<NodeId, Voter>;
