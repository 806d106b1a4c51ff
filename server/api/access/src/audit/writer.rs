//! The thread that writes audit lines, and the rotation of their file.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use holdfast_config::AuditConfig;
use parking_lot::{Condvar, Mutex};

use crate::limits;

/// How long a stopping node waits for a write to the audit file that hangs.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Queue {
    /// Complete lines that are not written yet.
    bytes: Vec<u8>,
    dropped: u64,
    is_writing: bool,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

/// Queues audit lines without blocking. Its thread ends when the writer is dropped.
pub(super) struct Writer(Arc<Shared>);

impl Writer {
    pub(super) fn start(config: &AuditConfig) -> io::Result<Self> {
        let output: Box<dyn Write + Send> = if config.is_standard_output() {
            Box::new(io::stdout())
        } else {
            Box::new(RotatingFile {
                file: open(&config.to)?,
                path: config.to.clone(),
                bytes_max: config.file_bytes_max,
                kept: config.files_kept,
            })
        };
        let shared = Arc::new(Shared::default());
        let thread = std::thread::Builder::new().name("audit".to_owned());
        let of_thread = shared.clone();
        thread.spawn(move || write_all(&of_thread, output))?;
        Ok(Self(shared))
    }

    pub(super) fn send(&self, line: Vec<u8>) {
        let mut queue = self.0.queue.lock();
        if queue.bytes.len() + line.len() >= limits::AUDIT_QUEUE_BYTES_MAX {
            queue.dropped += 1;
            return;
        }
        queue.bytes.extend(line);
        queue.bytes.push(b'\n');
        self.0.changed.notify_all();
    }

    pub(super) fn dropped(&self) -> u64 {
        self.0.queue.lock().dropped
    }

    pub(super) fn flush(&self) {
        let is_busy = |queue: &mut Queue| queue.is_writing || !queue.bytes.is_empty();
        (self.0.changed).wait_while_for(&mut self.0.queue.lock(), is_busy, FLUSH_WAIT_MAX);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.queue.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

fn write_all(shared: &Shared, mut output: Box<dyn Write + Send>) {
    let (mut reported, mut has_failed) = (0, false);
    let mut queue = shared.queue.lock();
    loop {
        let is_idle = |queue: &mut Queue| queue.bytes.is_empty() && !queue.is_closed;
        shared.changed.wait_while(&mut queue, is_idle);
        if queue.bytes.is_empty() {
            return;
        }
        let (mut bytes, dropped) = (std::mem::take(&mut queue.bytes), queue.dropped);
        queue.is_writing = true;
        drop(queue);
        let lines = bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
        if has_failed {
            // The failed write may have left half a line.
            bytes.insert(0, b'\n');
        }
        if dropped > reported {
            let line = serde_json::json!({ "time": super::now(), "dropped": dropped - reported });
            bytes.extend(format!("{line}\n").as_bytes());
        }
        let written = output.write_all(&bytes).and_then(|()| output.flush());
        if let (Err(error), false) = (&written, has_failed) {
            tracing::error!(%error, "the audit log cannot be written; its lines are dropped");
        }
        has_failed = written.is_err();
        queue = shared.queue.lock();
        if has_failed {
            queue.dropped += lines;
        } else {
            reported = dropped;
        }
        queue.is_writing = false;
        shared.changed.notify_all();
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
}

/// A file that is rotated by size. `PATH` is the newest file, and `PATH.1` the one before it. No line is split.
struct RotatingFile {
    file: File,
    path: PathBuf,
    bytes_max: u64,
    kept: u32,
}

impl RotatingFile {
    fn older(&self, age: u32) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        if age > 0 {
            name.push(format!(".{age}"));
        }
        name.into()
    }

    fn rotate(&mut self) -> io::Result<()> {
        for age in (0..self.kept).rev() {
            match fs::rename(self.older(age), self.older(age + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.file = open(&self.path)?;
        Ok(())
    }
}

impl Write for RotatingFile {
    /// Writes the whole lines that fit. A pipe or a device has no length, so it is never rotated.
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let length = self.file.metadata()?.len();
        let space_left =
            usize::try_from(self.bytes_max.saturating_sub(length)).unwrap_or(usize::MAX);
        let is_end = |byte: &u8| *byte == b'\n';
        let end = match lines[..lines.len().min(space_left)]
            .iter()
            .rposition(is_end)
        {
            Some(last) => last + 1,
            None if length == 0 => lines
                .iter()
                .position(is_end)
                .map_or(lines.len(), |last| last + 1),
            None => {
                self.rotate()?;
                return self.write(lines);
            }
        };
        self.file.write_all(&lines[..end]).map(|()| end)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
