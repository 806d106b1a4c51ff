//! The output of a run: history, results and report.
//!
//! ```text
//!  History ──┬───────────────────────────────▶ history.edn    for Knossos and Elle
//!            ├─▶ availability ─┐
//!  Findings ─┴─────────────────┴─▶ Results ──▶ results.json   for programs
//!                                     ├──────▶ junit.xml      for CI
//!                                     └──────▶ report.html    for people: one page, no network
//!  Results of many runs ──▶ Scoreboard ──────▶ terminal, Markdown, HTML, JSON
//! ```
//!
//! The [`Recorder`](crate::history::jsonl::Recorder) writes `history.jsonl` during the run. All other files can be
//! regenerated from that history and the checkers' findings.

pub mod availability;
pub mod compare;
pub(crate) mod coverage;
pub mod errors;
pub mod expected;
mod junit;
pub mod keyspaces;
pub mod leadership;
mod page;
pub mod pairs;
pub mod program;
pub mod progress;
pub mod report;
pub mod results;
mod run;
pub mod scoreboard;
pub mod story;
pub mod summary;

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
};

pub use results::{Results, Run};

use crate::history::{History, edn, keyspace_name};

/// Writes `history.edn`, `results.json`, `junit.xml` and `report.html` into an existing directory, and overwrites older files. A run
/// with several keyspaces gets one EDN history per keyspace.
///
/// # Errors
///
/// A file cannot be written.
pub fn write_all(dir: &Path, history: &History, results: &Results) -> io::Result<()> {
    write_edn(history, &dir.join("history.edn"))?;
    results.write(&dir.join("results.json"))?;
    fs::write(dir.join("junit.xml"), junit::render(results))?;
    fs::write(dir.join("report.html"), report::render(history, results))
}

/// Writes a history in Jepsen's EDN format, and overwrites an older file. Jepsen's checkers do not support keyspaces,
/// so each keyspace that the run created goes to a separate file, named `FILE-KEYSPACE`.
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
