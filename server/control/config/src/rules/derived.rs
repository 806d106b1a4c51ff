//! Fills in the values of a configuration that follow from other values.

use std::{net::SocketAddr, num::NonZero};

use crate::{
    Config, Member,
    address::{UNIX, default_url},
    limits,
    tls::use_https,
};

/// Fills in the values that are derived from other values.
pub(super) fn complete(config: &mut Config) {
    crate::memory::complete(config, crate::memory::Machine::read());
    let listed = config
        .this_member()
        .map(|member| (member.client_url.clone(), member.peer_url.clone()));
    let (listed_client_url, listed_peer_url) = listed.unzip();
    let node = &mut config.node;
    if node.client_addrs().is_empty() && node.advertise_client_url.is_empty() {
        node.advertise_client_url = format!("{UNIX}{}", node.client_sockets[0].display());
    }
    for (addresses, url, listed) in [
        (
            node.client_addrs(),
            &mut node.advertise_client_url,
            listed_client_url,
        ),
        (
            vec![node.peer_addr],
            &mut node.advertise_peer_url,
            listed_peer_url,
        ),
    ] {
        // A URL without a default stays empty. The check of URLs then reports it as missing.
        if url.is_empty() {
            *url = default_url(&addresses, listed.as_deref()).unwrap_or_default();
        }
        trim_slash(url);
    }
    for route in &mut node.peer_routes {
        trim_slash(&mut route.url);
    }
    for member in &mut config.cluster.members {
        trim_slash(&mut member.peer_url);
        trim_slash(&mut member.client_url);
    }
    if node.worker_threads == 0 {
        node.worker_threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    }
    for url in &mut config.cluster.join {
        if !url.contains("://") {
            url.insert_str(0, "http://");
        }
        trim_slash(url);
    }
    config.cluster.join_peers.iter_mut().for_each(trim_slash);
    use_https_where_required(config);
    if config.cluster.members.is_empty() && !config.cluster.joins() {
        config.cluster.members.push(Member {
            id: config.node.id,
            zone: config.node.zone.clone(),
            peer_url: config.node.advertise_peer_url.clone(),
            client_url: config.node.advertise_client_url.clone(),
            name: None,
        });
    }
    if config.raft.quorum_loss_probe_interval_ms == 0 {
        config.raft.quorum_loss_probe_interval_ms =
            config.raft.election_timeout_max_ms.saturating_mul(2);
    }
    if config.storage.log_bytes_max == 0 {
        let slack = limits::LOG_BUDGET_SLACK_SEGMENTS;
        let slack = config.storage.log_segment_bytes.saturating_mul(slack);
        config.storage.log_bytes_max = config.raft.log_bytes_max.saturating_mul(2);
        config.storage.log_bytes_max = config.storage.log_bytes_max.saturating_add(slack);
    }
}

/// Changes URLs to `https` for ports that require TLS, so that an operator only has to add a certificate.
fn use_https_where_required(config: &mut Config) {
    let (node, cluster) = (&mut config.node, &mut config.cluster);
    if config.tls.is_required_of_clients() {
        let members = cluster.members.iter_mut().map(|m| &mut m.client_url);
        members.chain(&mut cluster.join).for_each(use_https);
        let has_port = |addr: &SocketAddr| {
            let port = format!(":{}", addr.port());
            node.advertise_client_url.ends_with(&port)
        };
        if !node.plain_client_addrs().iter().any(has_port) {
            use_https(&mut node.advertise_client_url);
        }
    }
    if config.tls.is_required_of_peers() {
        let members = cluster.members.iter_mut().map(|m| &mut m.peer_url);
        members.chain(&mut cluster.join_peers).for_each(use_https);
        use_https(&mut node.advertise_peer_url);
    }
}

fn trim_slash(url: &mut String) {
    url.truncate(url.trim_end_matches('/').len());
}
