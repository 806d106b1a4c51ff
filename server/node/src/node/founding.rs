//! The founding of a cluster: how its first nodes recognize each other, and how they agree on its id.
//!
//! The *founding id* follows from the configuration, so founders know it before they meet. The *cluster id* is random,
//! so that clients can tell two clusters with the same configuration apart. It needs no extra message: it comes from
//! the random incarnation of the first founder, which all learn when they introduce themselves.

use std::sync::Arc;

use holdfast_config::Config;
use holdfast_consensus::raft::{NodeId, has_promised_nothing};
use holdfast_keyspace::roster::{features, initial_roster};
use holdfast_proto::{peer::HelloResponse, v1::Roster};
use holdfast_wal::{Log, files::DiskFiles};

use super::{StartError, opening::log_options};
use holdfast_identity::{DataDir, Identity};

/// The roster that a node starts with. Its cluster id is 0 for a founder that has not met the others yet.
pub(super) fn roster_at_start(config: &Config, data: &DataDir) -> Result<Roster, StartError> {
    let identity = data.identity();
    let is_founder = identity.first_id == 0 && config.cluster.join.is_empty();
    if is_founder && identity.founding_id != founding_id(config) && promised_nothing(config, data)?
    {
        tracing::info!(
            "the members are other ones than at the first start, and this node has promised \
             nothing to any of them: its cluster is founded anew"
        );
        data.found_again(founding_id(config))?;
    }
    let identity = data.identity();
    if let Some(roster) = identity.roster {
        warn_of_differences(config, &roster);
        return Ok(roster);
    }
    let members: Vec<NodeId> = config.cluster.members.iter().map(|m| m.id).collect();
    data.check_members(&members)?;
    let cluster_id = if identity.took_part {
        identity.founding_id
    } else {
        0
    };
    Ok(initial_roster(config, cluster_id))
}

fn warn_of_differences(config: &Config, roster: &Roster) {
    let mut listed: Vec<_> = config
        .cluster
        .members
        .iter()
        .map(|m| (&m.peer_url, &m.client_url, &m.zone))
        .collect();
    let mut recorded: Vec<_> = roster
        .nodes()
        .map(|m| (&m.peer_url, &m.client_url, &m.zone))
        .collect();
    listed.sort();
    recorded.sort();
    if !listed.is_empty() && listed != recorded {
        tracing::warn!(
            "cluster.members differs from the members that the cluster has now; it only founds a cluster. \
             See `holdfastctl node list`"
        );
    }
}

/// The first roster, from the answers of all other founders. With an older program among them, it has no features.
pub(super) fn first_roster(config: &Config, me: &Identity, answers: &[HelloResponse]) -> Roster {
    let incarnation = |id: NodeId| {
        let answer = answers.iter().find(|answer| answer.node_id == id);
        answer.map_or(me.incarnation, |answer| answer.incarnation)
    };
    let mut roster = initial_roster(config, me.founding_id);
    let decided = answers
        .iter()
        .flat_map(|answer| answer.cluster_id)
        .find(|id| *id != 0);
    let all_are_new = answers.iter().all(|answer| answer.cluster_id.is_some());
    let first_founder = roster.founders.first().filter(|_| all_are_new);
    let random = first_founder.map(|id| (me.founding_id ^ incarnation(*id)).max(1));
    roster.cluster_id = decided.or(random).unwrap_or(me.founding_id);
    if roster.cluster_id != me.founding_id {
        roster.features = features::names();
        for member in &mut roster.members {
            member.incarnation = incarnation(member.id);
        }
    }
    roster
}

/// Whether the log of this node holds no promise to any other: then its founding was never more
/// than its own.
fn promised_nothing(config: &Config, data: &DataDir) -> Result<bool, StartError> {
    let files = DiskFiles;
    let stored = Log::stored_id(&data.log_dir(), &files)?;
    let known = data.identity().log_id;
    // A log that is not the one in which it would have promised shows nothing.
    if stored.is_none() || stored != known {
        return Ok(false);
    }
    let options = log_options(config);
    let (log, _) =
        tokio::task::block_in_place(|| Log::open(&data.log_dir(), options, Arc::new(files)))?;
    // Nobody knows what was promised in a group that is no more.
    let mut nothing = log.dropped().is_empty();
    for group in log.groups().into_iter().flat_map(|id| log.group(id)) {
        nothing &= has_promised_nothing(&group, config.node.id)?;
    }
    tokio::task::block_in_place(|| log.close());
    Ok(nothing)
}

/// The founding id follows from the name of the cluster and its first members: nodes that are
/// configured for different clusters never take each other for peers. 64-bit FNV-1a.
pub(super) fn founding_id(config: &Config) -> u64 {
    let mut members: Vec<String> = config
        .cluster
        .members
        .iter()
        // A cluster keeps its id when it moves to TLS.
        .map(|m| format!("{}={}={}", m.id, m.zone, m.peer_url).replace("=https://", "=http://"))
        .collect();
    members.sort();
    let text = format!("{}\n{}", config.cluster.name, members.join("\n"));
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
