//! Marks a refusal whose cause is that the keyspace has no running replica on this node.
//!
//! The mark is the source of the [`Status`]. It keeps the request's metadata, so that the caller can forward the
//! request. A client never sees it.

use holdfast_proto::metadata::{KEYSPACE, TIMEOUT};
use http::{HeaderMap, HeaderValue, header};
use tonic::Status;

use crate::port::protocol;

/// Beside the refusal of a request: its keyspace has no replica on this node.
#[derive(Debug, thiserror::Error)]
#[error("keyspace {keyspace:?} has no replica on this node")]
pub(crate) struct Elsewhere {
    keyspace: String,
    /// All that stood beside the message.
    headers: HeaderMap,
}

impl Elsewhere {
    pub(crate) fn new(keyspace: &str, headers: HeaderMap) -> Self {
        Self {
            keyspace: keyspace.to_owned(),
            headers,
        }
    }

    /// The keyspace.
    pub(crate) fn keyspace(&self) -> &str {
        &self.keyspace
    }

    /// What stands beside a refusal, if that is why.
    pub(crate) fn of(status: &Status) -> Option<&Self> {
        std::error::Error::source(status)?.downcast_ref()
    }

    /// The metadata that goes along: not what is between the client and this node only.
    pub(crate) fn forwarded_headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        for name in [header::HOST, header::CONTENT_LENGTH] {
            headers.remove(name);
        }
        headers.remove(TIMEOUT);
        protocol::answer_alike(&mut headers);
        let keyspace = HeaderValue::from_str(&self.keyspace);
        headers.insert(KEYSPACE, keyspace.expect("the name of a keyspace is ASCII"));
        headers
    }
}
