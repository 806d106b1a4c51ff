//! Ends a stream of the cluster's state when its caller is no longer a valid user. The services of such streams check
//! no permission themselves.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::watch;
use tonic::body::Body;

use super::{Caller, policies::Stored};
use crate::status;

/// Wraps a response body, so that a refusal replaces the first frame after the end of the caller's user or password.
pub(super) fn while_user(
    body: Body,
    caller: Arc<Caller>,
    policies: watch::Receiver<Stored>,
) -> Body {
    let open = Some((body, caller, policies));
    let frames = stream::unfold(open, async |open| {
        let (mut body, caller, policies) = open?;
        let frame = body.frame().await?;
        let refusal = policies.borrow().policy.grants(&caller.identity).err();
        Some(match refusal {
            Some(refusal) => (status::trailers(&status::refused(refusal)), None),
            None => (frame, Some((body, caller, policies))),
        })
    });
    Body::new(StreamBody::new(frames.fuse()))
}
