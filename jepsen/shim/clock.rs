//! Shifts the node's wall clock by the configured offset and drift. Other clocks are unchanged, so timeouts and
//! scheduling are not affected.

use std::ffi::{c_int, c_void};
use std::sync::atomic::Ordering;

use crate::control::control;
use crate::sys::{self, Timespec};
use crate::true_clock::{NANOS, monotonic_ns, true_time};

/// Returns the current offset of the wall clock in nanoseconds, or `None` if there is no clock fault.
fn off_by() -> Option<i128> {
    let control = control()?;
    if control.clock_read.load(Ordering::Relaxed) == 0 {
        control.clock_read.store(1, Ordering::Relaxed);
    }
    // Retry while the harness updates the values. The retries are bounded, because the harness may die during an
    // update.
    for round in 0.. {
        let version = control.clock_version.load(Ordering::Acquire);
        let faulty = control.clock_faulty.load(Ordering::Acquire) != 0;
        let offset = control.clock_offset_ns.load(Ordering::Acquire);
        let drift = control.clock_drift_ppb.load(Ordering::Acquire);
        let since = control.clock_since_ns.load(Ordering::Acquire);
        let consistent =
            version % 2 == 0 && control.clock_version.load(Ordering::Acquire) == version;
        if consistent || round == 10_000 {
            let gained = match drift {
                0 => 0,
                _ => i128::from(monotonic_ns()) - i128::from(since),
            };
            return faulty.then_some(i128::from(offset) + gained * i128::from(drift) / NANOS);
        }
        std::hint::spin_loop();
    }
    None
}

/// # Safety
/// The requirements of the C library's `clock_gettime` apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    // SAFETY: the caller passes valid arguments.
    let result = unsafe { true_time(clock, time) };
    if result == 0
        && matches!(clock, sys::CLOCK_REALTIME | sys::CLOCK_REALTIME_COARSE)
        && let Some(off) = off_by()
    {
        // SAFETY: the call succeeded, so `time` points to a valid timespec.
        let time = unsafe { &mut *time };
        // Programs do not expect a time before 1970, so stop at zero.
        let shown = (i128::from(time.sec) * NANOS + i128::from(time.nsec) + off).max(0);
        (time.sec, time.nsec) = ((shown / NANOS) as i64, (shown % NANOS) as i64);
    }
    result
}

/// The C library's `struct timeval`.
#[repr(C)]
pub struct Timeval {
    sec: i64,
    usec: i64,
}

/// # Safety
/// The requirements of the C library's `gettimeofday` apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn gettimeofday(time: *mut Timeval, zone: *mut c_void) -> c_int {
    let mut now = Timespec::default();
    // SAFETY: the caller passes valid or null pointers. The obsolete time zone structure is two integers.
    unsafe {
        let result = clock_gettime(sys::CLOCK_REALTIME, &mut now);
        if !time.is_null() {
            *time = Timeval {
                sec: now.sec,
                usec: now.nsec / 1000,
            };
        }
        if !zone.is_null() {
            zone.cast::<[c_int; 2]>().write([0; 2]);
        }
        result
    }
}

/// # Safety
/// The requirements of the C library's `time` apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn time(into: *mut i64) -> i64 {
    let mut now = Timespec::default();
    // SAFETY: `now` is a local timespec, and the caller passes a valid or null `into`.
    unsafe {
        clock_gettime(sys::CLOCK_REALTIME, &mut now);
        if !into.is_null() {
            *into = now.sec;
        }
    }
    now.sec
}

/// # Safety
/// The requirements of the C library's `timespec_get` apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn timespec_get(time: *mut Timespec, base: c_int) -> c_int {
    const TIME_UTC: c_int = 1;
    // SAFETY: the caller passes valid arguments.
    if base != TIME_UTC || unsafe { clock_gettime(sys::CLOCK_REALTIME, time) } != 0 {
        return 0;
    }
    base
}
