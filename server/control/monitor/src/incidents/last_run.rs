//! The file `last-run`, from which a starting node learns when it stopped and what it had seen by then.
//!
//! The file's modification time is the last time at which the node ran. Its contents are a CRC32C and a [`LastRun`] with
//! the observations that may be missing from `system`. It is never synced, so it costs requests nothing. A missing or
//! damaged file only makes an incident less complete.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::Path,
    sync::atomic::Ordering::Relaxed,
    time::{SystemTime, UNIX_EPOCH},
};

use holdfast_keyspace::events::wall_clock_ms;
use holdfast_proto::registry::LastRun;
use prost::Message;
use tokio::task::spawn_blocking;

use super::grouping;
use crate::{Monitor, limits};

const FILE: &str = "last-run";
const NEXT_FILE: &str = "last-run.next";

/// The end of the previous process of this node.
pub(crate) struct Restart {
    pub stopped_at_ms: u64,
    /// The keyspaces that lacked a quorum then, each with the start of its outage.
    pub without_quorum: BTreeMap<String, u64>,
}

/// Returns the contents and the modification time of the file, or `None` if it is missing or damaged.
fn read(dir: &Path) -> Option<(LastRun, u64)> {
    let path = dir.join(FILE);
    let modified = fs::metadata(&path).ok()?.modified().ok()?;
    let modified_ms = modified.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
    let bytes = fs::read(path).ok()?;
    let (checksum, message) = bytes.split_first_chunk()?;
    if u32::from_le_bytes(*checksum) != crc32c::crc32c(message) {
        return None;
    }
    Some((LastRun::decode(message).ok()?, modified_ms))
}

/// Sets the modification time of the file to now. Replaces its contents first, if any are given.
fn write(dir: &Path, contents: Option<LastRun>) -> io::Result<()> {
    let replaced = contents.map_or(Ok(()), |contents| {
        let message = contents.encode_to_vec();
        let checksum = crc32c::crc32c(&message).to_le_bytes();
        fs::write(dir.join(NEXT_FILE), [&checksum[..], &message].concat())?;
        fs::rename(dir.join(NEXT_FILE), dir.join(FILE))
    });
    // Setting the time needs no space, so it also works on a full disk.
    File::open(dir.join(FILE))?.set_modified(SystemTime::now())?;
    replaced
}

impl Monitor {
    /// Queues the observations of the previous process. Returns `None` at the first start of this member.
    pub(crate) async fn load_last_run(&self) -> Option<Restart> {
        let dir = self.sources.data_dir.clone();
        let (last_run, modified_ms) = spawn_blocking(move || read(&dir)).await.ok()??;
        if last_run.node_id != self.sources.node {
            return None;
        }
        // The node stopped between two updates of the file, so assume the midpoint.
        let stopped_at_ms = modified_ms + limits::SAMPLE_INTERVAL.as_millis() as u64 / 2;
        let stopped_at_ms = stopped_at_ms.min(wall_clock_ms());
        let mut without_quorum = BTreeMap::new();
        for mut observation in last_run.observations {
            if observation.ended_at_ms == 0 {
                let outages = observation.outages.iter();
                let ongoing = outages.filter(|it| it.lacked_quorum && it.duration_ms.is_none());
                without_quorum.extend(ongoing.map(|it| (it.keyspace.clone(), it.began_at_ms)));
                observation.written_at_ms = stopped_at_ms;
                grouping::abandon(&mut observation);
            }
            self.incidents.queue(observation);
        }
        Some(Restart {
            stopped_at_ms,
            without_quorum,
        })
    }

    /// Keeps the file current. It has its own loop, because writes to `system` wait while there is no quorum.
    pub(crate) async fn save_last_run(&self) {
        let mut must_rewrite = true;
        loop {
            tokio::time::sleep(limits::SAMPLE_INTERVAL).await;
            self.incidents.queue_open();
            must_rewrite |= self.incidents.is_unsaved.swap(false, Relaxed);
            let contents = must_rewrite.then(|| LastRun {
                node_id: self.sources.node,
                observations: self.own_observations().into_values().collect(),
            });
            let dir = self.sources.data_dir.clone();
            let written = spawn_blocking(move || write(&dir, contents)).await;
            must_rewrite = !matches!(written, Ok(Ok(())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_back_unless_it_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, path) = (dir.path(), dir.path().join(FILE));
        assert!(read(dir).is_none() && write(dir, None).is_err());
        let contents = LastRun {
            node_id: 7,
            observations: vec![Default::default()],
        };
        write(dir, Some(contents.clone())).unwrap();
        File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        assert_eq!(read(dir), Some((contents.clone(), 0)));
        let before_ms = wall_clock_ms();
        write(dir, None).unwrap();
        assert!(read(dir).is_some_and(|(read, at_ms)| read == contents && at_ms >= before_ms));

        let bytes = fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &bytes[..at]] {
                fs::write(&path, damaged).unwrap();
                assert_eq!(read(dir), None, "{damaged:?}");
            }
        }
    }
}
