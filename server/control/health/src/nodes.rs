//! The findings about nodes: whether they answer, and what each reports of itself.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::etcdserverpb::HashKvResponse;
use holdfast_proto::v1::{
    ActivityResponse, Finding, NodeActivity, NodeCondition, NodeHealth, OverviewResponse,
    PlacedNode,
};

use crate::{Kind, limits, links::DeadLinks};

pub(crate) fn is_down(node: &PlacedNode) -> bool {
    node.health() == NodeHealth::Down
}

fn id_of(report: &NodeActivity) -> u64 {
    report.member.as_ref().map_or(0, |it| it.id)
}

pub(crate) fn judge_liveness(overview: &OverviewResponse, links: &DeadLinks) -> Vec<Finding> {
    let is_lost = |node: &&PlacedNode| is_down(node) && !links.end_at(node.id);
    let (down, up): (Vec<_>, Vec<_>) = overview.nodes.iter().partition(is_lost);
    let mut lost = BTreeSet::from_iter(down.iter().map(|it| &it.zone));
    lost.retain(|zone| up.iter().all(|it| it.zone != **zone));
    let zones = lost
        .iter()
        .map(|zone| Kind::ZoneLost.because(format!("all nodes of {zone} are down")));
    let nodes = down
        .iter()
        .map(|it| Kind::NodeDown.of_node(it.id, "it does not answer its peers"));
    // A `Sick` voter is already named in the risks of its keyspaces, so report only the other `Sick` nodes.
    let votes = |id| overview.keyspaces.iter().any(|it| it.voters.contains(&id));
    let sick = up
        .iter()
        .filter(|it| it.health() == NodeHealth::Sick && !votes(it.id));
    let sick = sick.map(|it| {
        Kind::NodeFaulty.of_node(
            it.id,
            "it is stalled, or gets no entries; check its disk and its peer address",
        )
    });
    zones.chain(nodes).chain(sick).collect()
}

pub(crate) fn judge_reports(
    activity: &ActivityResponse,
    overview: Option<&OverviewResponse>,
    links: &DeadLinks,
) -> Vec<Finding> {
    let placed = overview.iter().flat_map(|it| &it.nodes);
    let down = BTreeSet::from_iter(placed.filter(|it| is_down(it)).map(|it| it.id));
    let mut findings = Vec::from_iter(judge_archives(activity));
    findings.extend(judge_settings(activity));
    for report in &activity.nodes {
        let id = id_of(report);
        if !report.has_answered && !down.contains(&id) && !links.end_at(id) {
            findings.push(Kind::Unknown.of_node(id, "it has sent no report"));
        }
        if report.sync_us > limits::SYNC_US_MAX {
            let text = format!("a sync of its log takes {} ms", report.sync_us / 1000);
            findings.push(Kind::DiskSlow.of_node(id, text));
        }
        let condition = report.condition.clone().unwrap_or_default();
        let is_judged = |text: &&String| {
            condition.faults.contains(text) || condition.backup_problems.contains(text)
        };
        let others = report.warnings.iter().filter(|it| !is_judged(it));
        findings.extend(others.map(|text| Kind::NodeWarns.of_node(id, text)));
        findings.extend(judge_condition(id, &condition));
    }
    findings
}

/// Returns the findings in a node's report about itself. It needs no other node, so the health probes can use it.
pub fn judge_condition(id: u64, condition: &NodeCondition) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !condition.stays_out_because.is_empty() {
        findings.push(Kind::NodeStaysOut.of_node(id, &condition.stays_out_because));
    }
    if condition.is_disk_full {
        findings.push(Kind::DiskFull.of_node(id, "its free space is below the reserve"));
    }
    findings.extend(
        condition
            .faults
            .iter()
            .map(|text| Kind::NodeFaulty.of_node(id, text)),
    );
    findings.extend(
        condition
            .backup_problems
            .iter()
            .map(|text| Kind::BackupUnhealthy.of_node(id, text)),
    );
    for alarm in &condition.alarms {
        let finding = if alarm.is_corrupt {
            Kind::ReplicaDiffers.of_keyspace(
                &alarm.keyspace,
                "the alarm CORRUPT is raised; if it was raised by hand, `alarm disarm` clears it",
            )
        } else {
            Kind::KeyspaceAtRisk.of_keyspace(&alarm.keyspace, "the alarm NOSPACE is raised")
        };
        let node_id = alarm.node_id;
        findings.push(Finding { node_id, ..finding });
    }
    for (keyspace, why) in &condition.stopped_replicas {
        let finding =
            Kind::KeyspaceAtRisk.of_keyspace(keyspace, format!("its replica has stopped: {why}"));
        findings.push(Finding {
            node_id: id,
            ..finding
        });
    }
    for (file, seconds) in &condition.certificate_seconds {
        let when = match *seconds {
            ..=0 => "has expired".to_owned(),
            1..limits::CERTIFICATE_SECONDS_MIN => {
                format!("expires within {} h", seconds / 3600 + 1)
            }
            _ => continue,
        };
        findings.push(
            Kind::CertificateExpiring.of_node(id, format!("the certificate in {file} {when}")),
        );
    }
    findings
}

fn judge_settings(activity: &ActivityResponse) -> Vec<Finding> {
    let mut by_name = BTreeMap::<&str, BTreeMap<&str, Vec<String>>>::new();
    for report in &activity.nodes {
        for (name, value) in report.condition.iter().flat_map(|it| &it.shared_settings) {
            let nodes = by_name.entry(name).or_default().entry(value).or_default();
            nodes.push(id_of(report).to_string());
        }
    }
    by_name.retain(|_, values| values.len() > 1);
    let finding = |(name, values): (&str, BTreeMap<&str, Vec<String>>)| {
        let sides = values
            .iter()
            .map(|(value, ids)| format!("{value} on {}", ids.join(", ")));
        Kind::SettingsDiffer.because(format!(
            "{name} is {}",
            Vec::from_iter(sides).join(", but ")
        ))
    };
    by_name.into_iter().map(finding).collect()
}

/// Checks that all nodes see the same archive, by comparing its marker file. Equal settings prove nothing: a node
/// without the shared mount has a local directory there, and a node's environment can name another S3 store.
fn judge_archives(activity: &ActivityResponse) -> Option<Finding> {
    let mut by_mark = BTreeMap::<&str, Vec<String>>::new();
    for report in &activity.nodes {
        if let Some(mark) = report
            .condition
            .as_ref()
            .and_then(|it| it.archive_mark.as_deref())
        {
            by_mark
                .entry(mark)
                .or_default()
                .push(id_of(report).to_string());
        }
    }
    let mut sets = Vec::from_iter(by_mark.values().map(|ids| ids.join(", ")));
    sets.sort();
    (sets.len() > 1).then(|| {
        Kind::BackupUnhealthy.because(format!(
            "the nodes find different archives at backup.to ({}); give all the same share, or the same S3 endpoint",
            sets.join(" against ")
        ))
    })
}

/// Returns the findings from comparing the replicas' hashes of one keyspace at one revision. A node may report an error
/// instead.
pub fn judge_hashes(hashes: &[(u64, Result<HashKvResponse, String>)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut first: Option<(u64, &HashKvResponse)> = None;
    for (id, hash) in hashes {
        match (hash, first) {
            (Err(why), _) => findings.push(Kind::Unknown.of_node(*id, format!("no hash: {why}"))),
            (Ok(hash), None) => first = Some((*id, hash)),
            (Ok(hash), Some((other, theirs)))
                if hash.compact_revision != theirs.compact_revision =>
            {
                let text =
                    format!("its hash covers other revisions than that of node {other}; ask again");
                findings.push(Kind::Unknown.of_node(*id, text));
            }
            (Ok(hash), Some((other, theirs))) if hash.hash != theirs.hash => {
                let text = format!("its hash differs from that of node {other}");
                findings.push(Kind::ReplicaDiffers.of_node(*id, text));
            }
            (Ok(_), Some(_)) => {}
        }
    }
    findings
}
