//! Warnings about settings that are allowed but are probably mistakes.

use std::{collections::BTreeMap, fs};

use super::quantity::format_bytes;
use super::sections::{Config, StorageConfig};

impl Config {
    /// Returns a sentence for each setting that is probably a mistake.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = member_warnings(self);
        warnings.extend(memory_warning(&self.storage));
        warnings.extend(self.tls.protocol_warnings());
        warnings
    }
}

fn member_warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    let members = &config.cluster.members;
    if members.is_empty() {
        return warnings;
    }
    if members.len().is_multiple_of(2) {
        warnings.push(format!(
            "cluster.members has {} nodes: an even number survives no more losses than one node fewer; \
             use {} or {}",
            members.len(),
            members.len() - 1,
            members.len() + 1
        ));
    }
    for route in &config.node.peer_routes {
        if !members.iter().any(|member| member.id == route.id) {
            warnings.push(format!(
                "node.peer_routes has a route to node {}, which is not in cluster.members: it is used only if a node joins with that id",
                route.id
            ));
        }
    }
    let mut per_zone: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members {
        *per_zone.entry(&member.zone).or_default() += 1;
    }
    let mut spellings = BTreeMap::new();
    for zone in per_zone.keys() {
        if let Some(other) =
            spellings.insert(zone.to_lowercase().replace(['-', '_', '.'], ""), zone)
        {
            warnings.push(format!(
                "zones {other} and {zone} differ only in spelling but count as two failure domains; \
                 use one spelling if they are the same place"
            ));
        }
    }
    for (zone, count) in per_zone {
        if members.len() > 1 && count * 2 >= members.len() {
            warnings.push(format!(
                "zone {zone} has {count} of {} nodes: losing it loses the quorum; spread the nodes over \
                 at least three zones",
                members.len()
            ));
        }
    }
    warnings
}

fn memory_warning(storage: &StorageConfig) -> Option<String> {
    let memory = memory_bytes()?;
    let buffers = storage.table_bytes_max.saturating_mul(2);
    (storage.cache_bytes.saturating_add(buffers) > memory).then(|| {
        format!(
            "storage.cache_bytes ({}) plus twice storage.table_bytes_max ({}) is more than the {} MiB of \
             memory here; lower them, or the system may kill the node",
            format_bytes(storage.cache_bytes), format_bytes(storage.table_bytes_max), memory >> 20
        )
    })
}

/// Returns the memory of the machine, or the container's limit if that is lower. Linux only.
fn memory_bytes() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let (_, total) = info.split_once("MemTotal:")?;
    let kib: u64 = total.split_whitespace().next()?.parse().ok()?;
    let limit = fs::read_to_string("/sys/fs/cgroup/memory.max").unwrap_or_default();
    Some(limit.trim().parse().unwrap_or(u64::MAX).min(kib << 10))
}
