//! The thread that monitors free disk space.
//!
//! It reads the free space of the file systems of the log and the state, and reports it to
//! [`holdfast_host::disk_space::DiskSpace`]. It logs when space runs out or returns. It has its own thread, because
//! a network file system may block it.

use std::{
    path::PathBuf,
    sync::{Arc, Weak},
    thread,
};

use holdfast_config::quantity::format_bytes;
use holdfast_host::disk_space::{Space, SpaceChange};
use holdfast_store::state::Database;

use super::Inner;
use crate::limits;

/// Starts a thread that checks the free disk space until the node is dropped.
pub(super) fn watch(inner: &Arc<Inner>) {
    let data = inner.context.data.path();
    let dirs = [data.join("log"), data.join("state")];
    let weak = Arc::downgrade(inner);
    let spawned = thread::Builder::new()
        .name("disk-space".into())
        .spawn(move || run(&weak, &dirs));
    if let Err(error) = spawned {
        tracing::error!(%error, "free disk space is not monitored; make sure that the disk does not become full");
    }
}

fn run(inner: &Weak<Inner>, dirs: &[PathBuf; 2]) {
    while let Some(inner) = inner.upgrade() {
        check(&inner, dirs);
        drop(inner);
        thread::sleep(limits::DISK_SPACE_CHECKED_EVERY);
    }
}

fn check(inner: &Inner, dirs: &[PathBuf; 2]) {
    // Skip a directory that does not exist yet, or whose file system reports no free space figure.
    let spaces: Vec<Space> = dirs.iter().filter_map(|dir| Space::of(dir).ok()).collect();
    let database = inner.database.lock().clone();
    let table_bytes = database.as_ref().map_or(0, Database::table_bytes);
    let change = inner.disk_space.record_measurement(&spaces, table_bytes);
    if inner.disk_space.is_tight(table_bytes) {
        database.iter().for_each(Database::flush_soon);
    }
    let free = spaces.iter().map(|s| s.free).min().unwrap_or(0);
    let reserve = spaces
        .iter()
        .map(|s| inner.disk_space.reserve(s.total))
        .max();
    match change {
        Some(SpaceChange::Short) => {
            if let Some(log) = &*inner.log.lock() {
                log.keep_free_segments(0);
            }
            tracing::warn!(
                dir = %inner.context.data.path().display(),
                free = format_bytes(free),
                reserve = format_bytes(reserve.unwrap_or(0)),
                "the disk is nearly full: unless enough other nodes have space, writes that grow the data are \
                 refused (etcdserver: mvcc: database space exceeded). Free some disk space, or delete keys and \
                 compact; the node recovers by itself"
            );
        }
        Some(SpaceChange::Enough) => {
            if let Some(log) = &*inner.log.lock() {
                log.keep_free_segments(limits::LOG_FREE_SEGMENTS_MAX);
            }
            tracing::info!(
                free = format_bytes(free),
                "the disk has enough free space again"
            );
        }
        None => {}
    }
}
