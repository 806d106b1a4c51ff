//! Adds the sender's identity and the receiver's id to the metadata of every call to a peer.
//!
//! The receiver uses them to detect a wrong configuration or lost data. They are not cryptographic.

use holdfast_consensus::raft::NodeId;
use holdfast_proto::metadata;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

pub(super) const MISMATCH_AT_FOUNDING: &str = "One of them has a wrong cluster.name, or a wrong id, zone or peer address of a \
     member: correct its list of members and start it again. A node that has not voted or acknowledged yet founds its \
     cluster again with the corrected list";
pub(super) const MISMATCH_WITH_SERVING_CLUSTER: &str = "This cluster serves, so the sender has a wrong data directory or other \
     settings. A member that has lost both its data and its address needs --join, its --name and an empty data directory";

/// The ids of this node that are sent in the metadata of every peer call.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    /// The founding id of the cluster: a hash of its initial configuration.
    pub cluster_id: u64,
    /// The member id of this node.
    pub node_id: NodeId,
    /// The random id of this node's data directory.
    pub incarnation: u64,
    /// A random id that is new for each process start. It is never 0.
    pub process_id: u64,
}

/// A channel to one peer that adds the sender and receiver ids to each call.
pub(crate) type Calls = InterceptedService<Channel, Signature>;

/// An interceptor that adds the sender and receiver ids to the metadata of every call.
#[derive(Clone)]
pub struct Signature {
    fields: [(&'static str, MetadataValue<Ascii>); 5],
}

impl Signature {
    pub(super) fn new(sender: Sender, to: NodeId) -> Self {
        Self {
            fields: [
                (metadata::CLUSTER_ID, sender.cluster_id.into()),
                (metadata::NODE_ID, sender.node_id.into()),
                (metadata::INCARNATION, sender.incarnation.into()),
                (metadata::PROCESS_ID, sender.process_id.into()),
                (metadata::TO_NODE, to.into()),
            ],
        }
    }
}

impl Interceptor for Signature {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in &self.fields {
            request.metadata_mut().insert(*name, value.clone());
        }
        Ok(request)
    }
}

/// Reads one of the ids from the metadata of a call or an answer.
pub(super) fn number(metadata: &MetadataMap, key: &'static str) -> Option<u64> {
    metadata.get(key)?.to_str().ok()?.parse().ok()
}
