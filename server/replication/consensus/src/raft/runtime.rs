//! The runtime under openraft: tokio, with the timers of all groups firing together.
//!
//! Each leader has its own timer for heartbeats. With hundreds of idle groups, separate wakes and messages would be the
//! largest cost. So deadlines are delayed to *marks*: points in time that all groups of the process share, slightly fewer
//! than two per heartbeat:
//!
//! ```text
//!   asked for      |  a   b  c    a b    c |  a  b    c   a  |
//!   fires at       |                      abc               abc    one wake for each mark
//! ```
//!
//! - No wait ends early, except that sleeps below [`limits::TIMER_WAIT_MIN`] end at once. tokio would take a
//!   millisecond for them.
//! - A deadline is late by less than 9/16 of a heartbeat interval. A heartbeat goes out at every
//!   second mark, unless the previous one was late by an eighth of the interval.
//!
//! openraft waits for its deadlines with `timeout_at`. It calls `sleep_until` for a microsecond while it gathers synced
//! entries, which delays a write. Its other timeouts and pauses are durations, and go to tokio unchanged.

use std::{
    io,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::{AsyncRuntime, Instant, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioRuntime};

use crate::limits;

/// The tokio runtime, with openraft's timers rounded up to points in time that all groups share.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

/// The instant from which the shared firing times of openraft's timers are counted.
static EPOCH: LazyLock<TokioInstant> = LazyLock::new(TokioInstant::now);

/// The nanoseconds between two times at which openraft's timers fire. The group with the fastest heartbeat sets it. 0
/// until a group has started.
static GRAIN: AtomicU64 = AtomicU64::new(0);

/// Registers the heartbeat interval of a group, so that the shared timers fire often enough for it.
pub fn set_heartbeat(interval: Duration) {
    let wanted = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX) / 16 * 9;
    let lowered = |grain| (grain == 0 || wanted < grain).then_some(wanted);
    // The update fails harmlessly if the timers already fire often enough.
    let _ = GRAIN.try_update(Ordering::Relaxed, Ordering::Relaxed, lowered);
}

/// Returns the time from `due` to the next multiple of `grain` nanoseconds.
fn until_mark(due: Duration, grain: u64) -> Duration {
    let due = u64::try_from(due.as_nanos()).unwrap_or(u64::MAX);
    let past = due.checked_rem(grain).unwrap_or(0);
    Duration::from_nanos(if past == 0 { 0 } else { grain - past })
}

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        holdfast_host::task::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        if deadline.saturating_duration_since(TokioInstant::now()) < limits::TIMER_WAIT_MIN {
            return TokioRuntime::sleep_until(*EPOCH);
        }
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        let due = deadline.saturating_duration_since(*EPOCH);
        let late = until_mark(due, GRAIN.load(Ordering::Relaxed));
        TokioRuntime::timeout_at(deadline + late, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(f: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        TokioRuntime::spawn_blocking(f)
    }
}

/// Returns an upper bound on the time since one of openraft's instants, including any suspension of the machine.
pub(super) fn age(at: TokioInstant) -> Duration {
    let now = std::time::Instant::now();
    let awake = at.elapsed();
    now.checked_sub(awake).map_or(awake, holdfast_clock::age)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn waits_end_at_marks_and_never_early(due in 0_u64..1 << 44, grain in 1_u64..1 << 32) {
            let late = until_mark(Duration::from_nanos(due), grain);
            let late = u64::try_from(late.as_nanos()).expect("it is short");
            prop_assert!(late < grain);
            prop_assert_eq!((due + late) % grain, 0);
        }
    }

    #[test]
    fn without_a_group_a_wait_is_as_long_as_asked() {
        assert_eq!(until_mark(Duration::from_nanos(77_777), 0), Duration::ZERO);
    }

    #[test]
    fn marks_follow_the_fastest_heartbeat() {
        let ms = Duration::from_millis;
        // Other tests in this process also set the heartbeat interval, so check only an upper bound.
        set_heartbeat(ms(32));
        assert!(GRAIN.load(Ordering::Relaxed) <= 18_000_000);
        set_heartbeat(ms(3_200));
        assert!(GRAIN.load(Ordering::Relaxed) <= 18_000_000);
    }

    #[tokio::test]
    async fn a_wait_of_a_microsecond_is_none() {
        // Initialize the epoch, so that it lies in the past.
        LazyLock::force(&EPOCH);
        tokio::time::sleep(Duration::from_millis(5)).await;
        let wait = |time| Runtime::sleep_until(TokioInstant::now() + time).now_or_never();
        assert!(wait(Duration::from_micros(1)).is_some());
        assert!(wait(Duration::from_secs(60)).is_none());
    }

    #[test]
    fn openraft_can_run_on_it() {
        // Another test may have set a heartbeat interval that is longer than the timeouts of the suite.
        set_heartbeat(Duration::from_millis(32));
        openraft::testing::runtime::Suite::<Runtime>::test_all();
    }
}
