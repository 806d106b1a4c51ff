//! Shared code for the tests of all crates: a small fuzzer, certificates, free ports, waits and built programs.

pub mod certificates;
pub mod fuzz;
pub mod ports;
mod programs;
pub mod wait;

use std::time::Duration;

pub use programs::program;

/// Awaits `done`, and panics after a minute.
pub async fn within_a_minute<T>(what: &str, done: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(Duration::from_secs(60), done).await;
    done.unwrap_or_else(|_| panic!("no {what} within a minute"))
}

/// Polls until a condition is met, and panics after a minute.
pub async fn until(what: &str, met: impl Fn() -> bool) {
    let met = async {
        while !met() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within_a_minute(what, met).await;
}
