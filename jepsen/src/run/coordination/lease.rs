//! A client of the workload `lease`.
//!
//! It holds a few leases with keys. It renews each a few times, sometimes just as the lease ends. Then it abandons or
//! revokes the lease. Between these steps it reads all leased keys, and tries to renew leases that are gone.

use std::{collections::VecDeque, time::Duration};

use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{Caller, answer};
use crate::{
    history::{
        Kind,
        call::{Answer, Call},
    },
    workload::store::service::TTL_SECONDS,
};

/// Leases that a client still takes care of, at most.
const HELD_MAX: usize = 3;
/// Leases that a client remembers after it has let them go, at most.
const RELEASED_MAX: usize = 20;
/// How long a client goes on after the load, at most, if it has not renewed a lease yet.
const OVERTIME: Duration = Duration::from_secs(5);

struct Held {
    lease: u64,
    /// When it is renewed or let go.
    due: Instant,
    renewals_left: u32,
}

/// Works until the load stops. Then waits until no leased key is left.
pub(super) async fn run(mut caller: Caller) -> Result<(), String> {
    let mut held: Vec<Held> = Vec::new();
    let mut released: VecDeque<u64> = VecDeque::new();
    let mut has_renewed = false;
    while !(caller.is_stopped() && has_renewed || caller.is_stopped_for(OVERTIME)) {
        if held.len() < HELD_MAX {
            held.extend(take(&mut caller).await);
        }
        for mut one in std::mem::take(&mut held) {
            let lease = one.lease;
            if one.due > Instant::now() {
                held.push(one);
            } else if one.renewals_left == 0 {
                if caller.rng.random_ratio(1, 4) {
                    caller.call(Call::Revoke { lease }).await;
                }
                released.push_front(lease);
            } else {
                let outcome = caller.call(Call::KeepAlive { lease }).await.kind;
                has_renewed |= outcome == Kind::Ok;
                one.renewals_left -= 1;
                one.due = next_due(&mut caller);
                if outcome == Kind::Fail {
                    released.push_front(lease);
                } else {
                    held.push(one);
                }
            }
        }
        released.truncate(RELEASED_MAX);
        if let Some(live) = probe(&mut caller).await
            && !released.is_empty()
            && caller.rng.random_bool(0.5)
        {
            let lease = released[caller.rng.random_range(0..released.len())];
            if !live.contains(&lease) {
                caller.call(Call::KeepAlive { lease }).await;
            }
        }
    }
    while !caller.is_late() {
        match probe(&mut caller).await {
            Some(live) if live.is_empty() => return Ok(()),
            Some(_) => {}
            None => caller.move_on(),
        }
    }
    Err("leased keys were left after the faults".to_owned())
}

/// Pauses, then returns the leases that have keys.
async fn probe(caller: &mut Caller) -> Option<Vec<u64>> {
    sleep(caller.millis(50, 150)).await;
    match answer(&caller.call(Call::Probe).await) {
        Some(Answer::Leased { leases, .. }) => Some(leases.clone()),
        _ => None,
    }
}

async fn take(caller: &mut Caller) -> Option<Held> {
    let lease = caller.fresh();
    caller.call(Call::Grant { lease, lock: None }).await.reply?;
    caller.call(Call::Attach { lease }).await.reply?;
    Some(Held {
        lease,
        due: next_due(caller),
        renewals_left: caller.rng.random_range(0..4),
    })
}

fn next_due(caller: &mut Caller) -> Instant {
    let end = TTL_SECONDS * 1_000;
    let wait = if caller.rng.random_ratio(1, 4) {
        caller.millis(end - 200, end + 100)
    } else {
        caller.millis(0, end / 2)
    };
    Instant::now() + wait
}
