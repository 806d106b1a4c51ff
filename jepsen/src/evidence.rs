//! What a run leaves behind for readers: history, results, report.
//!
//! ```text
//!  History ──┬───────────────────────────────▶ history.edn    for Knossos and Elle
//!            ├─▶ availability ─┐
//!  Findings ─┴─────────────────┴─▶ Results ──▶ results.json   for programs
//!                                     └──────▶ report.html    for people: one page, no network
//!  Results of many runs ──▶ Scoreboard ──────▶ terminal, Markdown, HTML, JSON
//! ```
//!
//! `history.jsonl` is written by the [`Recorder`](crate::history::jsonl::Recorder) while the run
//! goes on; everything here can be made again from it and the findings.

pub mod availability;
pub mod compare;
pub(crate) mod coverage;
pub mod errors;
pub mod expected;
pub mod keyspaces;
pub mod leadership;
mod page;
pub mod progress;
pub mod report;
pub mod results;
mod run;
pub mod scoreboard;
pub(crate) mod span;
pub mod story;
pub mod summary;

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
};

pub use results::{Results, Run};

use crate::history::{History, edn, keyspace_name};

/// Writes `history.edn`, `results.json` and `report.html` into a directory that exists, over those
/// that are there. Of several keyspaces each has a history of its own.
///
/// # Errors
///
/// A file cannot be written.
pub fn write_all(dir: &Path, history: &History, results: &Results) -> io::Result<()> {
    write_edn(history, &dir.join("history.edn"))?;
    results.write(&dir.join("results.json"))?;
    fs::write(dir.join("report.html"), report::render(history, results))
}

/// Writes a history in Jepsen's form, over the file that is there. That of each keyspace that a run has made goes to a file
/// of its own, with the name of the keyspace behind that of the file: Jepsen's checkers know no keyspaces.
///
/// # Errors
///
/// A file cannot be written.
pub fn write_edn(history: &History, file: &Path) -> io::Result<()> {
    let made = history.keyspaces().into_iter().filter(|id| *id != 0);
    let mut made = made.peekable();
    if made.peek().is_none() {
        return write_one_edn(history, file);
    }
    for keyspace in made {
        let stem = file.file_stem().unwrap_or_default().to_string_lossy();
        let mut named = file.with_file_name(format!("{stem}-{}", keyspace_name(keyspace)));
        if let Some(extension) = file.extension() {
            named.set_extension(extension);
        }
        write_one_edn(&history.of_keyspace(keyspace), &named)?;
    }
    Ok(())
}

fn write_one_edn(history: &History, file: &Path) -> io::Result<()> {
    let mut out = BufWriter::new(File::create(file)?);
    edn::write(history, &mut out)?;
    out.flush()
}
