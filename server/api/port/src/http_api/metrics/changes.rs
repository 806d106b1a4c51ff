//! The metrics that reveal a bad configuration change: settings that differ between nodes, lost client addresses, and
//! failed TLS handshakes.

use std::{fs, path::Path, sync::atomic::Ordering, time::Instant};

use super::families::Families;
use crate::context::ServiceContext;

/// Adds the metrics of the settings that decide which clients a node serves. May block on the disk.
pub(super) fn settings(families: &mut Families, context: &ServiceContext) {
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
    let series = values.map(|(setting, value)| ([setting.to_owned(), value], 1.0));
    families.gauges("holdfast_setting_info", help, ["setting", "value"], series);
    addresses(families, context);
}

/// Adds the addresses on which the node listens for clients, and those at which clients connect.
fn addresses(families: &mut Families, context: &ServiceContext) {
    let node = &context.config.node;
    let ports = [node.client_addrs(), node.plain_client_addrs()].concat();
    let sockets = node.client_sockets.iter();
    let sockets = sockets.map(|path| format!("unix://{}", path.display()));
    let all = ports.iter().map(ToString::to_string).chain(sockets);
    let help = "The addresses on which the node listens for clients.";
    let series = all.map(|address| ([address], 1.0));
    families.gauges("holdfast_client_address_info", help, ["address"], series);

    let used = context.metrics.used_addresses.list(Instant::now());
    let help =
        "The addresses that have a client's connection, or had a new one in the last 5 minutes.";
    let series = used.into_iter().map(|address| ([address], 1.0));
    families.gauges("holdfast_client_address_used", help, ["address"], series);
}

/// Returns a checksum of a file. Line ends and a byte order mark do not affect it.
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

pub(super) fn handshakes(families: &mut Families, context: &ServiceContext) {
    let counts = &context.tls.clients.handshakes;
    let help =
        "New connections of clients, by whether both ends agreed on TLS and its certificates.";
    let series = [("OK", &counts.succeeded), ("Refused", &counts.failed)]
        .map(|(result, count)| ([result.to_owned()], count.load(Ordering::Relaxed) as f64));
    families.counters("holdfast_client_handshakes_total", help, ["result"], series);
}
