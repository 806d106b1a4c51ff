//! Settings for tests that do not test the timers of the client.

use holdfast_client::{Client, ClientBuilder};

use crate::mock::PATIENCE;

/// Configures a client whose timers do not fire during a test. The mock shares the client's thread, so a burst of
/// requests on a busy machine would otherwise look like a node that hangs.
pub fn patient() -> ClientBuilder {
    let never = 3 * PATIENCE;
    Client::builder()
        .timeout(never)
        .slow_after(never)
        .hang_after(never)
        .keepalive(never, never)
        .refresh_interval(never)
}
