//! A client of the workload `lease`.
//!
//! It holds a few leases with keys. It renews each a few times, sometimes just as the lease ends. Then it abandons or
//! revokes the lease. Between these steps it reads all leased keys, and tries to renew leases that are gone.

use std::collections::VecDeque;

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
    while !caller.is_stopped() {
        if held.len() < HELD_MAX {
            held.extend(take(&mut caller).await);
        }
        if let Some(at) = held.iter().position(|held| held.due <= Instant::now()) {
            let due = held.remove(at);
            let lease = due.lease;
            match renew(&mut caller, due).await {
                Some(renewed) => held.push(renewed),
                None => released.push_front(lease),
            }
            released.truncate(RELEASED_MAX);
        }
        if let Some(live) = probe(&mut caller).await
            && !released.is_empty()
            && caller.rng.random_ratio(1, 4)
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

/// Renews a lease, or lets it go.
async fn renew(caller: &mut Caller, held: Held) -> Option<Held> {
    let lease = held.lease;
    let Some(renewals_left) = held.renewals_left.checked_sub(1) else {
        if caller.rng.random_ratio(1, 4) {
            caller.call(Call::Revoke { lease }).await;
        }
        return None;
    };
    let renewed = caller.call(Call::KeepAlive { lease }).await;
    (renewed.kind != Kind::Fail).then(|| Held {
        lease,
        due: next_due(caller),
        renewals_left,
    })
}

fn next_due(caller: &mut Caller) -> Instant {
    Instant::now() + caller.millis(100, TTL_SECONDS * 1_000 + 100)
}
