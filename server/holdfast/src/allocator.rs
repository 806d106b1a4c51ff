//! Tunes how long the allocator keeps freed memory.
//!
//! mimalloc reuses freed memory for its pages. Each thread has such pages for each size of block. A reused page stays
//! resident even if it is almost empty. With values of many sizes, that can double the memory use of a small node.

use std::time::Duration;

use holdfast_host::ticks;
use mimalloc::{
    option_set,
    sys::{mi_option_arena_purge_mult, mi_option_purge_delay},
};

/// With at least this memory limit, the allocator keeps freed memory. That saves system calls and page faults.
const KEEPS_FREED_FROM_BYTES: u64 = 512 << 20;
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the allocator return freed memory after one second. By default it waits for four.
pub fn purge_soon() {
    option_set(mi_option_arena_purge_mult, 1);
}

/// Returns the freed memory whose delay is over, for as long as it is polled. By itself, the allocator does that only
/// after thousands of allocations, so a process that falls idle would keep the memory of its last load.
pub async fn purge_regularly() {
    loop {
        ticks::next(PURGE_INTERVAL).await;
        mimalloc::collect(false);
    }
}

/// If the memory limit is small, makes the allocator return freed memory at once. Call it before other threads start.
pub fn fit(limit_bytes: u64) {
    if limit_bytes < KEEPS_FREED_FROM_BYTES {
        option_set(mi_option_purge_delay, 0);
    }
}

#[cfg(test)]
mod tests {
    use mimalloc::option_get;

    use super::*;

    #[test]
    fn freed_memory_stays_for_a_second_unless_the_limit_is_small() {
        let delay_ms =
            || option_get(mi_option_purge_delay) * option_get(mi_option_arena_purge_mult);
        purge_soon();
        fit(KEEPS_FREED_FROM_BYTES);
        assert_eq!(delay_ms(), 1_000);
        fit(KEEPS_FREED_FROM_BYTES - 1);
        assert_eq!(delay_ms(), 0);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_process_gets_no_huge_pages() {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        assert!(status.contains("THP_enabled:\t0"), "{status}");
    }
}
