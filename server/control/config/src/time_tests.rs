//! Tests of the accepted ranges of times.

use super::tests::refused;

#[test]
fn times_that_are_too_short_are_refused() {
    refused(
        |c| c.storage.flush_interval_ms = 5,
        "storage.flush_interval_ms",
        "5ms",
        "from 10ms to 1h",
    );
    refused(
        |c| c.placement.dead_after_ms = 500,
        "placement.dead_after_ms",
        "500ms",
        "from 1s to 168h",
    );
}
