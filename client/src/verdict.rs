//! Classifies the gRPC status of a failed attempt. The error messages of etcd and Holdfast, and transport failures, are
//! told apart here.
//!
//! ```text
//!  gRPC status ──▶ judge() ──▶ Verdict { kind, effect, again, fault }
//!                                 │       │      │      └─ what it says about the endpoint
//!                                 │       │      └─ may the same request be sent again?
//!                                 └───────┴─ the Error, if this attempt was the last
//! ```

use std::{error::Error as StdError, sync::Arc, time::Duration};

use holdfast_proto::metadata::{OUTCOME, REASON, outcome};
use tonic::{Code, Status};

use crate::error::{Effect, Error, ErrorKind};

/// The gRPC metadata key with which a server says how long to wait before a retry (gRPC's retry design, A6).
const RETRY_PUSHBACK: &str = "grpc-retry-pushback-ms";

/// The classification of one failed attempt: its error, its effect, and whether a retry may succeed.
#[derive(Debug)]
pub(crate) struct Verdict {
    pub(crate) kind: ErrorKind,
    pub(crate) code: Code,
    /// The effect of this attempt alone, if the request is a write.
    pub(crate) effect: Effect,
    /// Whether another attempt may succeed, even at the same endpoint.
    pub(crate) again: bool,
    /// Whether the state machine itself refused the request, or every node must refuse it. In both cases, no attempt
    /// with the same retry id has taken effect.
    pub(crate) settled: bool,
    pub(crate) fault: Fault,
    /// The endpoint accepted the connection, and then closed it or answered in another protocol.
    pub(crate) is_hang_up: bool,
    /// The server's explanation, if the error's `ErrorKind` variant has no field for a message.
    cause: Option<Box<str>>,
}

impl Verdict {
    /// Converts the verdict into an error. Requests use `Cluster::error_of`, which can add a hint.
    pub(crate) fn into_error(self, effect: Effect, endpoint: Arc<str>, attempts: u32) -> Error {
        Error::of_attempt(self.kind, self.code, effect, endpoint, attempts).with_cause(self.cause)
    }
}

/// What a failed attempt shows about the health of the endpoint, for its circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The endpoint works. The request itself caused the failure.
    None,
    /// The cause is unclear: it may be the endpoint, only this keyspace, or a request that no node can serve.
    Unclear,
    /// The endpoint is not serving requests: it is down, stopping, or not ready yet.
    Gone,
}

/// Returns the retry delay that the server asks for. The server sends it when a keyspace exceeds its rate limit. The
/// node itself is healthy and serves other keyspaces.
pub(crate) fn pushback(status: &Status) -> Option<Duration> {
    let ms = status.metadata().get(RETRY_PUSHBACK)?.to_str().ok()?;
    ms.parse().ok().map(Duration::from_millis)
}

/// Returns the message followed by the reason, if Holdfast has added one to an error of etcd.
fn explained(status: &Status) -> Option<String> {
    let reason = status.metadata().get_bin(REASON)?.to_bytes().ok()?;
    let reason = String::from_utf8_lossy(&reason);
    Some(format!("{}: {reason}", status.message()))
}

/// Classifies a gRPC status by its code and message, or by the transport error that caused it.
pub(crate) fn judge(status: &Status) -> Verdict {
    if let Some(source) = status.source() {
        return judge_transport(status, source);
    }
    // A node can end a stream within a message. tonic then hides the node's status behind an error of its own.
    if status.code() == Code::Internal && status.message() == "Unexpected EOF decoding stream." {
        return judge(&Status::unavailable("the stream ended within a message"));
    }
    let code = status.code();
    let explained = explained(status);
    let text = explained.as_deref().unwrap_or(status.message());
    let short = text.strip_prefix("etcdserver: ").unwrap_or(text);
    // The code and message may come from a proxy, or from a server that knows nothing of earlier attempts. Only
    // Holdfast sets the outcome metadata, so it can be trusted.
    let said = status.metadata().get(OUTCOME).map(|value| value.as_bytes());
    let settled = said == Some(outcome::REFUSED.as_bytes());
    let not_appended = said == Some(outcome::NOT_APPENDED.as_bytes());
    let verdict = |kind, effect, again, fault| Verdict {
        kind,
        code,
        effect,
        again,
        settled: false,
        fault,
        is_hang_up: false,
        cause: None,
    };
    if said == Some(outcome::CLIENT_UNKNOWN.as_bytes()) {
        let kind = ErrorKind::ClientForgotten(text.into());
        return verdict(kind, Effect::None, false, Fault::None);
    }
    let refused = |kind| Verdict {
        settled,
        ..verdict(kind, Effect::None, false, Fault::None)
    };
    // These refusals depend only on the request, and on no state or setting of a node.
    let malformed = |kind| Verdict {
        settled: true,
        ..refused(kind)
    };
    let nothing_done = |kind, fault| verdict(kind, Effect::None, true, fault);
    let unknown = |kind, fault| {
        if not_appended {
            nothing_done(kind, fault)
        } else {
            verdict(kind, Effect::Unknown, true, fault)
        }
    };
    let unknown_and_final = |kind, fault| verdict(kind, Effect::Unknown, false, fault);
    match (code, short) {
        (_, "key is not provided") => malformed(ErrorKind::EmptyKey),
        (_, "key not found") => refused(ErrorKind::KeyNotFound),
        (_, "value is provided") => malformed(ErrorKind::ValueProvided),
        (_, "lease is provided") => malformed(ErrorKind::LeaseProvided),
        (_, "requested lease not found") => refused(ErrorKind::LeaseNotFound),
        (_, "too many operations in txn request") => refused(ErrorKind::TooManyOperations),
        (_, "duplicate key given in txn request") => malformed(ErrorKind::DuplicateKey),
        (_, "invalid sort option") => malformed(ErrorKind::InvalidSort),
        (_, "request is too large") => refused(ErrorKind::TooLarge),
        (_, "mvcc: required revision has been compacted") => refused(ErrorKind::Compacted),
        (_, "mvcc: required revision is a future revision") => refused(ErrorKind::FutureRevision),
        (_, "mvcc: database space exceeded") => refused(ErrorKind::NoSpace),
        // The quota of one keyspace is exceeded. Keep the message, because it names the keyspace and its owner.
        (_, m) if m.starts_with("mvcc: database space exceeded: ") => refused(ErrorKind::Refused {
            code,
            message: text.into(),
        }),
        (_, "no leader" | "not leader" | "rpc not supported for learner") => {
            nothing_done(ErrorKind::NoLeader, Fault::Unclear)
        }
        // The channel has discarded the token, and signs in again for the next attempt.
        (_, "invalid auth token") => nothing_done(ErrorKind::Denied(text.into()), Fault::None),
        (_, "user name is empty") => refused(ErrorKind::Denied(format!(
            "{text}: the cluster needs a user"
        ))),
        (_, "server stopped") => unknown(ErrorKind::Stopping, Fault::Gone),
        // The messages with which gRPC servers in Go and in Rust refuse a request above their size limit.
        (Code::ResourceExhausted, m) if m.contains("larger than max") => {
            refused(ErrorKind::TooLarge)
        }
        (Code::OutOfRange, m) if m.contains("message length too large") => {
            refused(ErrorKind::TooLarge)
        }
        // The response is too large for the node. Unlike an overload, this is permanent, so do not retry.
        (Code::ResourceExhausted, m) if m.starts_with("holdfast: the answer ") => {
            let message = text.into();
            refused(ErrorKind::Refused { code, message })
        }
        // This node does not take part in the cluster, but another node can serve the request.
        (Code::Unavailable, m) if m.starts_with("holdfast: this node") => Verdict {
            cause: m.strip_prefix("holdfast: ").map(Into::into),
            ..nothing_done(ErrorKind::NoLeader, Fault::Gone)
        },
        (Code::ResourceExhausted, _) => {
            let fault = match pushback(status) {
                Some(_) => Fault::None,
                None => Fault::Unclear,
            };
            nothing_done(ErrorKind::Overloaded(text.into()), fault)
        }
        // Holdfast uses `Aborted` only for a retry whose earlier outcome it no longer remembers.
        (Code::Aborted, m) if m.starts_with("holdfast:") => {
            unknown_and_final(ErrorKind::RetryForgotten(text.into()), Fault::None)
        }
        (Code::NotFound | Code::InvalidArgument, m) if m.contains("keyspace") => {
            refused(ErrorKind::KeyspaceNotFound(text.into()))
        }
        (Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Aborted, _) => {
            unknown(ErrorKind::Interrupted(text.into()), Fault::Unclear)
        }
        (Code::Unimplemented, _) => refused(ErrorKind::Unsupported(text.into())),
        (Code::PermissionDenied | Code::Unauthenticated, _) => {
            refused(ErrorKind::Denied(text.into()))
        }
        (
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::OutOfRange,
            _,
        ) => refused(ErrorKind::Refused {
            code,
            message: text.into(),
        }),
        (Code::DataLoss, _) if not_appended => refused(ErrorKind::Corrupt(text.into())),
        (Code::DataLoss, _) => unknown_and_final(ErrorKind::Corrupt(text.into()), Fault::Unclear),
        (Code::Ok | Code::Unknown | Code::Internal, _) => {
            let message = text.into();
            unknown_and_final(ErrorKind::Server { code, message }, Fault::Unclear)
        }
    }
}

/// Like [`judge`], for a relayed request. Only an unavailable node causes a failover. Any other status is the node's
/// answer, and the caller decides whether it signs in again or waits.
pub(crate) fn judge_relayed(status: &Status) -> Verdict {
    let verdict = judge(status);
    if status.source().is_some() || matches!(verdict.kind, ErrorKind::Stopping) {
        return verdict;
    }
    // The node may still serve other keyspaces, so this error does not prove that it is down.
    if verdict.code == Code::Unavailable {
        return Verdict {
            fault: Fault::Unclear,
            ..verdict
        };
    }
    Verdict {
        again: false,
        fault: Fault::None,
        ..verdict
    }
}

fn is_hang_up(status: &Status) -> bool {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    let mut of_http = causes.filter_map(|cause| cause.downcast_ref::<hyper::Error>());
    of_http.any(|error| !error.is_timeout())
}

/// Classifies a transport failure: the connection could not be made, or it broke.
fn judge_transport(status: &Status, source: &(dyn StdError + 'static)) -> Verdict {
    let code = status.code();
    let mut innermost: &dyn StdError = source;
    let mut never_sent = false;
    let mut next = Some(source);
    while let Some(cause) = next {
        never_sent |= cause.is::<tonic::ConnectError>()
            || cause
                .downcast_ref::<hyper::Error>()
                .is_some_and(hyper::Error::is_canceled)
            || cause
                .downcast_ref::<h2::Error>()
                .is_some_and(|e| e.reason() == Some(h2::Reason::REFUSED_STREAM));
        innermost = cause;
        next = cause.source();
    }
    let text = innermost.to_string();
    let (kind, effect, fault) = if innermost.is::<tonic::TimeoutExpired>() {
        (ErrorKind::Interrupted(text), Effect::Unknown, Fault::None)
    } else if never_sent {
        (ErrorKind::Unreachable(text), Effect::None, Fault::Gone)
    } else {
        (ErrorKind::Disconnected(text), Effect::Unknown, Fault::Gone)
    };
    Verdict {
        kind,
        code,
        effect,
        again: true,
        settled: false,
        fault,
        is_hang_up: is_hang_up(status),
        cause: None,
    }
}

#[cfg(test)]
mod tests;
