//! Checks that a restarted node still listens at each address that its clients have used. No I/O.
//!
//! A client of a closed address makes no call, so no count of failures shows it.

use std::net::SocketAddr;

use super::verdict::{Finding, Verdict};
use crate::commands::operate::metrics::Metrics;

/// The beginning of a failed check's name. The address follows, so that a later rolling restart can check it again.
const CHECK: &str = "address ";

fn listed(metrics: &Metrics, name: &str) -> Vec<String> {
    let samples = metrics.samples(name);
    samples.map(|it| it.label("address").to_owned()).collect()
}

/// Returns the addresses at which a node has clients. An older release reports none.
pub fn used(metrics: &Metrics) -> Vec<String> {
    listed(metrics, "holdfast_client_address_used")
}

/// Returns the addresses that a node had lost in an earlier rolling restart.
pub fn lost_earlier(failed_checks: &[String]) -> Vec<String> {
    let addresses = failed_checks.iter().filter_map(|it| it.strip_prefix(CHECK));
    addresses.map(str::to_owned).collect()
}

/// Returns a bad finding for each address in `used` at which the node no longer listens.
pub fn judge(used: &[String], now: &Metrics) -> Vec<Finding> {
    let listening = listed(now, "holdfast_client_address_info");
    // An older release does not report its addresses.
    if listening.is_empty() {
        return Vec::new();
    }
    let is_lost = |address: &&String| !listening.iter().any(|it| covers(it, address));
    let finding = |address: &String| Finding {
        check: format!("{CHECK}{address}"),
        verdict: Verdict::Bad,
        evidence: "clients used it before the change, and the node no longer listens there".into(),
    };
    used.iter().filter(is_lost).map(finding).collect()
}

fn covers(listening: &str, used: &str) -> bool {
    match (listening.parse::<SocketAddr>(), used.parse::<SocketAddr>()) {
        (Ok(any), Ok(used)) if any.ip().is_unspecified() => any.port() == used.port(),
        _ => listening == used,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(used: &[&str], listening: &[&str]) -> Vec<String> {
        let line = |it: &&str| format!("holdfast_client_address_info{{address=\"{it}\"}} 1\n");
        let metrics = Metrics(listening.iter().map(line).collect());
        let used = Vec::from_iter(used.iter().map(ToString::to_string));
        let checks = Vec::from_iter(judge(&used, &metrics).into_iter().map(|it| it.check));
        lost_earlier(&checks)
    }

    #[test]
    fn only_a_used_address_without_a_listener_is_lost() {
        let used = ["10.0.0.1:2379", "127.0.0.1:2379", "unix:///run/h"];
        assert_eq!(lost(&used, &["0.0.0.0:2379", "unix:///run/h"]), [""; 0]);
        assert_eq!(lost(&used, &["[::]:2379"]), ["unix:///run/h"]);
        assert_eq!(lost(&used, &["10.0.0.1:2379", "0.0.0.0:2479"]), &used[1..]);
        assert_eq!(lost(&used, &[]), [""; 0], "an older release");
    }
}
