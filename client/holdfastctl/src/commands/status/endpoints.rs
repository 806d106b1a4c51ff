//! Prints the Raft state of the keyspace on each node, like `etcdctl endpoint status`.

use std::collections::BTreeMap;

use holdfast_client::proto::etcdserverpb::StatusResponse;
use serde_json::{Value, json};

use super::{Row, strip};
use crate::{
    commands::peers,
    exit::Failure,
    output::{self, Screen, id},
};

/// Prints one row per node.
pub(super) fn show(
    rows: &BTreeMap<u64, Row>,
    hash: bool,
    screen: &mut Screen,
) -> Result<(), Failure> {
    let mut head = vec![
        "endpoint", "id", "zone", "version", "db size", "leader", "term", "index", "applied",
        "revision",
    ];
    if hash {
        head.push("hash");
    }
    head.extend(["complains of", "errors"]);
    let rows = rows.values().map(|row| cells(row, hash));
    screen.rows(&head, rows)
}

/// Returns the server's own version. In Holdfast, the field `version` holds the version of the etcd API that it serves.
fn version(status: &StatusResponse) -> &str {
    if status.holdfast_version.is_empty() {
        &status.version
    } else {
        &status.holdfast_version
    }
}

fn cells(row: &Row, hash: bool) -> Vec<String> {
    let mut cells = vec![strip(&row.endpoint).to_string()];
    let mut errors = Vec::new();
    match &row.status {
        Ok(status) => {
            let header = status.header.unwrap_or_default();
            cells.extend([
                id(header.member_id),
                row.zone.clone(),
                version(status).to_owned(),
                output::size(status.db_size),
                match status.leader {
                    0 => "none".into(),
                    leader if leader == header.member_id => "this".into(),
                    leader => id(leader),
                },
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_applied_index.to_string(),
                header.revision.to_string(),
            ]);
            errors.extend(status.errors.iter().cloned());
        }
        Err(error) => {
            cells.extend([String::new(), row.zone.clone()]);
            cells.extend(std::iter::repeat_n(String::new(), 7));
            errors.push(error.to_string());
        }
    }
    if hash {
        cells.push(match &row.hash {
            Some((revision, Ok(hash))) => format!("{:08x} at {revision}", hash.hash),
            Some((_, Err(error))) => {
                errors.push(error.to_string());
                String::new()
            }
            None => String::new(),
        });
    }
    if let Some(Err(error)) = &row.seen {
        errors.push(error.to_string());
    }
    cells.push(peers::complaints(&row.seen));
    cells.push(errors.join("; "));
    cells
}

/// Returns the state of one node as JSON, with all fields.
pub(super) fn json(row: &Row) -> Value {
    let mut json = json!({ "endpoint": row.endpoint, "zone": row.zone });
    match &row.status {
        Ok(status) => {
            json["status"] = json!({
                "header": output::header(status.header.as_ref()),
                "version": version(status),
                "db_size": status.db_size,
                "db_size_in_use": status.db_size_in_use,
                "leader": status.leader,
                "raft_term": status.raft_term,
                "raft_index": status.raft_index,
                "raft_applied_index": status.raft_applied_index,
                "is_learner": status.is_learner,
                "errors": status.errors,
            });
        }
        Err(error) => json["error"] = json!(error.to_string()),
    }
    match &row.seen {
        Some(Ok(seen)) => json["peers"] = peers::json(seen),
        Some(Err(error)) => json["peers_error"] = json!(error.to_string()),
        None => {}
    }
    match &row.hash {
        Some((revision, Ok(hash))) => {
            json["hash_kv"] = json!({
                "hash": hash.hash,
                "revision": revision,
                "compact_revision": hash.compact_revision,
            });
        }
        Some((_, Err(error))) => json["hash_error"] = json!(error.to_string()),
        None => {}
    }
    json
}
