//! Measures CPU time, for background tasks that must stay within a share of the CPU.

use std::time::{Duration, Instant};

/// Runs `work` and returns the CPU time that this thread used for it. If the system cannot measure that, it returns the
/// elapsed time, which is never less.
pub fn measure<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let (began, before) = (Instant::now(), of_this_thread());
    let result = work();
    let used = before.zip(of_this_thread());
    let used = used.map(|(before, after)| after.saturating_sub(before));
    (result, used.unwrap_or_else(|| began.elapsed()))
}

fn of_this_thread() -> Option<Duration> {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes only to `time`, which lives until it returns.
    let failed = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) } != 0;
    let time = Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec.try_into().ok()?);
    (!failed).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_not_counted() {
        let ((), used) = measure(|| std::thread::sleep(Duration::from_millis(100)));
        assert!(used < Duration::from_millis(50), "{used:?}");
    }
}
