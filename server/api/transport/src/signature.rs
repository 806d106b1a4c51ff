//! Adds the sender's identity and the receiver's id to the metadata of every call to a peer.
//!
//! The receiver uses them to detect a wrong configuration or lost data. They are not cryptographic.

use holdfast_consensus::raft::NodeId;
use holdfast_proto::metadata;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

/// Who this node is, in the metadata of every call.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Id of this node.
    pub node_id: NodeId,
    /// Incarnation of its data directory.
    pub incarnation: u64,
    /// Random id of this start. It is never 0.
    pub process_id: u64,
}

/// Calls of clients to one peer, each signed.
pub(crate) type Calls = InterceptedService<Channel, Signature>;

/// Signs every call with who sends it and whom it is for.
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
