//! Background writers of a test.

use holdfast_client::Client;
use holdfast_dev::unique_writes::{History, Writers};
use holdfast_testing::wait::{PATIENCE, holds_in, until};

/// Concurrent writers. Each one waits for a response before its next write.
pub struct Load(Writers);

impl Load {
    pub(super) fn start(name: &str, clients: &[Client], writers: usize, writes_max: u64) -> Self {
        let prefix = format!("{name}/");
        Self(Writers::waiting(&prefix, clients, writers, writes_max))
    }

    /// Returns the number of writes acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.0.ledger().acknowledged()
    }

    /// Waits until `writes` more writes are acknowledged.
    pub async fn until_more(&self, writes: u64) {
        let goal = self.acknowledged() + writes;
        until("writes are acknowledged", PATIENCE, async || {
            let now = self.acknowledged();
            holds_in(now >= goal, format!("{now} of {goal}"))
        })
        .await;
    }

    /// Starts no more writes, and waits for those in flight.
    pub async fn stop(self) -> History {
        self.0.stop().await
    }

    /// Waits until the load has made all its writes.
    pub async fn finish(self) -> History {
        self.0.finish().await
    }
}
