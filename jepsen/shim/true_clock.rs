//! Reads the clocks of the machine. No clock fault affects these functions.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

use crate::sys::{self, Timespec};

/// Nanoseconds in a second.
pub const NANOS: i128 = 1_000_000_000;

/// The C library's `clock_gettime`, which needs no system call; null until the shim is loaded.
static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());

/// Finds the C library's `clock_gettime`.
pub fn find_next() {
    // SAFETY: the name is a C string, and `RTLD_NEXT` is a valid handle.
    let found = unsafe { sys::dlsym(sys::RTLD_NEXT, c"clock_gettime".as_ptr()) };
    NEXT.store(found, Ordering::Relaxed);
}

/// # Safety
/// `time` points to a timespec or is null, as for `clock_gettime`.
pub unsafe fn true_time(clock: c_int, time: *mut Timespec) -> c_int {
    let next = NEXT.load(Ordering::Relaxed);
    if next.is_null() {
        // SAFETY: the kernel checks the address.
        return unsafe { sys::syscall(sys::nr::CLOCK_GETTIME, clock, time) as c_int };
    }
    // SAFETY: `dlsym` returned this address for `clock_gettime`, which has this signature.
    unsafe {
        let next: unsafe extern "C" fn(c_int, *mut Timespec) -> c_int = std::mem::transmute(next);
        next(clock, time)
    }
}

/// Returns `CLOCK_MONOTONIC` in nanoseconds.
pub fn monotonic_ns() -> u64 {
    let mut now = Timespec::default();
    // SAFETY: the pointer refers to a local timespec.
    unsafe { true_time(sys::CLOCK_MONOTONIC, &mut now) };
    now.sec as u64 * NANOS as u64 + now.nsec as u64
}
