//! Ends the load of a replacement with the locks of the keyspace that it replaces.
//!
//! The backup lacks the locks that were taken later. A holder would not notice the loss until its next keep-alive,
//! while another client could take the lock.
//!
//! - The locks are read after the seal, so none is missed. A sealed state never changes, so any replica can give them.
//! - They keep their revisions. A waiter finds those ahead of it by these, and a holder uses its own as a fence.
//! - The time of all leases starts when the load ends, and so after the last keep-alive in the old keyspace.
//! - Each voter of the replacement does this, with the same records. The state machine refuses them after the end of
//!   the load, so a late replica cannot bring back a lock that was released.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::select_ok};
use holdfast_consensus::{
    group::{Group, GroupError},
    raft::NodeId,
};
use holdfast_host::task::spawn_blocking;
use holdfast_mvcc::{self as mvcc, Revisions};
use holdfast_proto::{
    command::{LeaseRecord, Restore, answer::Result as Outcome, command::Op},
    etcdserverpb::RangeRequest,
    mvccpb::KeyValue,
    peer::{LocksRequest, LocksResponse},
    v1::{BackupRecords, Keyspace},
};
use holdfast_store::state::View;
use prost::Message;

use super::former;
use crate::{Contents, Keyspaces, limits, peers::PlacementPeers, propose};

/// Interval between two requests to a replica that is not sealed yet.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Returns whether a key belongs to a holder or waiter of a lock or an election, by etcd's naming convention.
pub fn is_of_lock(key: &[u8], lease: i64) -> bool {
    lease != 0 && key.ends_with(format!("/{lease:x}").as_bytes())
}

/// Reads some of the locks of a sealed group on this node. The error says why it cannot.
pub async fn page(running: &Keyspaces, request: LocksRequest) -> Result<LocksResponse, String> {
    let group = running.by_id(request.group_id);
    let group = group.filter(|it| it.read().0.is_sealed);
    let group = group.ok_or("this node has no sealed replica of the group")?;
    let page = spawn_blocking(move || read_page(&group, request)).await;
    page.map_err(|it| it.to_string())?
        .map_err(|it| it.to_string())
}

fn get(view: &View, revisions: Revisions, key: bytes::Bytes) -> Result<Option<KeyValue>, Failure> {
    let request = RangeRequest {
        key,
        ..RangeRequest::default()
    };
    Ok(mvcc::range(view, revisions, &request)?.kvs.pop())
}

fn read_page(group: &Group, from: LocksRequest) -> Result<LocksResponse, Failure> {
    let (published, view, _pin) = group.read_pinned();
    let (mut records, mut bytes, mut reads) = (BackupRecords::default(), 0, 0);
    let mut next = from;
    let is_complete = 'page: {
        for lease in mvcc::leases(&view).skip(from.skipped_leases as usize) {
            if reads >= limits::LOCKS_PAGE_READS_MAX {
                break 'page false;
            }
            let (id, lease) = lease?;
            let keys = mvcc::lease_keys(&view, published.revisions, id)?;
            reads += 1 + keys.len();
            let locks = keys.into_iter().filter(|key| is_of_lock(key, id));
            for key in locks.skip(next.skipped_locks as usize) {
                if bytes >= limits::LOCKS_PAGE_BYTES_MAX {
                    break 'page false;
                }
                if next.skipped_locks == 0 {
                    records.leases.push(LeaseRecord {
                        id,
                        ttl_seconds: lease.ttl_seconds,
                        remaining_seconds: 0,
                    });
                }
                let kv = get(&view, published.revisions, key)?;
                bytes += kv.as_ref().map_or(0, Message::encoded_len);
                records.keys.extend(kv);
                next.skipped_locks += 1;
            }
            next.skipped_leases += 1;
            next.skipped_locks = 0;
        }
        true
    };
    Ok(LocksResponse {
        records: Some(records),
        next: (!is_complete).then_some(next),
    })
}

/// Returns all locks of a sealed keyspace.
async fn fetch(
    sealed: &Keyspace,
    me: NodeId,
    running: &Keyspaces,
    peers: &dyn PlacementPeers,
) -> Result<BackupRecords, String> {
    let mut all = BackupRecords::default();
    let mut next = Some(LocksRequest {
        group_id: sealed.group_id,
        ..LocksRequest::default()
    });
    while let Some(request) = next {
        let give_up_at = Instant::now() + limits::RESTORE_START_WAIT_MAX;
        let ask = |voter| async move {
            loop {
                let answer = if voter == me {
                    page(running, request).await
                } else {
                    peers
                        .locks(voter, request)
                        .await
                        .map_err(|it| it.to_string())
                };
                if answer.is_ok() || give_up_at <= Instant::now() {
                    return answer;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let answer = match page(running, request).await {
            Ok(answer) => answer,
            Err(_) => {
                let asked = Vec::from_iter(sealed.voters.iter().map(|&it| ask(it).boxed()));
                select_ok(asked).await?.0
            }
        };
        let records = answer.records.unwrap_or_default();
        all.keys.extend(records.keys);
        all.leases.extend(records.leases);
        next = answer.next;
    }
    Ok(all)
}

/// Lowers the revisions of locks as little as is needed to be below `end`. Their queues keep their order.
///
/// The end of a load is chosen at its start. Only a very busy keyspace reaches it before the switch.
fn fit_below(locks: &mut [KeyValue], end: i64) {
    let created = BTreeSet::from_iter(locks.iter().map(|it| it.create_revision));
    let mut lowered = BTreeMap::new();
    let mut ceiling = end;
    for revision in created.into_iter().rev() {
        ceiling = revision.min(ceiling - 1).max(2);
        lowered.insert(revision, ceiling);
    }
    for lock in locks {
        lock.create_revision = lowered[&lock.create_revision];
        lock.mod_revision = lock.mod_revision.min(end - 1);
        lock.version = lock.version.min(end - 1);
    }
}

/// Returns the records that a load lacks so far. A load may write only one version of each key.
fn missing(group: &Group, end: i64, locks: BackupRecords) -> Result<BackupRecords, Failure> {
    let (_, view) = group.read();
    let loaded = Revisions {
        current: end,
        compact: end,
    };
    let mut missing = BackupRecords::default();
    for lease in locks.leases {
        if mvcc::lease(&view, lease.id)?.is_none() {
            missing.leases.push(lease);
        }
    }
    for kv in locks.keys {
        if get(&view, loaded, kv.key.clone())?.is_none() {
            missing.keys.push(kv);
        }
    }
    Ok(missing)
}

/// Returns the commands that load `records` and end the load at the revision `end`.
fn last_steps(records: BackupRecords, end: i64) -> Vec<Restore> {
    let empty = Restore {
        revision: end,
        ..Restore::default()
    };
    let (mut steps, mut step, mut bytes) = (Vec::new(), empty.clone(), 0);
    let mut reserve = |step: &mut Restore, more: usize| {
        if bytes > 0 && bytes + more > limits::LOCKS_PAGE_BYTES_MAX {
            steps.push(std::mem::replace(step, empty.clone()));
            bytes = 0;
        }
        bytes += more;
    };
    for lease in records.leases {
        reserve(&mut step, lease.encoded_len());
        step.leases.push(lease);
    }
    for kv in records.keys {
        reserve(&mut step, kv.encoded_len());
        step.keys.push(kv);
    }
    steps.push(Restore {
        finish: true,
        ..step
    });
    steps
}

async fn end_load(group: Arc<Group>, mut locks: BackupRecords, end: i64) -> Result<(), GroupError> {
    let deadline = || Instant::now() + limits::RESTORE_START_WAIT_MAX;
    fit_below(&mut locks.keys, end);
    group.linearizable(deadline()).await?;
    let reader = group.clone();
    let missing = spawn_blocking(move || missing(&reader, end, locks)).await;
    let missing = missing.map_err(Failure::from).flatten();
    for step in last_steps(
        missing.map_err(|it| GroupError::Stopped(it.to_string()))?,
        end,
    ) {
        if !group.raft().shared().is_unwritten() {
            break;
        }
        let outcome = propose(&group, Op::Restore(step), deadline()).await?;
        // The step is also refused if another replica has just ended the load.
        if let Some(Outcome::Error(error)) = outcome
            && group.raft().shared().is_unwritten()
        {
            return Err(GroupError::Stopped(error.message));
        }
    }
    Ok(())
}

/// Ends the load of each group that has taken the name of another one, and in which node `me` votes.
pub(crate) async fn take_over(
    contents: &Contents,
    me: NodeId,
    running: &Keyspaces,
    peers: &dyn PlacementPeers,
) -> Result<(), GroupError> {
    let mut result = Ok(());
    for keyspace in contents.keyspaces.values() {
        let Some(succession) = keyspace.succession else {
            continue;
        };
        // A learner is also unwritten while it copies a keyspace that has long been loaded.
        if keyspace.is_staged || !keyspace.voters.contains(&me) {
            continue;
        }
        let group = running.by_id(keyspace.group_id);
        let Some(group) = group.filter(|it| it.raft().shared().is_unwritten()) else {
            continue;
        };
        let ended = async {
            let locks = match former(contents, keyspace) {
                Some(sealed) => fetch(sealed, me, running, peers).await.map_err(|why| {
                    let name = &sealed.name;
                    GroupError::Stopped(format!(
                        "the locks of {name:?} cannot be read: {why}; if its nodes are lost, drop it"
                    ))
                })?,
                // An operator has dropped it, with its locks.
                None => BackupRecords::default(),
            };
            end_load(group, locks, succession.loaded_revision).await
        };
        result = result.and(ended.await);
    }
    result
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn lock(create_revision: i64, mod_revision: i64) -> KeyValue {
        KeyValue {
            key: vec![b'k'; 1_000].into(),
            create_revision,
            mod_revision,
            version: 1,
            ..KeyValue::default()
        }
    }

    #[test]
    fn locks_keep_their_order_and_where_possible_their_revisions() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let before = Vec::from_iter((0..20).map(|_| {
                let created = rng.random_range(2..100);
                lock(created, created + rng.random_range(0..3))
            }));
            let (mut after, end) = (before.clone(), rng.random_range(30..130));
            fit_below(&mut after, end);
            if before.iter().all(|it| it.mod_revision < end) {
                assert_eq!(after, before, "seed {seed}");
            }
            for (old, new) in before.iter().zip(&after) {
                assert!(2 <= new.create_revision && new.create_revision <= new.mod_revision);
                assert!(new.mod_revision < end, "seed {seed}");
                for (other_old, other_new) in before.iter().zip(&after) {
                    assert_eq!(
                        old.create_revision.cmp(&other_old.create_revision),
                        new.create_revision.cmp(&other_new.create_revision),
                        "seed {seed}"
                    );
                }
            }
        }
    }

    #[test]
    fn only_the_last_step_ends_the_load_and_each_is_bounded() {
        for count in [0, 1, 1_000] {
            let records = BackupRecords {
                keys: vec![lock(2, 2); count],
                leases: vec![LeaseRecord::default(); count],
            };
            let steps = last_steps(records, 9);
            assert_eq!(steps.iter().position(|it| it.finish), Some(steps.len() - 1));
            assert_eq!(steps.iter().map(|it| it.keys.len()).sum::<usize>(), count);
            assert_eq!(steps.iter().map(|it| it.leases.len()).sum::<usize>(), count);
            let bytes_max = limits::LOCKS_PAGE_BYTES_MAX * 11 / 10;
            assert!(steps.iter().all(|it| it.encoded_len() <= bytes_max));
        }
    }
}
