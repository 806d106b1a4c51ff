//! `holdfast-jepsen heal`: undoes the faults that a killed harness left behind, using the [`journal`] in each run's
//! directory.
//!
//! - The faults of a run that is still in progress are not touched.
//! - A node that answers is not started again. A process is killed only if it is the recorded one, and not a later
//!   process with the same id.
//! - Each repair is recorded in the journal, so a second `heal` does nothing.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{existing::Command, netns},
    journal::{self, Identity, JOURNAL, Journal, Open, Remedy},
};

/// How many directory levels are searched for journals. A suite has one level for scenarios and one for seeds.
const DEPTH_MAX: usize = 3;
/// Timeout of a status request to a node.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// How long a repaired node may take to answer again.
const COMES_BACK_WITHIN: Duration = Duration::from_secs(30);
/// How long a process may take to exit after SIGKILL.
const ENDS_WITHIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The outcome of `heal`, as messages for the user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Healed {
    /// One message for each fault that was undone.
    pub mended: Vec<String>,
    /// One message for each fault that remains, with the reason.
    pub left: Vec<String>,
}

/// Undoes the open faults in all journals in and below `dir`. Also removes the network namespaces of harness processes
/// that no longer exist.
///
/// # Errors
///
/// A journal cannot be read.
pub async fn heal(dir: &Path) -> io::Result<Healed> {
    let mut healed = Healed::default();
    for dir in journals(dir, DEPTH_MAX)? {
        heal_one(&dir, &mut healed).await?;
    }
    match netns::take_away_left() {
        Ok(names) => {
            let taken = names.iter().map(|name| format!("network {name}: removed"));
            healed.mended.extend(taken);
        }
        Err(error) => healed.left.push(format!(
            "cannot remove the networks of an earlier run: {error}"
        )),
    }
    Ok(healed)
}

/// Returns the directories in and below `dir` that contain a journal, parents first.
fn journals(dir: &Path, depth: usize) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if dir.join(JOURNAL).is_file() {
        found.push(dir.to_owned());
    }
    if depth == 0 {
        return Ok(found);
    }
    let mut below = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // Skip the data directories of nodes. They are large and contain no journal.
        let stored = entry.file_name().to_string_lossy().starts_with("node-");
        if entry.file_type()?.is_dir() && !stored {
            below.push(entry.path());
        }
    }
    below.sort();
    for dir in below {
        found.extend(journals(&dir, depth - 1)?);
    }
    Ok(found)
}

async fn heal_one(dir: &Path, healed: &mut Healed) -> io::Result<()> {
    let left = journal::read(dir)?;
    let Some(left) = left.filter(|left| !left.open.is_empty()) else {
        return Ok(());
    };
    if let Some(harness) = left.harness.filter(Identity::can_act) {
        healed.left.push(format!(
            "{}: the run goes on as process {}; interrupt it, and it heals by itself",
            dir.display(),
            harness.pid
        ));
        return Ok(());
    }
    let journal = Journal::open(dir)?;
    // Undo the faults in reverse order of injection.
    for open in left.open.iter().rev() {
        match mend(open).await {
            Ok(how) => {
                journal.mended(open.id);
                healed.mended.push(format!("{}: {how}", open.what));
            }
            Err(why) => healed.left.push(format!("{}: {why}", open.what)),
        }
    }
    Ok(())
}

/// Undoes one journaled fault. Returns a description of the repair, or the reason why it failed.
pub(crate) async fn mend(open: &Open) -> Result<String, String> {
    match &open.remedy {
        Remedy::Command {
            node,
            name,
            script,
            within_seconds,
            direct,
        } => {
            let is_start = name == "start";
            if is_start && answers(direct).await {
                return Ok("it answers already".to_owned());
            }
            let command = Command {
                node: *node,
                what: format!("`{name}` of node {node}"),
                name: "",
                script: script.clone(),
                within: Duration::try_from_secs_f64(*within_seconds).unwrap_or(ENDS_WITHIN),
            };
            command.run().await.map_err(|error| error.to_string())?;
            comes_back(direct)
                .await
                .map(|()| format!("mended by `{name}`, and it answers"))
                .map_err(|()| {
                    format!(
                        "`{name}` succeeded, but the node does not answer at {direct} within \
                         {COMES_BACK_WITHIN:?}"
                    )
                })
        }
        Remedy::End { process, .. } => {
            if !process.runs() {
                return Ok("it has ended".to_owned());
            }
            process.kill().map_err(|error| error.to_string())?;
            let deadline = Instant::now() + ENDS_WITHIN;
            while process.runs() {
                if Instant::now() >= deadline {
                    return Err(format!("it is still running {ENDS_WITHIN:?} after SIGKILL"));
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok("killed".to_owned())
        }
    }
}

async fn comes_back(direct: &str) -> Result<(), ()> {
    let deadline = Instant::now() + COMES_BACK_WITHIN;
    while !answers(direct).await {
        if Instant::now() >= deadline {
            return Err(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns true if the node answers a status request.
async fn answers(direct: &str) -> bool {
    let client = crate::tls::client()
        .endpoints([direct])
        .discover(false)
        .timeout(ANSWERS_WITHIN)
        .connect_lazy();
    let Ok(client) = client else { return false };
    matches!(
        timeout(ANSWERS_WITHIN, client.admin().status(direct)).await,
        Ok(Ok(_))
    )
}
