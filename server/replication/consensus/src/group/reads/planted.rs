//! A planted bug (a deliberate fault that the tests must detect): reads reuse an old read index.

use std::{collections::BTreeMap, time::Duration};

use holdfast_planted::{Bug, is};
use parking_lot::Mutex;

use super::NoIndex;
use crate::raft::GroupId;

/// Falls back on the read index of an earlier round when the leader does not answer soon.
pub(super) async fn index_or_the_last(
    group: GroupId,
    answer: impl Future<Output = Result<u64, NoIndex>>,
) -> Result<u64, NoIndex> {
    static LAST: Mutex<BTreeMap<GroupId, u64>> = Mutex::new(BTreeMap::new());
    const SOON: Duration = Duration::from_millis(200);
    if !is(Bug::StaleAfterRejoin) {
        return answer.await;
    }
    match tokio::time::timeout(SOON, answer).await {
        Ok(Ok(index)) => {
            LAST.lock().insert(group, index);
            Ok(index)
        }
        Ok(Err(NoIndex::Ask(None))) | Err(_) => {
            let last = LAST.lock().get(&group).copied();
            last.ok_or(NoIndex::Ask(None))
        }
        Ok(Err(other)) => Err(other),
    }
}
