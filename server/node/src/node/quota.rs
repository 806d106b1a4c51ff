//! Gives the keyspace `default` the quota of `--default-bytes-max`.
//!
//! The quota belongs to the cluster, and an operator can alter it there. So the setting takes effect only when the
//! cluster is founded, and when it has changed since this node's last start. `quota.json` has the last value that the
//! node has processed.

use std::time::{Duration, Instant};

use holdfast_api::ServiceContext;
use holdfast_identity::{IdentityError, read_json, write_json};
use holdfast_keyspace::{ChangeError, Contents, DEFAULT, Registry};
use holdfast_proto::v1::Keyspace;
use serde::{Deserialize, Serialize};

use crate::limits;

const FILE: &str = "quota.json";
const FORMAT: u32 = 1;
/// Time between two attempts while the cluster has no quorum.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Serialize, Deserialize)]
struct Record {
    format: u32,
    /// The last processed value of `limits.default_bytes_max`. A founder stores 0 first, so that it still sets the
    /// quota after a crash.
    bytes_max: u64,
}

/// Returns whether the setting `wanted` replaces the cluster's quota. `last` is the value in the file.
fn replaces(wanted: u64, last: Option<u64>, quota: u64) -> bool {
    match last {
        // There is no `quota.json`: the node has joined later, or its cluster is older than the setting.
        None => false,
        // Another founder or a backup may have set a quota.
        Some(0) => quota == 0,
        Some(last) => last != wanted,
    }
}

/// Applies the configured quota once the cluster has a quorum. Must be called before the node first participates.
pub(super) fn apply(context: &ServiceContext) -> impl Future<Output = ()> {
    let is_new = !context.data.identity().took_part;
    async move {
        let wanted = context.config.limits.default_bytes_max;
        if wanted > 0
            && let Err(error) = apply_and_record(context, wanted, is_new).await
        {
            tracing::warn!(%error, "the configured quota may not be in force");
        }
    }
}

async fn apply_and_record(
    context: &ServiceContext,
    wanted: u64,
    is_new: bool,
) -> Result<(), IdentityError> {
    let dir = context.data.path();
    let record = |bytes_max| {
        let record = Record {
            format: FORMAT,
            bytes_max,
        };
        tokio::task::block_in_place(|| write_json(dir, FILE, &record))
    };
    let mut last = match read_json::<Record>(&dir.join(FILE), FORMAT) {
        // A damaged file counts as missing, and is written again.
        Err(error) if error.is_loss() => None,
        read => read?.map(|it| it.bytes_max),
    };
    let is_founder = context
        .registry
        .members
        .now()
        .founders
        .contains(&context.config.node.id);
    if is_founder && is_new {
        record(0)?;
        last = Some(0);
    } else if !is_founder {
        // Ignore a stored quota of 0. A founder that has lost its data also writes 0, before it rejoins with another
        // id.
        last = last.filter(|bytes_max| *bytes_max > 0);
    }
    // Wait while an initial restore blocks the clients, because the restore brings its own settings.
    while context.port.is_held() || attempt(&context.registry, wanted, last).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    record(wanted)
}

async fn attempt(registry: &Registry, wanted: u64, last: Option<u64>) -> Result<(), ChangeError> {
    let deadline = Instant::now() + limits::START_CATCH_UP_MAX;
    let contents = registry.read(deadline).await?;
    let Some(keyspace) = contents.keyspaces.get(DEFAULT) else {
        return Ok(());
    };
    let quota = keyspace.settings.as_ref().map_or(0, |it| it.bytes_max);
    if quota == wanted {
        return Ok(());
    }
    if !replaces(wanted, last, quota) {
        tracing::warn!(
            quota,
            "the cluster keeps its quota; to use the configured one, run `holdfastctl keyspace alter default \
             --bytes-max {wanted}`"
        );
        return Ok(());
    }
    let set = |_: &Contents, keyspace: &mut Keyspace| {
        keyspace.settings.get_or_insert_default().bytes_max = wanted;
        Ok(())
    };
    registry.alter(DEFAULT, set, deadline).await?;
    tracing::info!(bytes_max = wanted, "the keyspace default has a new quota");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::replaces;

    #[test]
    fn only_a_founding_or_a_changed_setting_replaces_the_quota() {
        assert!(replaces(8, Some(0), 0));
        assert!(replaces(8, Some(4), 6));
        assert!(!replaces(8, Some(0), 6), "a backup has a quota");
        assert!(!replaces(8, Some(8), 0), "an operator has lifted it");
        assert!(!replaces(8, None, 0), "the node joins");
    }
}
