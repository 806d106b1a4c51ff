//! Reserves the memory for the answer to a write, or refuses the write. Once it is in the log, it is too late for that.

use std::sync::Arc;

use holdfast_consensus::group::Group;
use holdfast_mvcc as mvcc;
use holdfast_proto::{
    command::command::Op,
    etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest, request_op::Request},
};
use tonic::Status;

use super::{
    large_reads::{self, Held, cost},
    read_shape::ReadShape,
};
use crate::{context::ServiceContext, limits};

/// Returns the ranges whose keys the answer to a write can hold, unless they are only a few.
pub(super) fn answered_ranges(op: &Op) -> Vec<RangeRequest> {
    match op {
        Op::DeleteRange(request) => Vec::from_iter(of_delete(request)),
        Op::Txn(request) => of_txn(request),
        _ => Vec::new(),
    }
}

pub(super) fn of_delete(request: &DeleteRangeRequest) -> Option<RangeRequest> {
    (request.prev_kv && !request.range_end.is_empty()).then(|| RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        ..Default::default()
    })
}

/// Returns whether the answer to a transaction is small, whatever the state.
pub(super) fn has_small_answer(request: &TxnRequest) -> bool {
    if mvcc::is_read_only(request) {
        ReadShape::of_txn(request).is_small()
    } else {
        of_txn(request).is_empty()
    }
}

/// Both branches count, because the state may change before the transaction is applied.
fn of_txn(request: &TxnRequest) -> Vec<RangeRequest> {
    let mut ranges = Vec::new();
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestDeleteRange(request)) => ranges.extend(of_delete(request)),
            Some(Request::RequestTxn(request)) => ranges.extend(of_txn(request)),
            Some(Request::RequestRange(request)) => {
                let is_few = (1..=limits::SMALL_READ_KEYS_MAX as i64).contains(&request.limit);
                if !(is_few || request.count_only || request.range_end.is_empty()) {
                    ranges.push(request.clone());
                }
            }
            Some(Request::RequestPut(_)) | None => {}
        }
    }
    ranges
}

/// Reserves the memory for an answer with the keys that these ranges have now. It reads no large value.
pub(super) async fn reserve(
    context: &ServiceContext,
    group: &Arc<Group>,
    ranges: Vec<RangeRequest>,
) -> Result<Held, Status> {
    let group = group.clone();
    let reserve = context.reads.run(move |reading| {
        let (published, view) = group.read();
        let mut bytes = 0;
        for range in &ranges {
            let add = |record| bytes += cost(record);
            mvcc::measure_range(&reading.of(&view), published.revisions, range, add)?;
        }
        let reserved = reading.reserve(bytes);
        reserved.map_err(|error| mvcc::ReadError::State(mvcc::StateError::Read(error)))
    });
    let (reserved, held) = reserve.await?;
    reserved.map_err(|error| large_reads::refused(&error))?;
    Ok(held)
}
