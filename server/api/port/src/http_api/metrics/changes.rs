//! The metrics that show a change gone wrong: settings that differ between nodes, and clients that fail at TLS.

use std::{fs, path::Path, sync::atomic::Ordering};

use holdfast_api_requests::metrics::VALID;
use prometheus::{IntCounterVec, IntGaugeVec, Opts, core::Collector, proto::MetricFamily};

use crate::context::ServiceContext;

/// May block on the disk.
pub(super) fn collect(context: &ServiceContext) -> Vec<MetricFamily> {
    [settings(context), handshakes(context)].concat()
}

fn settings(context: &ServiceContext) -> Vec<MetricFamily> {
    let (limits, tls) = (&context.config.limits, &context.config.tls);
    let values = [
        (
            "limits.request_bytes_max",
            limits.request_bytes_max.to_string(),
        ),
        ("limits.txn_ops_max", limits.txn_ops_max.to_string()),
        (
            "revocation list for clients",
            checksum(&tls.client_crl_file),
        ),
        ("revocation list for peers", checksum(&tls.peer_crl_file)),
    ];
    let help = "The settings that decide what a node accepts. They should be equal on all nodes.";
    let options = Opts::new("holdfast_setting_info", help);
    let gauges = IntGaugeVec::new(options, &["setting", "value"]).expect(VALID);
    for (setting, value) in &values {
        gauges.with_label_values(&[*setting, value.as_str()]).set(1);
    }
    gauges.collect()
}

/// Identifies a file, whatever its line ends are and whether it has a BOM.
fn checksum(file: &Path) -> String {
    if file.as_os_str().is_empty() {
        return "none".to_owned();
    }
    let Ok(mut bytes) = fs::read(file) else {
        return "unreadable".to_owned();
    };
    bytes.retain(u8::is_ascii_graphic);
    format!("checksum {:08x}", crc32c::crc32c(&bytes))
}

fn handshakes(context: &ServiceContext) -> Vec<MetricFamily> {
    let counts = &context.tls.clients.handshakes;
    let help =
        "New connections of clients, by whether both ends agreed on TLS and its certificates.";
    let options = Opts::new("holdfast_client_handshakes_total", help);
    let counters = IntCounterVec::new(options, &["result"]).expect(VALID);
    for (result, count) in [("OK", &counts.succeeded), ("Refused", &counts.failed)] {
        counters
            .with_label_values(&[result])
            .inc_by(count.load(Ordering::Relaxed));
    }
    counters.collect()
}
