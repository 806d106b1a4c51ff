//! `restore --undelete`: restores the keys that one revision deleted, and keeps all later writes.
//!
//! ```text
//!   changes after --at ─▶ the deletion, at revision D ─▶ the keys at D - 1 ─▶ put each one that is still missing
//! ```
//!
//! Each put requires that the key is missing, so the command is safe with concurrent writers, and safe to repeat.

use std::{
    collections::HashMap,
    io,
    time::{Duration, Instant},
};

use futures_util::TryStreamExt;
use holdfast_backup::{
    Error,
    archive::{At, Deletion, History},
    format::Part,
    limits::CHUNK_BYTES,
};
use holdfast_client::{Client, Compare, ErrorKind, KeyValue, Put};
use serde_json::json;

use super::load;
use crate::{
    exit::{Code, Failure, warn},
    output::{Format, Screen},
};

/// The longest wait for the archive to reach the current revision. The archive is normally one second behind.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Keys in one transaction. Servers accept 128 operations by default.
const TXN_KEYS_MAX: usize = 64;

pub async fn run(
    client: &Client,
    history: &History,
    prefix: &[u8],
    at: At,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let failed = |error: Error| Failure::Io(io::Error::other(error));
    let header = client.get("\0").count_only().await?.header;
    let present = header.map_or(0, |header| header.revision);
    until_archived(history, present).await.map_err(failed)?;
    let after = match history.point(at).await {
        Err(Error::Missing(why)) => {
            let first = history.bases().await.map_err(failed)?.into_iter().next();
            let advice = first.map(|base| {
                let (id, revision) = (history.id(), base.through);
                format!(". --at {revision} searches history {id} from its start, and --history chooses another one")
            });
            return Err(Failure::Stopped(
                Code::Failed,
                why + &advice.unwrap_or_default(),
            ));
        }
        point => point.map_err(failed)?.revision(),
    };
    let deletion = history.deletion(prefix, after, matches!(at, At::Revision(_)));
    let Some(deletion) = deletion.await.map_err(failed)? else {
        return Err(Failure::Stopped(
            Code::Failed,
            format!(
                "the backup has no deletion under '{}' after revision {after}; give an earlier --at",
                prefix.escape_ascii()
            ),
        ));
    };
    let before = At::Revision(deletion.revision - 1);
    let (source, _) = load::check_point(history, before).await.map_err(failed)?;
    let mut writer = Writer {
        client,
        live_leases: HashMap::from([(0, true)]),
        written: 0,
        expired: 0,
    };
    let written = async {
        let mut parts = source.parts();
        while let Some(part) = parts.try_next().await.map_err(failed)? {
            if let Part::Records(mut records) = part {
                records
                    .keys
                    .retain(|kv| deletion.untouched.contains(&kv.key));
                writer.put_missing(records.keys).await?;
            }
        }
        Ok::<_, Failure>(())
    };
    if let Err(failure) = written.await {
        warn(failure);
        warn("some keys may still be missing; run the command again");
        return Ok(Code::EffectUnknown);
    }
    writer.report(&deletion, screen).map(|()| Code::Ok)
}

/// Waits until the archive has reached `revision`. Otherwise a recent deletion could be missed, and an earlier one
/// undone.
async fn until_archived(history: &History, revision: i64) -> Result<(), Error> {
    let deadline = Instant::now() + CATCH_UP_MAX;
    loop {
        let end = history.newest_object().await?.map_or(0, |it| it.through);
        if end >= revision {
            return Ok(());
        }
        if Instant::now() >= deadline {
            warn(format_args!(
                "warning: the backup ends at revision {end}, and the keyspace is at {revision}"
            ));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

struct Writer<'a> {
    client: &'a Client,
    /// Whether each lease still exists.
    live_leases: HashMap<i64, bool>,
    written: u64,
    /// The number of keys that were skipped because their lease has ended.
    expired: u64,
}

impl Writer<'_> {
    async fn put_missing(&mut self, keys: Vec<KeyValue>) -> Result<(), Failure> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for kv in keys {
            if !self.is_live(kv.lease).await? {
                self.expired += 1;
                continue;
            }
            let size = 2 * kv.key.len() + kv.value.len();
            if batch.len() == TXN_KEYS_MAX || bytes + size > CHUNK_BYTES {
                self.write(&std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            bytes += size;
            batch.push(kv);
        }
        self.write(&batch).await
    }

    async fn is_live(&mut self, lease: i64) -> Result<bool, Failure> {
        if let Some(is_live) = self.live_leases.get(&lease) {
            return Ok(*is_live);
        }
        let is_live = self.client.lease_time_to_live(lease).await?.granted_ttl > 0;
        self.live_leases.insert(lease, is_live);
        Ok(is_live)
    }

    /// Writes the missing keys in one transaction. Falls back to one transaction per key if a key exists, or if the
    /// batch exceeds the server's limits.
    async fn write(&mut self, batch: &[KeyValue]) -> Result<(), Failure> {
        if batch.len() > 1 {
            match self.write_if_all_missing(batch).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::TooManyOperations | ErrorKind::TooLarge
                    ) => {}
                Err(error) => return Err(error.into()),
            }
        }
        for one in batch.chunks(1) {
            self.write_if_all_missing(one).await?;
        }
        Ok(())
    }

    async fn write_if_all_missing(&mut self, keys: &[KeyValue]) -> holdfast_client::Result<bool> {
        let missing = |kv: &KeyValue| Compare::create_revision(kv.key.clone()).equal(0);
        let put = |kv: &KeyValue| Put::new(kv.key.clone(), kv.value.clone()).lease(kv.lease);
        let txn = self.client.txn().when(keys.iter().map(missing));
        let is_written = txn.and_then(keys.iter().map(put)).await?.succeeded;
        if is_written {
            self.written += keys.len() as u64;
        }
        Ok(is_written)
    }

    fn report(&self, deletion: &Deletion, screen: &mut Screen) -> Result<(), Failure> {
        let (revision, deleted) = (deletion.revision, deletion.count);
        let (written, expired) = (self.written, self.expired);
        let written_since = deleted.saturating_sub(written + expired);
        if screen.format == Format::Json {
            return screen.json(&json!({
                "deleted_at_revision": revision,
                "deleted": deleted,
                "put_back": written,
                "written_since": written_since,
                "lease_ended": expired,
            }));
        }
        screen.line(format!(
            "revision {revision} deleted {deleted} keys: {written} are back, {written_since} were written since, \
             {expired} had a lease that has ended"
        ))
    }
}
