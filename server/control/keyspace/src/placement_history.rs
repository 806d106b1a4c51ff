//! Records the latest placement decisions and their outcomes in the system keyspace, oldest first.
//!
//! ```text
//!   placement/history/TIME-KEYSPACE   PlacementRecord, TIME in milliseconds since 1970, 16 digits
//! ```

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use holdfast_consensus::group::Group;
use holdfast_mvcc as mvcc;
use holdfast_placement::Step;
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
    },
    v1::PlacementRecord,
};
use prost::Message;

use crate::{limits, registry::ReadError};

const PREFIX: &str = "placement/history/";
/// The first key after all history records.
const END: &str = "placement/history0";
const RECORD_WITHIN: Duration = Duration::from_secs(5);

/// The result of a placement step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The step succeeded.
    Done,
    /// The step failed for the given reason.
    Failed(String),
}

/// Adds a placement step and its outcome to the history.
pub async fn record(system: &Group, keyspace: &str, step: &Step, outcome: &Outcome) {
    let failed = match outcome {
        Outcome::Done => String::new(),
        Outcome::Failed(why) => why.clone(),
    };
    write(
        system,
        keyspace,
        &step.action.to_string(),
        &step.reason,
        failed,
    )
    .await;
}

/// Adds a decision to the history and logs it. `failed` is the error, or empty. Deletes the oldest surplus records.
pub async fn write(system: &Group, keyspace: &str, action: &str, reason: &str, failed: String) {
    tracing::info!(keyspace, action, reason, failed, "placement");
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    let at_ms = u64::try_from(since_1970.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
    let record = PlacementRecord {
        at_ms,
        keyspace: keyspace.to_owned(),
        action: action.to_owned(),
        reason: reason.to_owned(),
        failed_because: failed,
    };
    let put = PutRequest {
        key: format!("{PREFIX}{at_ms:016}-{keyspace}").into(),
        value: record.encode_to_vec().into(),
        ..Default::default()
    };
    let mut success = vec![RequestOp {
        request: Some(request_op::Request::RequestPut(put)),
    }];
    match beyond(system) {
        Ok(None) => {}
        Ok(Some(oldest_kept)) => {
            let old = DeleteRangeRequest {
                key: PREFIX.into(),
                range_end: oldest_kept,
                ..Default::default()
            };
            success.push(RequestOp {
                request: Some(request_op::Request::RequestDeleteRange(old)),
            });
        }
        Err(error) => tracing::warn!(%error, "old records of placement are not removed"),
    }
    let command = Command {
        op: Some(Op::Txn(TxnRequest {
            success,
            ..Default::default()
        })),
        ..Default::default()
    };
    let deadline = Instant::now() + RECORD_WITHIN;
    if let Err(error) = system.propose(command, deadline).await {
        tracing::warn!(%error, "a placement decision was not written to the history");
    }
}

/// Returns the key of the oldest record to keep, if the history exceeds its limit.
fn beyond(system: &Group) -> Result<Option<Bytes>, ReadError> {
    let keys = read(system, true)?;
    let surplus = keys.len().saturating_sub(limits::PLACEMENT_RECORDS_MAX);
    Ok((surplus > 0).then(|| keys[surplus].0.clone()))
}

fn read(system: &Group, keys_only: bool) -> Result<Vec<(Bytes, PlacementRecord)>, ReadError> {
    let (published, view, _pin) = system.read_pinned();
    let all = RangeRequest {
        key: PREFIX.into(),
        range_end: END.into(),
        keys_only,
        ..Default::default()
    };
    let kvs = mvcc::range(&view, published.revisions, &all)?.kvs;
    let records = kvs
        .into_iter()
        .map(|kv| match PlacementRecord::decode(kv.value) {
            Ok(record) => Ok((kv.key, record)),
            Err(e) => Err(ReadError::Damaged {
                key: String::from_utf8_lossy(&kv.key).into_owned(),
                why: e.to_string(),
            }),
        });
    records.collect()
}

/// Returns the history of one keyspace or of all, oldest first, from the local replica.
pub fn list(system: &Group, keyspace: Option<&str>) -> Result<Vec<PlacementRecord>, ReadError> {
    let records = read(system, false)?.into_iter().map(|(_, record)| record);
    let wanted = records.filter(|record| keyspace.is_none_or(|name| record.keyspace == name));
    Ok(wanted.collect())
}
