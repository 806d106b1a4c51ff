//! Faults in which a node restarts without its log, or with an old copy of its files.
//!
//! Such a node has lost state that it acknowledged: a vote, or its copy of a committed write. It must
//! not take part under its former id. If it does take part, these faults create the situation in
//! which writes are lost:
//!
//! ```text
//!   lagging   ──✗ (down, misses what follows) ────────────────▶ starts ─┐
//!   forgetful ──── acknowledges writes ──✗ forgets ───────────▶ starts ─┴─▶ a majority that lacks them
//!   the rest  ──── acknowledge writes ───✗ (down) ──────────────────────────────▶ start in the end
//! ```
//!
//! The node joins again under a new id, or stays out for the rest of the run.

use std::{path::Path, time::Duration};

use rand::{RngExt, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{
    ActiveFaults,
    disk::spare_one,
    injected::{Healing, Injected},
    rejoin::{Damaged, Fate, stays_out},
    target::Target,
};
use crate::{
    cluster::{FaultError, damage},
    history::NodeId,
};

/// How long writes go on that are forgotten later.
const WRITES_FOR: Duration = Duration::from_millis(800);
/// Revisions that a node must have gone on by since the copy of its files was made.
const FORGETS_AT_LEAST: i64 = 10;
/// How long it may take to get there.
const GOES_ON_WITHIN: Duration = Duration::from_secs(10);
/// How long a node that was down for its copy may take to serve again.
const SERVES_WITHIN: Duration = Duration::from_secs(30);
/// Time between two looks at a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One node loses its log and nothing else, as when the disk of the log is not mounted.
pub(super) async fn lose_log(
    active: &ActiveFaults,
    rng: &mut StdRng,
) -> Result<Injected, FaultError> {
    spare_one(active).await?;
    let forgetful = active.choose(Target::One, rng).await?[0];
    forget_among_the_lagging(active, forgetful, rng, damage::lose_log).await
}

/// A follower is put back to an old copy of its files that was made while it was down.
pub(super) async fn old_copy_follower(
    active: &ActiveFaults,
    rng: &mut StdRng,
) -> Result<Injected, FaultError> {
    spare_one(active).await?;
    let leader = active.observer().leader().await;
    let mut free = active.choose(Target::All, rng).await?;
    free.retain(|node| Some(*node) != leader);
    if leader.is_none() || free.is_empty() {
        return Err(FaultError::Skipped(
            "no node is known to be a follower at the moment".into(),
        ));
    }
    let node = free[rng.random_range(0..free.len())];
    let dir = data_dir(active, node)?;
    let copy = active.while_down(node, async || damage::copy(&dir)).await?;
    let served = active.wait_until_serving(node, SERVES_WITHIN).await;
    served.map_err(|why| FaultError::Failed(format!("node {node} does not come back: {why}")))?;
    goes_on(active, node).await?;
    forget_among_the_lagging(active, node, rng, |dir| damage::put_back(&copy, dir)).await
}

/// The leader is put back to an old copy of its files that was made while it led, at one moment, as a
/// snapshot of its disk is. All others are there.
pub(super) async fn old_copy_leader(
    active: &ActiveFaults,
    rng: &mut StdRng,
) -> Result<Injected, FaultError> {
    spare_one(active).await?;
    let node = active.choose(Target::Leader, rng).await?[0];
    let dir = data_dir(active, node)?;
    active.pause(&[node]).await?;
    let copy = damage::copy(&dir);
    active.resume(&[node]).await?;
    let copy = copy?;
    goes_on(active, node).await?;
    let victim = Damaged::before(active, node).await;
    let change = |dir: &Path| damage::put_back(&copy, dir);
    let done = forget(active, node, &dir, change, async || {
        active.start(&[node]).await
    })
    .await?;
    follow(active, &victim, done).await
}

fn data_dir(active: &ActiveFaults, node: NodeId) -> Result<std::path::PathBuf, FaultError> {
    let dir = active.cluster().data_dir(node);
    dir.ok_or_else(|| FaultError::unsupported("get at the files of a node"))
}

/// Waits until a node has promised more than a copy of its files knows.
async fn goes_on(active: &ActiveFaults, node: NodeId) -> Result<(), FaultError> {
    let deadline = Instant::now() + GOES_ON_WITHIN;
    let mut first = None;
    loop {
        let now = active.observer().revision(node).await;
        first = first.or(now);
        if let (Some(first), Some(now)) = (first, now)
            && now >= first + FORGETS_AT_LEAST
        {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(FaultError::Skipped(format!(
                "node {node} was not written to for {GOES_ON_WITHIN:?}, so there was nothing to forget"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// As many as the cluster survives go and miss writes; the rest goes; one of the rest forgets; and it is
/// back first, together with those that lag.
async fn forget_among_the_lagging(
    active: &ActiveFaults,
    forgetful: NodeId,
    rng: &mut StdRng,
    change: impl FnOnce(&Path) -> Result<damage::Damage, FaultError>,
) -> Result<Injected, FaultError> {
    let dir = data_dir(active, forgetful)?;
    let mut others = active.choose(Target::All, rng).await?;
    others.retain(|node| *node != forgetful);
    let survives = (active.ids().len() - 1) / 2;
    if others.len() < survives + 1 {
        return Err(FaultError::Skipped(
            "too few nodes are free to lag behind".into(),
        ));
    }
    let first = rng.random_range(0..others.len());
    others.rotate_left(first);
    let rest = others.split_off(survives);
    let lagging = others;
    let victim = Damaged::before(active, forgetful).await;
    active.kill(&lagging).await?;
    sleep(WRITES_FOR).await;
    if let Err(error) = active.kill(&rest).await {
        active.start(&lagging).await?;
        return Err(error);
    }
    let done = forget(active, forgetful, &dir, change, async || {
        active.start(&lagging).await?;
        active.start(&[forgetful]).await
    })
    .await;
    let done = match done {
        // Without the rest there is no quorum that could give it a new id, so it must stay out for now.
        Ok(done) => match stays_out(active, forgetful).await {
            Ok(Some(_)) => Ok(done),
            Ok(None) => Err(victim.has_kept_its_id(active, &done.to_string())),
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    };
    active.start(&rest).await?;
    follow(active, &victim, done?).await
}

/// Takes a node down, changes its files, and has it started by `start`, whatever came of the change.
async fn forget(
    active: &ActiveFaults,
    node: NodeId,
    dir: &Path,
    change: impl FnOnce(&Path) -> Result<damage::Damage, FaultError>,
    start: impl AsyncFnOnce() -> Result<(), FaultError>,
) -> Result<damage::Damage, FaultError> {
    let killed = active.kill(&[node]).await;
    let changed = match killed {
        Ok(()) => {
            let changed = change(dir);
            // It may refuse to come back, which is right.
            active.may_end(node).await;
            let told = active.cluster().files_changed(node).await;
            told.and(changed)
        }
        Err(error) => Err(error),
    };
    start().await?;
    changed
}

/// Waits until the node has healed or stays out for good.
async fn follow(
    active: &ActiveFaults,
    victim: &Damaged,
    done: damage::Damage,
) -> Result<Injected, FaultError> {
    match victim.fate(active, Instant::now(), None).await? {
        Fate::SameId => Err(victim.has_kept_its_id(active, &done.to_string())),
        fate => {
            let detail = format!("node {}: {done}; {fate}", victim.node);
            Ok(Injected::new(vec![victim.node], detail, Healing::None))
        }
    }
}
