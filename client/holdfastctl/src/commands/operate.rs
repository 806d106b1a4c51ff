//! The commands that operate a cluster: its nodes, upgrades, incidents, objectives and automatic actions.
//!
//! ```text
//!   node, feature ─▶ one request records the change ─▶ waiting: poll, show progress, time out
//!   upgrade check, rolling-restart ─▶ readiness: can the cluster spare a node?
//! ```
//!
//! The cluster carries out a change by itself, so an interrupted command leaves nothing half done. Results go to
//! standard output, and progress to standard error.

mod autopilot;
mod canary;
mod differences;
mod drills;
mod events;
mod feature;
mod incident;
mod markdown;
mod metrics;
mod node;
mod notes;
mod readiness;
mod rolling_restart;
mod slo;
mod start_command;
mod switch;
mod upgrade;
mod waiting;

pub(super) use self::feature::is_unsupported;
use clap::Subcommand;
use holdfast_client::Client;

pub(super) use self::{
    node::forced_losses,
    start_command::StartCommand,
    {notes::Notes, start_command::quote},
};
use crate::{
    args::Global,
    exit::{Code, Failure},
    output::Screen,
};

#[derive(Debug, Subcommand)]
pub enum OperateCommand {
    /// List, add, drain, remove and replace nodes
    #[command(subcommand, after_help = node::EXAMPLES)]
    Node(node::NodeCommand),
    /// Show what happened in the cluster, and why
    #[command(after_help = events::EXAMPLES)]
    Events(events::EventsArgs),
    /// Show incidents: what failed, how clients were affected, and how the cluster recovered
    #[command(subcommand, after_help = incident::EXAMPLES)]
    Incident(incident::IncidentCommand),
    /// Show the error budgets and burn rates of keyspaces
    ///
    /// At a burn rate of 1, an error budget lasts exactly its period. An exhausted budget blocks drills and rolling
    /// restarts.
    #[command(after_help = slo::EXAMPLES)]
    Slo(slo::SloArgs),
    /// Show when each keyspace was last drilled, and with what result
    #[command(after_help = drills::EXAMPLES)]
    Drills(drills::DrillsArgs),
    /// Pause and resume the automatic actions of the cluster
    ///
    /// During a pause, no replica or leader is moved, drains and removals wait, and no node rejoins after it has lost
    /// its data. Elections and quarantines continue.
    #[command(subcommand, after_help = autopilot::EXAMPLES)]
    Autopilot(autopilot::AutopilotCommand),
    /// Check whether the cluster is ready for an upgrade
    #[command(subcommand, after_help = upgrade::EXAMPLES)]
    Upgrade(upgrade::UpgradeCommand),
    /// Restart all nodes, one at a time, with a command that you provide
    ///
    /// Nodes are restarted zone by zone. Before each restart, holdfastctl checks that all nodes are healthy and that
    /// the cluster tolerates the loss of one. Afterwards it waits until the node has restarted and caught up. It stops
    /// at the first problem. A node that is down or sick goes first.
    ///
    /// The first node is a canary. It serves and leads for a while, and is judged by what its clients get, by its crashes
    /// and quarantines, and by a comparison of its data with the unchanged replicas.
    #[command(after_help = rolling_restart::EXAMPLES)]
    RollingRestart(rolling_restart::RollingRestartArgs),
    /// Turn an optional mechanism off or on, without a restart
    ///
    /// Use this if you suspect a fault in a mechanism. The cluster gives the same answers without it, but more slowly.
    #[command(subcommand, after_help = switch::EXAMPLES)]
    Switch(switch::SwitchCommand),
    /// List and enable the features that are available after an upgrade
    #[command(subcommand, after_help = feature::EXAMPLES)]
    Feature(feature::FeatureCommand),
}

impl OperateCommand {
    pub fn is_check(&self) -> bool {
        matches!(
            self,
            Self::Upgrade(_) | Self::Slo(slo::SloArgs { check: true, .. })
        )
    }

    pub async fn run(
        self,
        client: &Client,
        global: &Global,
        screen: &mut Screen,
    ) -> Result<Code, Failure> {
        match self {
            Self::Node(command) => node::run(client, command, screen).await,
            Self::Events(args) => events::run(client, &args, screen).await,
            Self::Incident(command) => incident::run(client, command, screen).await,
            Self::Slo(args) => slo::run(client, &args, screen).await,
            Self::Drills(args) => drills::run(client, &args, screen).await,
            Self::Autopilot(command) => autopilot::run(client, command, screen).await,
            Self::Upgrade(command) => upgrade::run(client, command, screen).await,
            Self::RollingRestart(args) => {
                rolling_restart::run(client, &global.dialer()?, &args, screen).await
            }
            Self::Switch(command) => switch::run(client, command, screen).await,
            Self::Feature(command) => feature::run(client, command, screen).await,
        }
    }
}
