//! The nemesis that flips the kill switches under load. No answer to a client may depend on them.

use std::time::Duration;

use holdfast_client::proto::v1::SetSwitchRequest;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::{
    ActiveFaults,
    injected::{Healing, Injected},
    observe::OPERATOR_WAITS,
};
use crate::cluster::FaultError;

/// The moment of a flip is the risky one, so one fault has many.
const FLIPS: usize = 12;
const PAUSE: Duration = Duration::from_millis(50);

/// Leaves the switches as they fall, so that the next faults meet nodes that differ.
pub(super) async fn flip(active: &ActiveFaults, rng: &mut StdRng) -> Result<Injected, FaultError> {
    let skipped = |error| FaultError::Skipped(format!("not flipped: {error}"));
    let client = active.observer().client().with_timeout(OPERATOR_WAITS);
    let working = active.working().await;
    let nodes = active.cluster().nodes();
    let nodes = Vec::from_iter(nodes.iter().filter(|node| working.contains(&node.id)));
    let mut flips = Vec::new();
    for _ in 0..FLIPS {
        let node = nodes.choose(rng);
        let node = node.ok_or_else(|| FaultError::Skipped("no node works".to_owned()))?;
        let switches = client.switches(&node.direct).await.map_err(skipped)?;
        let switch = switches.choose(rng);
        let switch = switch.ok_or_else(|| FaultError::Skipped("no switch exists".to_owned()))?;
        let zone = rng.random_bool(0.7).then(|| node.zone.clone());
        let state = if switch.is_off { "on" } else { "off" };
        let scope = zone.as_deref().unwrap_or("all zones");
        flips.push(format!("{} {state} in {scope}", switch.mechanism));
        let request = SetSwitchRequest {
            mechanism: switch.mechanism.clone(),
            zone: zone.unwrap_or_default(),
            is_off: !switch.is_off,
        };
        client.set_switch(request).await.map_err(skipped)?;
        tokio::time::sleep(PAUSE).await;
    }
    Ok(Injected::new(Vec::new(), flips.join(", "), Healing::None))
}
