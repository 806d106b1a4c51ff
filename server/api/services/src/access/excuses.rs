//! Keeps what a caller has caused itself out of the error budget and the latency of a keyspace.
//!
//! - A request of a caller without any permission in the keyspace never counts.
//! - Time in which a request waits for its caller's own limit, for its body, or for a refusal does not count. Neither
//!   does a request that is given up in that time.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// What does not count of one request. The gate fills it in, and the metrics read it when the call ends.
#[derive(Default)]
pub(crate) struct Excuses {
    is_outsider: AtomicBool,
    is_waiting: AtomicBool,
    waited_us: AtomicU64,
}

impl Excuses {
    /// Notes whether the caller lacks all permissions in the keyspace.
    pub(super) fn set_outsider(&self, is_outsider: bool) {
        self.is_outsider.store(is_outsider, Relaxed);
    }

    /// Awaits something that the caller has caused.
    pub(crate) async fn during<T>(&self, wait: impl Future<Output = T>) -> T {
        let began = Instant::now();
        // It stays set if the request is dropped meanwhile.
        self.is_waiting.store(true, Relaxed);
        let outcome = wait.await;
        self.is_waiting.store(false, Relaxed);
        let waited_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.waited_us.fetch_add(waited_us, Relaxed);
        outcome
    }

    /// The part of a request's time that counts. `None` if the request does not count at all.
    pub(crate) fn counted(&self, took: Duration) -> Option<Duration> {
        let counts = !self.is_outsider.load(Relaxed) && !self.is_waiting.load(Relaxed);
        let waited = Duration::from_micros(self.waited_us.load(Relaxed));
        counts.then(|| took.saturating_sub(waited))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_callers_own_wait_and_an_outsider_do_not_count() {
        let (excuses, wait) = (Excuses::default(), Duration::from_millis(5));
        assert_eq!(excuses.counted(wait), Some(wait));
        excuses.during(tokio::time::sleep(wait)).await;
        assert_eq!(excuses.counted(wait), Some(Duration::ZERO));
        excuses.set_outsider(true);
        assert_eq!(excuses.counted(wait), None);

        let given_up = Excuses::default();
        given_up.during(std::future::pending::<()>()).now_or_never();
        assert_eq!(given_up.counted(wait), None);
    }
}
