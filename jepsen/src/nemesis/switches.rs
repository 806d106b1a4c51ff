//! The nemesis that flips the kill switches under load. No answer to a client may depend on them.

use std::time::Duration;

use anyhow::Context;
use holdfast_client::{Error, ErrorKind, proto::v1::SetSwitchRequest};
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep};

use super::{
    ActiveFaults,
    injected::{Healing, Injected},
    observe::OPERATOR_WAITS,
};
use crate::cluster::FaultError;

/// The moment of a flip is the risky one, so one fault has many.
const FLIPS: usize = 12;
const PAUSE: Duration = Duration::from_millis(50);
/// Other faults can make a flip fail. For this long, another flip is tried in its place.
const PATIENCE: Duration = Duration::from_secs(30);

/// Leaves the switches as they fall, so that the next faults meet nodes that differ.
pub(super) async fn flip(active: &ActiveFaults, rng: &mut StdRng) -> Result<Injected, FaultError> {
    let deadline = Instant::now() + PATIENCE;
    let mut flips = Vec::new();
    while flips.len() < FLIPS {
        match flip_one(active, rng).await {
            Ok(flip) => flips.push(flip),
            Err(error) if is_unsupported(&error) || Instant::now() >= deadline => {
                let why = format!("only {} of {FLIPS} flips: {error}", flips.len());
                return Err(FaultError::Skipped(why));
            }
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
    Ok(Injected::new(Vec::new(), flips.join(", "), Healing::None))
}

/// Returns whether the server has no switches, so that waiting cannot help.
fn is_unsupported(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<Error>().map(Error::kind);
    matches!(kind, Some(ErrorKind::Unsupported(_)))
}

/// Flips one switch of a working node, in its zone or in all. Returns a description of the flip.
async fn flip_one(active: &ActiveFaults, rng: &mut StdRng) -> anyhow::Result<String> {
    let client = active.observer().client().with_timeout(OPERATOR_WAITS);
    let working = active.working().await;
    let nodes = active.cluster().nodes();
    let nodes = Vec::from_iter(nodes.iter().filter(|node| working.contains(&node.id)));
    let node = nodes.choose(rng).context("no node works")?;
    let switches = client.admin().switches(&node.direct).await?;
    let switch = switches.choose(rng).context("no switch exists")?;
    let zone = rng.random_bool(0.7).then(|| node.zone.clone());
    let request = SetSwitchRequest {
        mechanism: switch.mechanism.clone(),
        zone: zone.clone().unwrap_or_default(),
        is_off: !switch.is_off,
    };
    client.admin().set_switch(request).await?;
    let state = if switch.is_off { "on" } else { "off" };
    let scope = zone.as_deref().unwrap_or("all zones");
    Ok(format!("{} {state} in {scope}", switch.mechanism))
}
