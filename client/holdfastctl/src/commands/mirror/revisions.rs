//! Keeps the revisions of the destination above those of the source.
//!
//! A client that moves to the destination resumes its watch at a revision of the source. If the destination had not
//! reached that revision, the watch would silently miss events. After the destination's revision is raised, the watch
//! gets the compaction error instead, and the client reads the keys again.
//!
//! A raise compacts the whole keyspace. So by default it erases only versions that this mirror has written.

use clap::ValueEnum;
use holdfast_client::{Bytes, Client, ErrorKind, ServerKind, prefix_end};

use super::{
    Mirror,
    read::{compaction_above, current_revision},
};
use crate::exit::{Code, Failure, warn};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RaiseMode {
    /// If the destination allows it, and has neither old versions nor keys outside the mirrored prefix
    Auto,
    /// Always raise the revision; fail if that is not possible
    Always,
    /// Leave the revisions of the destination alone
    Never,
}

/// Returns whether a store can be read at an earlier revision than its current one.
pub(super) async fn has_history(store: &Client) -> holdfast_client::Result<bool> {
    let previous = current_revision(store).await? - 1;
    if previous < 1 {
        return Ok(false);
    }
    match store.get("\0").count_only().revision(previous).await {
        Err(error) if matches!(error.kind(), ErrorKind::Compacted) => Ok(false),
        read => read.map(|_| true),
    }
}

impl Mirror<'_> {
    /// Raises the destination's revision above the source's. Does nothing if a watch that resumes after the source's
    /// latest revision already gets the compaction error in the destination.
    pub(super) async fn raise_revision(&mut self) -> Result<(), Failure> {
        let (mode, resumed_at) = (self.args.raise_revision, self.latest_revision + 1);
        // A source at revision 1 was never written, so no client has a revision to resume from.
        if mode == RaiseMode::Never || self.latest_revision <= 1 || resumed_at < self.raised_to {
            return Ok(());
        }
        let obstacle = match self.try_raise(resumed_at).await {
            Ok(None) => return Ok(()),
            Ok(Some(obstacle)) => obstacle.to_owned(),
            Err(error) if error.is_retryable() => return Err(error.into()),
            Err(error) => error.to_string(),
        };
        let problem = format!("the revision of the destination was not raised: {obstacle}");
        if mode == RaiseMode::Always {
            return Err(Failure::Stopped(Code::Failed, problem));
        }
        warn(format_args!(
            "warning: {problem}. A watch that resumes there can miss events, so restart the clients that move"
        ));
        self.raised_to = i64::MAX;
        Ok(())
    }

    /// Asks the destination to raise its revision above `above`. If the request is skipped, returns the reason.
    async fn try_raise(&mut self, above: i64) -> holdfast_client::Result<Option<&'static str>> {
        let destination = &self.destination.client;
        if destination.server_kind() == ServerKind::Etcd {
            return Ok(Some("etcd does not support this"));
        }
        if above < current_revision(destination).await?
            && let Some(compacted) = compaction_above(destination, above).await?
        {
            self.raised_to = compacted;
            return Ok(None);
        }
        if self.args.raise_revision == RaiseMode::Auto && self.had_history {
            return Ok(Some(
                "that would compact its old versions; --raise-revision always accepts that",
            ));
        }
        if self.args.raise_revision == RaiseMode::Auto && self.has_other_keys().await? {
            return Ok(Some(
                "it has other keys, whose old versions would be compacted; --raise-revision always accepts that",
            ));
        }
        self.raised_to = destination.admin().raise_revision(above).await?;
        warn(format_args!(
            "the revision of the destination was raised to {}, and its earlier revisions are compacted",
            self.raised_to
        ));
        Ok(None)
    }

    async fn has_other_keys(&self) -> holdfast_client::Result<bool> {
        let (first, end) = (Bytes::from_static(b"\0"), prefix_end(&self.dest_prefix));
        let below = (self.dest_prefix > first).then(|| (first.clone(), self.dest_prefix.clone()));
        let above = (end != first).then_some((end, first));
        for (start, end) in below.into_iter().chain(above) {
            let range = self.destination.client.range(start, end);
            let keys = range.keys_only().limit(2).await?.kvs;
            if keys
                .iter()
                .any(|kv| !self.destination.is_state_key(&kv.key))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
