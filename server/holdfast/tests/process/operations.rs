//! What operators use: the console, alerts, objectives, incidents, drills and traces.

mod browser;
mod dev;
mod drills;
mod freshness;
mod incidents;
mod needs_chromium;
mod needs_prometheus;
mod objectives;
mod origins;
mod peers;
mod rights;
mod scale;
mod traces;
mod verdicts;
