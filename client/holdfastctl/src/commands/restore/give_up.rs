//! `restore --give-up`: abandons an unfinished restore, and reports what remains of it.

use holdfast_restore::operation::give_up;
use serde_json::json;

use super::remote::Remote;
use crate::{
    args::Global,
    exit::{Code, Failure, warn},
    output::{Format, Screen},
};

pub(super) async fn run(global: &Global, id: u64, screen: &mut Screen) -> Result<Code, Failure> {
    let remote = Remote::connect(global).await?;
    let live = remote.live(|_| false).await?;
    let outcome = give_up(&remote, &live, id).await;
    let outcome = outcome.map_err(|why| Failure::Stopped(Code::Failed, why.to_string()))?;
    if outcome.is_unprotected {
        warn(
            "warning: authentication was on in the backup, and is still off. Add the users with --users-only, or run \
             `auth disable` to open the restored keyspaces to every client",
        );
    }
    let undo = outcome
        .can_be_undone
        .then(|| format!("holdfastctl restore --undo {id}"));
    if screen.format == Format::Json {
        screen.json(&json!({
            "restore_id": id,
            "restored": outcome.restored,
            "not_restored": outcome.not_restored,
            "dropped": outcome.dropped,
            "undo": undo,
        }))?;
        return Ok(Code::Ok);
    }
    screen.line(format!("restore {id} is given up"))?;
    for (what, names) in [
        ("restored", outcome.restored),
        ("not restored", outcome.not_restored),
        ("half loaded, and discarded", outcome.dropped),
    ] {
        if !names.is_empty() {
            screen.line(format!("{what}: {}", names.join(", ")))?;
        }
    }
    if let Some(undo) = undo {
        screen.line(format!("to undo the finished part, run: {undo}"))?;
    }
    Ok(Code::Ok)
}
