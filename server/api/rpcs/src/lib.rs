//! Declares how each gRPC method of the client port is treated.
//!
//! ```text
//!   .proto files ─▶ enum Rpc ─▶ table.rs: one row per method ─┬─▶ the gate and the audit log
//!                   (generated)                               ├─▶ forwarding, and the limits of streams
//!                                                             ├─▶ the JSON gateway
//!                                                             └─▶ the proxy
//! ```
//!
//! The table is a `match` without a wildcard, and no column has a default. So a method that lacks a row or a column
//! does not compile. Whether a call may be sent again is not in the table, because clients need that too: see
//! [`Rpc::class`].

mod object;
mod table;
#[cfg(test)]
mod tests;

use holdfast_config::AuditKind;
pub use holdfast_proto::Rpc;
use holdfast_proto::v1::RightKind;

pub use self::{
    object::{Object, covers_all_keys, object},
    table::declared,
};

/// How one gRPC method is treated: its row in the table of methods.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// Who may call the method while authentication is on.
    pub who: Who,
    /// The rights that also allow a caller to use the method. A right replaces the role `root` or, with [`Who::User`],
    /// a permission in the keyspace. The service still checks the keys.
    pub rights: Rights,
    /// The category of the method's lines in the audit log.
    pub audit: AuditKind,
    /// Whether and how a node forwards the call if its own replica cannot answer.
    pub forwarding: Forwarding,
    /// How the proxy fails over when a node is lost.
    pub proxy: Proxy,
    /// Whether a call counts against the limits of long-lived streams.
    pub span: Span,
    /// The method's paths in the JSON gateway, below `/v3/`. Another member's console may call the paths below
    /// `holdfast/report/`, so those must change nothing and show no keys.
    pub json_routes: &'static [&'static str],
}

/// A list of role rights. A caller needs one of them. The right `own` applies only to the keyspace that it names.
pub type Rights = &'static [RightKind];

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// Any caller, even an unauthenticated one.
    Anyone,
    /// Any caller may open the stream. Each watch is checked when it is created, because etcd clients expect the
    /// refusal there.
    Watcher,
    /// Any authenticated user. The service then checks the permissions for the keys.
    User,
    /// Only a user with the role `root`.
    Root,
    /// Any authenticated user. The node's copy of the auth policy may be stale, so the call works without a quorum.
    Observer,
    /// A user with the role `root`. The node's copy of the auth policy may be stale, so the call works without a
    /// quorum.
    RootObserver,
    /// A user with the role `root`. Only the user `root` may use a stale copy of the auth policy, so that it can read
    /// the cluster's records without a quorum. Any other user may have been deleted, or have lost its role.
    Inspector,
    /// Like [`Self::Inspector`], but even the user `root` may use a stale copy only while no quorum is available. So
    /// the data can still be backed up after the loss of the quorum.
    Rescuer,
    /// Any caller, and no quorum is needed. The gate applies this to `AuthStatus` from etcd 3.7 on, and to `MemberList`
    /// through the JSON gateway, where an unauthenticated caller learns only the addresses of the nodes.
    Seeker,
}

impl Who {
    /// Returns whether a caller needs the role `root`, or one of the method's rights.
    pub fn is_privileged(self) -> bool {
        matches!(
            self,
            Self::Root | Self::RootObserver | Self::Inspector | Self::Rescuer
        )
    }
}

/// When and how a node passes a call on to a node with a replica of its keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    /// The states of the local replica in which the call is forwarded.
    pub when: When,
    /// The size class of the response.
    pub answer: Answer,
}

/// The condition under which a node forwards a call to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// The node that receives the call answers it.
    Never,
    /// Forwarded if this node has no replica, or a degraded one.
    Unserved,
    /// Forwarded only if this node has no replica. The response describes one replica, so a degraded replica answers
    /// too.
    NoReplica,
    /// Like [`Self::Unserved`], but a node that will get a replica executes this restore call itself.
    NotRestoredHere,
    /// The service forwards the transaction that is equivalent to the call. Unlike the call itself, a transaction takes
    /// a retry id on replicas of every version.
    AsTxn,
    /// The service forwards the messages of the stream, in batches.
    InBatches,
}

impl When {
    /// Returns whether the client port can forward the call unchanged, before a service has seen it.
    pub fn is_by_port(self) -> bool {
        match self {
            Self::Unserved | Self::NoReplica | Self::NotRestoredHere => true,
            Self::Never | Self::AsTxn | Self::InBatches => false,
        }
    }
}

/// The size class of the response to a forwarded read. It decides how much memory the forwarding node reserves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The response is small, and needs no memory reservation.
    Small,
    /// The response can be large.
    Large,
    /// The response can be large, with long pauses between messages. So it is passed on before its first message.
    Stream,
}

/// How the proxy treats a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxy {
    /// One request and one response, which the proxy passes on as they are.
    Unary,
    /// A stream that cannot continue on another node. The proxy fails over only until the response begins.
    Download,
    /// The proxy has its own handler for the method.
    Own(Handler),
}

/// The proxy's own handler for a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant has the name of its method")]
pub enum Handler {
    Watch,
    KeepAlive,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Observe,
    MemberList,
    Nodes,
    Reflection,
}

/// How long a call stays open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    /// The call ends when its work is done.
    Brief,
    /// The call stays open until a client acts, as a watch or a wait for a lock does.
    Lasting,
}
