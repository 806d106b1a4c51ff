//! Maps errors to gRPC statuses. It uses etcd's code and message where etcd has one, because stock clients match both.
//! What Holdfast can add to such a message goes into the metadata [`REASON`].
//!
//! Other messages begin with `holdfast:`, and their code tells the client what to do:
//!
//! - `Aborted`: the outcome is unknown and stays unknown.
//! - `InvalidArgument`, `NotFound`: change the request.
//! - `Unavailable`: another node may answer.
//!
//! A refusal whose outcome is certain has the metadata [`OUTCOME`]. These are the state machine's own answers, and
//! refusals of writes that were not appended. A proxy between the node and the client never adds this metadata.

pub mod observed;
mod operators;

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use holdfast_access::{Exceeded, Refusal, limits::RATE_DELAY_MAX};
use holdfast_consensus::group::{GroupError, TooStale};
use holdfast_keyspace::ChangeError;
use holdfast_mvcc::{LEASES, ReadError, validate::Invalid};
use holdfast_proto::{
    command::{Error, error::Kind},
    metadata::{MAX_STALENESS, OUTCOME, REASON, outcome},
};
use http::HeaderMap;
use http_body::Frame;
use tonic::{Code, Status, body::Body, metadata::MetadataValue};

pub use self::operators::{bad_argument, membership};

/// The result of a gRPC method.
pub type Reply<T> = Result<tonic::Response<T>, Status>;

/// The metadata key that tells a client how many milliseconds to wait before a retry (gRPC's retry design, A6).
const RETRY_PUSHBACK: &str = "grpc-retry-pushback-ms";

/// The message for a call that ends because its node or its replica stops.
pub const SERVER_STOPPED: &str = "etcdserver: server stopped";

/// The names of the gRPC status codes in Go, indexed by code.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

fn with_outcome(mut status: Status, outcome: &'static str) -> Status {
    let value = MetadataValue::from_static(outcome);
    status.metadata_mut().insert(OUTCOME, value);
    status
}

fn not_appended(status: Status) -> Status {
    with_outcome(status, outcome::NOT_APPENDED)
}

/// Returns etcd's refusal for a node that knows no leader.
pub fn no_leader() -> Status {
    not_appended(Status::unavailable("etcdserver: no leader"))
}

/// Returns `Unavailable` for a request that this node cannot serve now. The request had no effect, so the client can
/// try another node.
pub fn not_served(why: impl Display) -> Status {
    not_appended(Status::unavailable(format!("holdfast: {why}")))
}

/// Refuses a request because the local replica is degraded.
pub fn degraded() -> Status {
    not_served("the replica on this node is degraded; ask another node")
}

fn with_reason(mut status: Status, reason: impl Display) -> Status {
    let value = MetadataValue::from_bytes(reason.to_string().as_bytes());
    status.metadata_mut().insert_bin(REASON, value);
    status
}

fn no_space() -> Status {
    Status::resource_exhausted("etcdserver: mvcc: database space exceeded")
}

fn too_many_requests() -> Status {
    not_appended(Status::resource_exhausted("etcdserver: too many requests"))
}

fn with_pushback(mut status: Status, wait: Duration) -> Status {
    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).max(1);
    status.metadata_mut().insert(RETRY_PUSHBACK, wait_ms.into());
    status
}

fn too_fast(why: impl Display, wait: Duration) -> Status {
    with_pushback(with_reason(too_many_requests(), why), wait)
}

/// Converts the error of a write. A write with a retry id comes from a client that was written for Holdfast. Released
/// versions of `holdfast-client` expect the reason for an exceeded quota in the message.
pub fn write_failed(error: &GroupError, has_retry_id: bool) -> Status {
    match error {
        GroupError::Full(why) if has_retry_id => {
            let message = format!("{}: {why}", no_space().message());
            not_appended(Status::resource_exhausted(message))
        }
        error => group(error),
    }
}

/// Restores etcd's exact quota message for a client that sent no retry id. [`write_failed`] extends the message if
/// there is one.
pub(super) fn without_retry_id(answer: http::Response<Body>) -> http::Response<Body> {
    let Some(status) = Status::from_header_map(answer.headers()) else {
        return answer;
    };
    let rest = status.message().strip_prefix(no_space().message());
    let Some(why) = rest.and_then(|rest| rest.strip_prefix(": ")) else {
        return answer;
    };
    let mut plain = group(&GroupError::Full(why.to_owned())).into_http();
    plain
        .extensions_mut()
        .extend(answer.into_parts().0.extensions);
    plain
}

/// Returns the refusal for a keyspace that does not exist.
pub fn unknown_keyspace(name: &str) -> Status {
    Status::not_found(format!("holdfast: keyspace {name:?} does not exist"))
}

/// Returns the refusal for a keyspace that clients may not use.
pub fn reserved_keyspace(name: &str) -> Status {
    Status::permission_denied(format!("holdfast: keyspace {name:?} is the cluster's own"))
}

/// Returns the refusal for a metadata key with an invalid value.
pub fn bad_metadata(name: &str, why: &str) -> Status {
    Status::invalid_argument(format!("holdfast: bad metadata {name}: {why}"))
}

/// Returns the refusal for a call that Holdfast does not have.
pub fn unsupported(what: &str) -> Status {
    Status::unimplemented(format!("holdfast: {what} is not supported"))
}

/// Returns the error for a client registration while some node of the keyspace does not support registrations.
pub fn not_raised(why: &str) -> Status {
    not_appended(Status::unimplemented(format!(
        "holdfast: retry-safe writes are not enabled yet: {why}"
    )))
}

/// Returns the error for a lease request while some member of the keyspace does not support leases.
pub fn no_leases_yet(why: &str) -> Status {
    not_appended(Status::unimplemented(format!(
        "holdfast: leases need version {LEASES} of the state machine on all nodes of the keyspace: {why}"
    )))
}

/// Returns etcd's refusal for a call that only the leader accepts.
pub fn not_leader() -> Status {
    Status::failed_precondition("etcdserver: not leader")
}

pub(super) fn bad_transferee() -> Status {
    Status::failed_precondition("etcdserver: bad leader transferee")
}

fn compacted() -> Status {
    Status::out_of_range("etcdserver: mvcc: required revision has been compacted")
}

fn future_revision() -> Status {
    Status::out_of_range("etcdserver: mvcc: required revision is a future revision")
}

/// Converts a request validation error to a gRPC status.
pub fn invalid(invalid: Invalid) -> Status {
    match invalid {
        Invalid::EmptyKey => Status::invalid_argument("etcdserver: key is not provided"),
        Invalid::ValueProvided => Status::invalid_argument("etcdserver: value is provided"),
        Invalid::LeaseProvided => Status::invalid_argument("etcdserver: lease is provided"),
        Invalid::TooManyOps { .. } | Invalid::TooDeep => {
            Status::invalid_argument("etcdserver: too many operations in txn request")
        }
        Invalid::DuplicateKey => {
            Status::invalid_argument("etcdserver: duplicate key given in txn request")
        }
        Invalid::InvalidSortOption => Status::invalid_argument("etcdserver: invalid sort option"),
        Invalid::MissingOp => Status::invalid_argument("etcdserver: key not found"),
        Invalid::TooLarge { .. } => Status::invalid_argument("etcdserver: request is too large"),
        Invalid::ClientIdTooLong { .. } | Invalid::ZeroSeq => {
            Status::invalid_argument(format!("holdfast: {invalid}"))
        }
    }
}

/// Converts an error from the state machine to a gRPC status. Such an error is deterministic: every replica computes
/// the same one.
pub fn answered(error: &Error) -> Status {
    let status = match error.kind() {
        Kind::KeyNotFound => Status::invalid_argument("etcdserver: key not found"),
        Kind::Compacted => compacted(),
        Kind::FutureRevision => future_revision(),
        Kind::LeaseNotFound => Status::not_found("etcdserver: requested lease not found"),
        Kind::LeaseExists => Status::failed_precondition("etcdserver: lease already exists"),
        Kind::LeaseTtlTooLarge => Status::out_of_range("etcdserver: too large lease TTL"),
        Kind::PermissionDenied => refused(Refusal::PermissionDenied),
        Kind::ClientUnknown => {
            let status = Status::failed_precondition(format!(
                "holdfast: {}; register with holdfast.v1.Sessions/Register for a new one",
                error.message
            ));
            return with_outcome(status, outcome::CLIENT_UNKNOWN);
        }
        // It is no longer known whether an earlier attempt took effect, so the status has no outcome metadata.
        Kind::RetryForgotten => return Status::aborted(format!("holdfast: {}", error.message)),
        // The keyspace is being replaced by a restored copy, which will accept the request in a moment.
        Kind::Sealed => return not_served(&error.message),
        Kind::Malformed | Kind::Unspecified => {
            Status::internal(format!("holdfast: {}", error.message))
        }
    };
    with_outcome(status, outcome::REFUSED)
}

/// Converts the error of a local read to a gRPC status.
pub fn unreadable<E: Display>(error: &ReadError<E>) -> Status {
    match error {
        ReadError::Compacted { .. } => compacted(),
        ReadError::FutureRevision { .. } => future_revision(),
        other => Status::internal(format!("holdfast: {other}")),
    }
}

/// Converts the error of a Raft group to a gRPC status.
pub fn group(error: &GroupError) -> Status {
    match error {
        GroupError::Overloaded => too_many_requests(),
        GroupError::NoSpace => no_space(),
        GroupError::Full(why) => with_reason(not_appended(no_space()), why),
        GroupError::Corrupt => with_reason(
            not_appended(Status::data_loss("etcdserver: corrupt cluster")),
            error,
        ),
        GroupError::ReadOnly => {
            not_appended(Status::failed_precondition(format!("holdfast: {error}")))
        }
        GroupError::TooFast { why, wait } => too_fast(why, *wait),
        GroupError::NoLeader => no_leader(),
        GroupError::LeaderLost => Status::unavailable(
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        GroupError::TimedOut => Status::unavailable("etcdserver: request timed out"),
        GroupError::Unsupported(_) => {
            not_appended(Status::unimplemented(format!("holdfast: {error}")))
        }
        GroupError::Stopped(_) => not_appended(Status::unavailable(SERVER_STOPPED)),
    }
}

/// Converts the error of a change to the `system` keyspace to a gRPC status.
pub fn registry(error: ChangeError) -> Status {
    let why = format!("holdfast: {error}");
    match error {
        ChangeError::Exists(_) => Status::already_exists(why),
        ChangeError::Unknown(name) => unknown_keyspace(&name),
        ChangeError::Refused(_) | ChangeError::Deletion(_) => Status::failed_precondition(why),
        ChangeError::NotRunning => Status::unavailable(why),
        // A change with an unknown outcome may still take effect. The status for the group's error says so.
        ChangeError::System(error) => group(&error),
        ChangeError::Read(_) | ChangeError::Answer(_) => Status::internal(why),
    }
}

/// Converts an authentication or authorization error to a gRPC status.
pub fn refused(refusal: Refusal) -> Status {
    let code = match refusal {
        Refusal::PermissionDenied => Code::PermissionDenied,
        Refusal::InvalidToken => Code::Unauthenticated,
        Refusal::HasNoPassword => Code::Unknown,
        Refusal::TooManyHashes | Refusal::PolicyTooLarge => Code::ResourceExhausted,
        Refusal::WrongPassword
        | Refusal::UserEmpty
        | Refusal::RoleEmpty
        | Refusal::PermissionNotGiven
        | Refusal::InvalidManagement
        | Refusal::InvalidRight
        | Refusal::BadHash
        | Refusal::PasswordTooLong
        | Refusal::NameTooLong => Code::InvalidArgument,
        Refusal::NotEnabled
        | Refusal::HasDefaultKeyspaces
        | Refusal::DefaultKeyspaceChanged
        | Refusal::UserExists
        | Refusal::UserNotFound
        | Refusal::RoleExists
        | Refusal::RoleNotFound
        | Refusal::RoleNotGranted
        | Refusal::PermissionNotGranted
        | Refusal::RightNotGranted
        | Refusal::NoRootUser
        | Refusal::NoRootRole => Code::FailedPrecondition,
    };
    not_appended(Status::new(code, refusal.to_string()))
}

/// Returns the status for a client that has exceeded its own quota. The node itself is healthy.
pub fn exceeded(exceeded: &Exceeded) -> Status {
    if let Some(wait) = exceeded.wait {
        return too_fast(exceeded, wait);
    }
    // etcd has no error for too many connections, and fewer requests would not help.
    let status = Status::resource_exhausted(format!("holdfast: {exceeded}"));
    with_pushback(not_appended(status), RATE_DELAY_MAX)
}

/// Returns the status for an unauthenticated caller whose request is too large. If the cause is an invalid token, the
/// status says so, because a new token solves the problem.
pub fn too_large_without_user(why: Refusal) -> Status {
    if why == Refusal::InvalidToken {
        return refused(why);
    }
    not_appended(Status::resource_exhausted(format!(
        "holdfast: a request without a valid user may have at most {} bytes",
        crate::limits::UNVERIFIED_BODY_BYTES_MAX
    )))
}

/// Returns the status for a client id that was issued to another user, or before authentication was on. The client then
/// registers again.
pub(super) fn foreign_client_id() -> Status {
    answered(&Error {
        kind: Kind::ClientUnknown.into(),
        message: "this client id was not given to this user".to_owned(),
    })
}

/// Returns the Go name of a status code, as etcd's metrics and clients use it.
pub fn code_name(code: Code) -> &'static str {
    CODES[code as usize]
}

/// Returns the gRPC status code in these headers or trailers.
pub fn code_in(headers: &HeaderMap) -> Option<Code> {
    let code = headers.get("grpc-status")?;
    Some(Code::from_bytes(code.as_bytes()))
}

/// Returns the frame that ends a response with this status.
pub fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

/// Returns `Unavailable` for a read whose data would be older than its staleness bound. etcd clients then try another
/// node, which may have newer data.
pub fn too_stale(refused: &TooStale) -> Status {
    let TooStale {
        staleness,
        max,
        why,
    } = refused;
    if let GroupError::Overloaded = why {
        return group(why);
    }
    let shown = match staleness {
        Some(staleness) => format!(
            "this node's data may be {:?} old",
            Duration::from_millis(u64::try_from(staleness.as_millis()).unwrap_or(u64::MAX))
        ),
        None => "the age of this node's data is not known".to_string(),
    };
    not_appended(Status::unavailable(format!(
        "holdfast: {shown}, and {MAX_STALENESS} allows {max:?}: {why}"
    )))
}

/// Refuses a request whose answer would take more than `bytes_max` of memory.
pub(crate) fn answer_too_large(bytes_max: usize) -> Status {
    not_appended(Status::resource_exhausted(format!(
        "holdfast: the answer and its encoding would take more than {} MiB of memory, a quarter of limits.memory_bytes; \
         ask for fewer keys at a time, or without their values",
        bytes_max >> 20
    )))
}

#[cfg(test)]
mod tests;
