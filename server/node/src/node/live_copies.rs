//! Lets etcd's tools copy the data directory of a running node, and write that copy back over it. `kubeadm upgrade`
//! does both. It copies file by file, in the order of the names.
//!
//! ```text
//!   copies/MARK      for each mark that was copied: the boot, and the log's last segment at that time
//!   copy-mark.json   a random number. A copy reads it first, and the node then replaces it
//!   log/  state/     read later, so the copied state is never behind the copied log
//! ```
//!
//! - While a copy may be under way, the store deletes no file. So the copy finds all that it has listed.
//! - A mark is replaced before it is recorded. So a mark with a record proves that a copy was written back.
//! - That cuts the copy's last segment short, and leaves the later segments, which no longer follow it. A start moves
//!   them aside. It does so only if no program has started on the directory since, because they would be its writes.

mod file_events;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::Instant,
};

use holdfast_host::{Cause, disk_space::Space};
use holdfast_identity::{Boot, DataDir, read_json, write_json};
use holdfast_wal::Log;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::file_events::FileEvents;
use super::Inner;
use crate::limits;

const MARK: &str = "copy-mark.json";
const RECORDS: &str = "copies";
const FORMAT: u32 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    mark: u64,
}

impl Mark {
    fn name(self) -> String {
        format!("{:016x}", self.mark)
    }
}

/// Where the node was when a copy began.
#[derive(Serialize, Deserialize)]
struct Record {
    boot: Option<Boot>,
    last_segment: u64,
}

/// Reads a mark or a record. A damaged one counts as missing, so it never cuts the log.
fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    read_json(path, FORMAT).ok().flatten()
}

/// If a copy was written back over the directory, makes the log equal to that of the copy.
pub(super) fn finish_write_back(data: &DataDir) -> io::Result<()> {
    let Some(mark) = read::<Mark>(&data.path().join(MARK)) else {
        return Ok(());
    };
    let record = read::<Record>(&data.path().join(RECORDS).join(mark.name()));
    let Some(record) = record.filter(|it| it.boot == data.identity().boots.current()) else {
        return Ok(());
    };
    let aside = data
        .log_dir()
        .join(format!("set-aside-{:016x}", rand::random::<u64>()));
    tracing::warn!(
        later_log = %aside.display(),
        "a copy was written back over the data directory; the node continues from that copy, without the later writes"
    );
    Log::end_with_copy(&data.log_dir(), record.last_segment, &aside)
}

/// Starts a thread that notices copies until the node is dropped.
pub(super) fn watch(inner: &Arc<Inner>) -> io::Result<()> {
    let mut watcher = Watcher {
        events: FileEvents::new()?,
        dir: inner.context.data.path().to_owned(),
        node: Arc::downgrade(inner),
        keeping: None,
    };
    let mark = watcher.replace_mark()?;
    let thread = thread::Builder::new().name("live-copies".into());
    thread.spawn(move || watcher.run(mark)).map(drop)
}

struct Watcher {
    events: FileEvents,
    dir: PathBuf,
    node: Weak<Inner>,
    /// While the store keeps its files: when the last copy began, and the free bytes when the first one did.
    keeping: Option<(Instant, u64)>,
}

impl Watcher {
    fn run(&mut self, mut mark: Mark) {
        loop {
            let was_touched = self
                .events
                .wait(self.keeping.map(|_| limits::FILES_CHECKED_EVERY));
            let Some(node) = self.node.upgrade() else {
                return;
            };
            if was_touched {
                if read(&self.dir.join(MARK)).is_some_and(|found: Mark| found != mark) {
                    let why =
                        "a copy is being written over the data directory while the node is running";
                    return node.end(Cause::Other, why.to_owned());
                }
                if let Err(error) = self.begin_copy(&node, &mut mark) {
                    tracing::warn!(%error, "a copy of the data directory was not recorded");
                    // The old mark is still in place, unless the disk is failing. The node notices that elsewhere.
                    let _ = self.events.arm(&self.dir.join(MARK));
                }
            }
            let is_over = |(began, free): &mut (Instant, u64)| {
                began.elapsed() > limits::LIVE_COPY_TIME_MAX
                    || node.disk_space.is_short()
                    || free_bytes(&self.dir) < *free / 2
            };
            if self.keeping.take_if(is_over).is_some() {
                keep_files(&node, false);
            }
        }
    }

    fn begin_copy(&mut self, node: &Inner, mark: &mut Mark) -> io::Result<()> {
        keep_files(node, true);
        let free = self
            .keeping
            .map_or_else(|| free_bytes(&self.dir), |(_, free)| free);
        self.keeping = Some((Instant::now(), free));
        let Some(last_segment) = node.log.lock().as_ref().map(Log::last_segment) else {
            return Ok(());
        };
        let boot = node.context.data.identity().boots.current();
        let copied = std::mem::replace(mark, self.replace_mark()?);
        let records = self.dir.join(RECORDS);
        fs::create_dir_all(&records)?;
        let record = Record { boot, last_segment };
        write_json(&records, &copied.name(), &record).map_err(io::Error::other)?;
        forget_oldest(&records)
    }

    fn replace_mark(&self) -> io::Result<Mark> {
        let mark = Mark {
            mark: rand::random(),
        };
        write_json(&self.dir, MARK, &mark).map_err(io::Error::other)?;
        self.events.arm(&self.dir.join(MARK))?;
        Ok(mark)
    }
}

fn keep_files(node: &Inner, keeps: bool) {
    let database = node.database.lock().clone();
    if let Some(database) = database {
        database.keep_files(keeps);
    }
}

fn free_bytes(dir: &Path) -> u64 {
    Space::of(&dir.join("state")).map_or(0, |space| space.free)
}

fn forget_oldest(records: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in fs::read_dir(records)? {
        let entry = entry?;
        files.push((entry.metadata()?.modified()?, entry.path()));
    }
    files.sort();
    let mut oldest = files.iter().rev().skip(limits::LIVE_COPIES_MAX);
    oldest.try_for_each(|(_, path)| fs::remove_file(path))
}
