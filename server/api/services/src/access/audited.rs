//! Writes the audit line of a call when its result is known.
//!
//! - The line is written at the call's status or first response message, whichever comes first. A call that is dropped
//!   earlier is logged as `Canceled`.
//! - A stream that ends with an error after its first message gets a second line.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use holdfast_access::audit::{AuditLog, Entry};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tonic::{Code, Status, body::Body};

use crate::status;

/// The pending audit log line of one call.
pub(super) struct Audited {
    log: Arc<AuditLog>,
    pub entry: Arc<Mutex<Entry>>,
    /// True if the line was already written, or if a line is needed only when the call fails.
    is_recorded: bool,
}

impl Audited {
    pub fn new(log: Arc<AuditLog>, entry: Entry) -> Self {
        Self {
            log,
            entry: Arc::new(Mutex::new(entry)),
            is_recorded: false,
        }
    }

    /// Suppresses the audit line unless the call fails.
    pub fn only_if_it_fails(&mut self) {
        self.is_recorded = true;
    }

    pub fn record(&mut self, result: Code) {
        if !self.is_recorded || !matches!(result, Code::Ok | Code::Cancelled) {
            self.log
                .record(&self.entry.lock(), status::code_name(result));
        }
        self.is_recorded = true;
    }

    /// Wraps the response body, so that the audit line gets its result from the body's first frame or trailers.
    pub fn follow(self, body: Body) -> Body {
        Body::new(Followed { body, line: self })
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        self.record(Code::Cancelled);
    }
}

struct Followed {
    body: Body,
    line: Audited,
}

impl http_body::Body for Followed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let result = match &frame {
            Some(Ok(frame)) => frame.trailers_ref().and_then(status::code_in),
            Some(Err(status)) => Some(status.code()),
            None => None,
        };
        self.line.record(result.unwrap_or(Code::Ok));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
