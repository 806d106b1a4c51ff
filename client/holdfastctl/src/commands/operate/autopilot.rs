//! The `autopilot` commands: `pause`, `resume` and `status`.

use std::time::Duration;

use clap::Subcommand;
use holdfast_client::Client;
use serde_json::json;

use super::{
    feature::{Features, is_unsupported},
    waiting::whole_time,
};
use crate::{
    args::duration,
    exit::{Code, Failure, warn},
    output::{Format, Screen, id},
};

pub const EXAMPLES: &str = "Examples:
  holdfastctl autopilot pause --for 30m
  holdfastctl autopilot status
  holdfastctl autopilot resume";

#[derive(Clone, Copy, Debug, Subcommand)]
pub enum AutopilotCommand {
    /// Stop automatic actions for some time
    Pause {
        /// The length of the pause, from now (units: s, m, h, d)
        #[arg(long = "for", value_parser = duration, value_name = "TIME")]
        time: Duration,
    },
    /// End a pause
    Resume,
    /// Show whether automatic actions are paused
    Status,
}

pub async fn run(
    client: &Client,
    command: AutopilotCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let paused_for_ms = match command {
        AutopilotCommand::Pause { time } => {
            client.admin().pause_autopilot(time).await?;
            warn_of_older_nodes(client).await;
            (time.as_millis() as u64).max(1)
        }
        AutopilotCommand::Resume => client.admin().resume_autopilot().await.map(|()| 0)?,
        AutopilotCommand::Status => client.admin().node_list().await?.paused_for_ms,
    };
    if screen.format == Format::Json {
        screen.json(&json!({ "is_paused": paused_for_ms > 0, "paused_for_ms": paused_for_ms }))?;
    } else {
        let note = pause_note(paused_for_ms);
        screen.line(note.as_deref().unwrap_or("the autopilot is running"))?;
    }
    Ok(Code::Ok)
}

async fn warn_of_older_nodes(client: &Client) {
    let nodes = client.admin().nodes().await.unwrap_or_default();
    let quick = client.with_timeout(Duration::from_secs(1));
    for (node, answer) in Features::ask(&quick, &nodes).await.0 {
        if answer.is_err_and(|error| is_unsupported(&error)) {
            warn(format_args!(
                "warning: node {} runs an older version, and ignores the pause while it leads `system`",
                id(node)
            ));
        }
    }
}

/// Returns the note that commands print while the autopilot is paused, or `None` if it is running.
pub fn pause_note(paused_for_ms: u64) -> Option<String> {
    let left = whole_time(Duration::from_secs(paused_for_ms.div_ceil(1_000)));
    (paused_for_ms > 0).then(|| {
        format!("the autopilot is paused for another {left}; `holdfastctl autopilot resume` ends the pause")
    })
}
