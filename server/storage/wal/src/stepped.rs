//! A log without a writer thread. A simulation decides when each batch reaches the disk.

use std::{io, path::Path, sync::Arc, time::Instant};

use crate::{Failure, Log, LogOptions, OpenError, files::Files, queue::Work, writer::Writer};

/// The writer of a log, driven by its caller. Dropping it is a power cut: all that it has not synced is lost.
pub struct SteppedWriter {
    log: Log,
    writer: Writer,
    batch: Work,
}

impl SteppedWriter {
    /// Opens or creates the log in `dir`.
    pub fn open(dir: &Path, options: LogOptions, files: Arc<dyn Files>) -> Result<Self, OpenError> {
        let (log, tail, _) = Log::recover(dir, options, files)?;
        log.start_preparing_segments(dir)?;
        Ok(Self {
            writer: Writer::new(log.shared.clone(), tail),
            batch: Work::default(),
            log,
        })
    }

    /// Returns the log whose commands this writer performs.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Moves the queued commands into the next batch. Returns whether that batch needs a sync.
    pub fn collect(&mut self) -> bool {
        let mut work = self.log.shared.queue.take(Some(Instant::now()));
        self.batch.commands.append(&mut work.commands);
        self.batch.lazy.append(&mut work.lazy);
        !self.batch.commands.is_empty()
    }

    /// Writes and syncs the collected batch, and calls its callbacks.
    pub fn sync(&mut self) -> io::Result<()> {
        let Work { commands, lazy, .. } = std::mem::take(&mut self.batch);
        let performed = self.writer.perform(commands, lazy);
        performed.map_err(|failure| failure.to_io())
    }
}

impl Drop for SteppedWriter {
    fn drop(&mut self) {
        crate::end_writing(&self.log.shared, &mut self.writer, &Failure::closed());
        self.log.close();
    }
}
