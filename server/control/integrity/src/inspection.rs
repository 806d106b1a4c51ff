//! Writes the state of a quarantined replica as text, one record per line, before the state is replaced.
//!
//! The copy begins at the range that differs and wraps around. So a copy that is truncated at its size limit still
//! contains that range.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    ops::ControlFlow,
    path::Path,
};

use bytes::Bytes;
use holdfast_mvcc::{
    Limits, StateMachine,
    digest::{self, KeyRange, Point},
};
use holdfast_proto::peer::QuarantineRequest;
use holdfast_store::state::StateStore;

use crate::limits;

/// Writes the replica's state to `path`, and removes the oldest copies in the same directory.
pub(crate) fn write_copy(
    path: &Path,
    keyspace: &str,
    order: &QuarantineRequest,
    store: &StateStore,
) -> io::Result<()> {
    let mut out = BufWriter::new(File::create(path)?);
    remove_old_copies(path)?;
    let view = store.view();
    let machine = StateMachine::load(&view, Limits::default()).map_err(io::Error::other)?;
    let (index, revisions) = (store.applied_index(), machine.revisions());
    writeln!(out, "# The replica of {keyspace:?}: {}", order.reason)?;
    writeln!(
        out,
        "# Applied index {index}, revision {}, compacted to {}",
        revisions.current, revisions.compact
    )?;
    let (start, none) = (order.start.clone(), Bytes::new());
    let wrapped = (!start.is_empty()).then(|| (none.clone(), start.clone()));
    let mut bytes = 0;
    for (start, end) in [(start, none)].into_iter().chain(wrapped) {
        let mut written = Ok(());
        let write = |line: String| {
            bytes += line.len() + 1;
            if bytes <= limits::COPY_BYTES_MAX {
                written = writeln!(out, "{line}");
            }
            if bytes <= limits::COPY_BYTES_MAX && written.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let (point, range) = (
            Point {
                index,
                revisions,
                published: revisions.current,
            },
            KeyRange { start, end },
        );
        digest::dump(&view, point, &range, write).map_err(io::Error::other)?;
        written?;
    }
    if bytes > limits::COPY_BYTES_MAX {
        writeln!(out, "# The rest is left out, because the copy is too large")?;
    }
    out.into_inner()?.sync_all()
}

fn remove_old_copies(newest: &Path) -> io::Result<()> {
    let mut copies = Vec::new();
    for file in fs::read_dir(newest.parent().expect("a copy is in a directory"))? {
        let file = file?;
        let path = file.path();
        if path != newest && path.extension() == newest.extension() {
            copies.push((file.metadata()?.modified()?, path));
        }
    }
    copies.sort_unstable();
    let mut old = copies.iter().rev().skip(limits::COPIES_MAX - 1);
    old.try_for_each(|(_, path)| fs::remove_file(path))
}
