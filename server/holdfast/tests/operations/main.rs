//! What operators use: the console, alerts, objectives, incidents, drills and traces.

#![allow(
    clippy::unwrap_used,
    reason = "clippy knows test functions, not the functions that they share"
)]

#[allow(dead_code, unused_imports, reason = "the other tests use the rest")]
#[path = "../harness/mod.rs"]
mod harness;
#[allow(dead_code, reason = "the other tests use the rest")]
#[path = "../process/http/client.rs"]
mod http;

mod browser;
mod dev;
mod drills;
mod incidents;
mod needs_chromium;
mod needs_prometheus;
mod objectives;
mod origins;
mod peers;
mod scale;
mod traces;
