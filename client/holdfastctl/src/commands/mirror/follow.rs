//! The second phase of a mirror: it watches the source and applies each revision in order.
//!
//! The mirror keeps reading events while it writes, so a slow destination gets fewer and larger transactions.

use std::{pin::pin, time::Duration};

use holdfast_client::{Bytes, Event, EventType, ServerKind, WatchStream};
use prost::Message;
use tokio::time::{Instant, sleep_until};

use super::{Mirror, TICK};
use crate::exit::Failure;

/// The maximum size of the events that are received but not yet applied. At this limit, reading the watch pauses.
const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// If more events than this are waiting, the mirror may skip values that a later event overwrites.
const COALESCE_ABOVE_EVENTS: usize = 1000;
/// How often the mirror checks its leases and stores its position.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Events that are not applied yet.
#[derive(Default)]
struct Backlog {
    events: Vec<Event>,
    bytes: usize,
}

impl Backlog {
    async fn read(&mut self, watch: &mut WatchStream) -> Result<(), Failure> {
        if let Some(response) = watch.message().await? {
            self.bytes += response.encoded_len();
            self.events.extend(response.events);
        }
        Ok(())
    }
}

impl Mirror<'_> {
    /// Applies the source's changes. Returns after catching up with `--once`, or when all keys must be compared again.
    pub(super) async fn follow(&mut self) -> Result<(), Failure> {
        self.latest_revision = self.source_revision().await?;
        let goal = if self.args.once {
            self.latest_revision
        } else {
            i64::MAX
        };
        // Without reliable progress requests, the mirror must watch all keys to learn the source's revision.
        let has_progress = self.source_has_progress().await;
        let prefix = if has_progress {
            self.prefix.clone()
        } else {
            Bytes::new()
        };
        let watch = self.source.watch(prefix).prefix();
        let mut watch = watch.start_revision(self.revision + 1).await?;
        let mut backlog = Backlog::default();
        let (mut next_tick, mut next_check) = (Instant::now(), Instant::now() + CHECK_INTERVAL);
        while self.revision < goal {
            if Instant::now() >= next_tick {
                self.check_source().await?;
                if self.copying.is_some() {
                    return Ok(());
                }
                if has_progress {
                    watch.request_progress();
                }
                next_tick = Instant::now() + TICK;
            }
            if Instant::now() >= next_check {
                self.leases.check().await?;
                self.store_position().await?;
                next_check = Instant::now() + CHECK_INTERVAL;
            }
            if backlog.events.is_empty() {
                tokio::select! {
                    read = backlog.read(&mut watch) => read?,
                    () = sleep_until(next_tick) => {}
                }
            }
            let reached = watch.next_revision() - 1;
            self.latest_revision = self.latest_revision.max(reached);
            {
                let mut apply = pin!(self.apply(std::mem::take(&mut backlog).events, reached));
                loop {
                    tokio::select! {
                        biased;
                        applied = &mut apply => break applied?,
                        read = backlog.read(&mut watch), if backlog.bytes < BACKLOG_BYTES_MAX => read?,
                    }
                }
            }
            self.raise_revision().await?;
            self.report_position(false)?;
        }
        self.store_position().await?;
        self.report_position(true)
    }

    /// Applies events, after which the destination is at the source revision `reached`.
    async fn apply(&mut self, events: Vec<Event>, reached: i64) -> Result<(), Failure> {
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let mut batcher = self.destination.batcher();
        batcher.coalesces = events.len() > COALESCE_ABOVE_EVENTS;
        for events in events.chunk_by(|one, other| revision(one) == revision(other)) {
            let mut changes = Vec::new();
            for event in events {
                let kv = event.kv.clone().unwrap_or_default();
                changes.extend(self.change(kv, event.r#type() == EventType::Delete).await?);
            }
            batcher.push(changes, Some(revision(&events[0])));
        }
        for batch in batcher.finish() {
            self.write(batch.changes, batch.revision).await?;
            self.revision = batch.revision.unwrap_or(self.revision);
            self.report_position(false)?;
        }
        self.revision = reached;
        Ok(())
    }

    /// Saves the source revision that the mirror has reached in the destination, even if no mirrored key has changed.
    /// Otherwise the source could compact the saved revision, and the mirror could not resume from it.
    async fn store_position(&mut self) -> Result<(), Failure> {
        if self.destination.stored_revision() == Some(self.revision) {
            return Ok(());
        }
        self.write(Vec::new(), Some(self.revision)).await
    }

    fn report_position(&mut self, urgent: bool) -> Result<(), Failure> {
        let (revision, latest) = (self.revision, self.latest_revision);
        self.progress
            .position(revision, latest, self.changes, urgent)
    }

    /// Returns whether the source answers a watch progress request only after it has sent all earlier events.
    async fn source_has_progress(&self) -> bool {
        if self.source.server_kind() != ServerKind::Etcd {
            return true;
        }
        for endpoint in self.source.endpoints() {
            let status = self.source.admin().status(&endpoint.url).await;
            if !status.is_ok_and(|status| is_progress_reliable(&status.version)) {
                return false;
            }
        }
        true
    }
}

fn is_progress_reliable(etcd_version: &str) -> bool {
    let numbers = etcd_version
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    numbers.ge([3, 5, 13])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_of_old_etcd_is_not_trusted() {
        let versions = ["3.4.23", "3.5.9", "3.5.13", "3.6.0-rc.1", ""];
        assert_eq!(
            versions.map(is_progress_reliable),
            [false, false, true, true, false]
        );
    }
}
