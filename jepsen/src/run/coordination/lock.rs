//! A client of the workload `lock`.
//!
//! In each round the client takes a new lease, waits for a lock, and writes with its fencing token. It never renews the
//! lease. Some holders do not release the lock. They keep writing after their lease has expired, until the store
//! refuses them.

use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;

use super::{Caller, answer};
use crate::history::{
    Key, Kind,
    call::{Answer, Call},
};

/// On average, one in this number of lock holders keeps writing until its lease expires.
const OVERSTAY_ONE_IN: u32 = 25;
/// How long a client continues after the load, so that even a short run has rounds without faults.
const OVERTIME: Duration = Duration::from_secs(2);

/// Takes locks until shortly after the load. Then revokes every lease that could still have a key.
pub(super) async fn run(mut caller: Caller, locks: u64, slowdown: u32) -> Result<(), String> {
    // Leases that may still exist.
    let mut open = Vec::new();
    while !caller.is_stopped_for(OVERTIME) {
        revoke_all(&mut caller, &mut open).await;
        sleep(caller.millis(0, 100) * slowdown).await;
        let (lease, lock) = (caller.fresh(), caller.rng.random_range(0..locks));
        let grant = Call::Grant {
            lease,
            lock: Some(lock),
        };
        if caller.call(grant).await.kind != Kind::Ok {
            caller.move_on_after_load();
            continue;
        }
        if caller.call(Call::Lock { lock, lease }).await.kind == Kind::Ok {
            hold(&mut caller, lock, lease).await;
        }
        open.push(lease);
    }
    while !open.is_empty() {
        if caller.is_late() {
            return Err("the lease of a lock could not be revoked after the faults".to_owned());
        }
        revoke_all(&mut caller, &mut open).await;
    }
    Ok(())
}

async fn hold(caller: &mut Caller, lock: Key, lease: u64) {
    let read = caller.call(Call::Token { lease }).await;
    let Some(&Answer::Token(token)) = answer(&read) else {
        return;
    };
    let overstays = caller.rng.random_ratio(1, OVERSTAY_ONE_IN);
    loop {
        let written = caller.call(Call::Guarded { lock, lease, token }).await;
        if written.kind != Kind::Ok || caller.is_stopped() {
            break;
        }
        if !overstays && caller.rng.random_bool(0.5) {
            break;
        }
        sleep(caller.millis(0, 60)).await;
    }
    // A holder that does not call `Unlock` releases the lock by revoking its lease.
    if caller.rng.random_ratio(3, 4) {
        caller.call(Call::Unlock { lease }).await;
    }
}

/// Revokes leases, so that their keys do not block the lock. Tries each node once, and ends on the original node.
pub(super) async fn revoke_all(caller: &mut Caller, open: &mut Vec<u64>) {
    for _ in 0..caller.services.len() {
        while let Some(&lease) = open.last()
            && caller.call(Call::Revoke { lease }).await.kind != Kind::Info
        {
            open.pop();
        }
        caller.move_on();
    }
}
