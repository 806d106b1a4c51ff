//! `holdfast dev`: a cluster of three zones on this machine, as three processes, or of more.
//!
//! It exists so that the first minute with Holdfast shows the real thing: real processes with real
//! fsync, which can really be killed. The nodes are the running program (`holdfast start`), told apart
//! only by their flags, so nothing here is a mode of its own.
//!
//! ```text
//! holdfast dev ──▶ claim      data directory (lock), ports
//!              ──▶ layout     ids, zones, ports, directories ──▶ table
//!              ──▶ proxies    delays between the zones     (only with --rtt)
//!              ──▶ supervisor ── child ──▶ holdfast start ×3
//!                     │      ◀─ watcher ── WatchGroups of each node
//!                     └─ view (pure): observations ─▶ news ─▶ screen
//!              ──▶ kill       socket for `holdfast dev kill`
//!              ──▶ demo       writers ─▶ kill ─▶ audit ─▶ summary   (only with --demo)
//!              ──▶ trials     the same for the leader, again and again (only with --trials)
//! ```
//!
//! Promises: `ready` stands alone on a line of standard output once all groups have leaders;
//! `cluster.json` always names the processes started last; no node outlives the supervisor, however
//! that ends.

mod args;
mod certificates;
mod child;
mod claim;
pub mod cluster_file;
mod demo;
mod distance;
pub mod kill;
pub mod layout;
mod news;
mod proxies;
mod screen;
mod signals;
mod supervisor;
mod trials;
pub mod unique_writes;
mod view;
mod watcher;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use tokio::sync::mpsc;

pub use args::{DevArgs, DevCommand};
use layout::NodePlan;
use proxies::Proxies;
use screen::Screen;
use supervisor::{Plan, Supervisor};

/// Runs the cluster until it is stopped, or the demonstration until it is over. Must be awaited on
/// the main thread: the nodes die with the thread that started them. Returns whether all went well;
/// an error is one of starting or of keeping the cluster running.
pub async fn run(args: DevArgs) -> anyhow::Result<bool> {
    let screen = Screen::new();
    let directory = Directory::choose(&args)?;
    let shape = args.shape();
    let nodes = layout::plan(&directory.path, &shape);
    let claimed = claim::claim(&directory.path, &nodes);
    // Nothing has run in it.
    let lock = claimed.inspect_err(|_| directory.remove(&screen))?;
    screen.plain(table(&nodes, &directory.path));
    if let Some(dir) = &nodes[0].certs {
        certificates::make(dir, nodes.iter().map(|node| node.id))?;
        screen.plain(certificates::hint(dir));
    }
    if let Some(table) = distances(&nodes, shape.zones()) {
        screen.plain(table);
    }
    let plan = Plan {
        data_dir: directory.path.clone(),
        nodes: nodes.clone(),
        node_flags: args.node_flags.clone(),
        restart_after: args.restart.then_some(args.restart_delay),
        // A demonstration ends by itself.
        needs_reader: !args.demo,
    };
    let passed = supervise(&args, plan, screen).await;
    drop(lock);
    directory.finish(matches!(passed, Ok(true)), &screen);
    passed
}

async fn supervise(args: &DevArgs, plan: Plan, screen: Screen) -> anyhow::Result<bool> {
    let (nodes, data_dir) = (plan.nodes.clone(), plan.data_dir.clone());
    let (supervisor, status) = Supervisor::new(plan, screen);
    let _proxies = Proxies::start(&nodes, &status, screen);
    let (orders, inbox) = mpsc::channel(8);
    let requests = kill::serve(
        data_dir.clone(),
        nodes.clone(),
        status.clone(),
        orders.downgrade(),
    );
    // Waits for both, so that a request that kills the last node is still answered.
    let running = async { tokio::join!(supervisor.run(inbox), requests).0 };
    if !args.demo {
        // `orders` lives on here, so that its end is not taken for an order to stop.
        running.await?;
        screen.event("all nodes have stopped");
        drop(orders);
        return Ok(true);
    }
    if let Some(trials) = args.trials {
        let fault = args.fault;
        let settings = trials::Settings { trials, fault };
        let trials = trials::run(settings, nodes, data_dir, status, orders, screen);
        let trials = tokio::spawn(trials);
        running.await?;
        let report = trials.await.context("the trials broke off")??;
        screen.plain(report.to_string());
        return Ok(report.passed());
    }
    let settings = demo::Settings {
        rate: args.demo_rate,
        time: args.demo_time,
        restart_delay: args.restart_delay,
    };
    let demo = tokio::spawn(demo::run(settings, nodes, status, orders, screen));
    running.await?;
    let report = demo.await.context("the demonstration broke off")??;
    screen.plain(report.to_string());
    Ok(report.passed())
}

/// Returns the directory that `--data-dir` names, or the default.
pub fn data_dir(given: Option<&Path>) -> PathBuf {
    let expanded = holdfast_settings::expand_home(given.unwrap_or(Path::new("holdfast-data")));
    expanded.warning.into_iter().for_each(warn);
    expanded.path
}

fn warn(warning: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "warning: {warning}");
}

/// The data directory, and whether it goes away afterwards.
struct Directory {
    path: PathBuf,
    temporary: bool,
}

impl Directory {
    fn choose(args: &DevArgs) -> anyhow::Result<Directory> {
        match (&args.data_dir, args.demo) {
            (Some(_), _) | (None, false) => Ok(Directory {
                path: data_dir(args.data_dir.as_deref()),
                temporary: false,
            }),
            (None, true) => {
                let path = std::env::temp_dir()
                    .join(format!("holdfast-demo-{:08x}", rand::random::<u32>()));
                // Fails if it is there already, so it is nobody else's.
                std::fs::create_dir(&path)
                    .with_context(|| format!("cannot create {}", path.display()))?;
                Ok(Directory {
                    path,
                    temporary: true,
                })
            }
        }
    }

    /// Removes a temporary directory, unless it shows what went wrong.
    fn finish(&self, passed: bool, screen: &Screen) {
        if passed {
            self.remove(screen);
        } else if self.temporary {
            screen.plain(format!(
                "The data and the logs of the nodes are kept in {}",
                self.path.display()
            ));
        }
    }

    /// Removes it if it is a temporary one.
    fn remove(&self, screen: &Screen) {
        if self.temporary
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            screen.plain(format!(
                "{} could not be removed: {error}",
                self.path.display()
            ));
        }
    }
}

/// Where clients of each zone find the nodes, if zones lie apart.
fn distances(nodes: &[NodePlan], zones: &[&str]) -> Option<String> {
    if nodes.iter().all(|node| node.ways.is_empty()) {
        return None;
    }
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::UTF8_FULL_CONDENSED);
    let from = zones.iter().map(|zone| format!("clients in {zone}"));
    table.set_header(std::iter::once("node".to_owned()).chain(from));
    for node in nodes {
        let seen = zones.iter().map(|zone| {
            let way = node.ways.iter().find(|way| way.zone == *zone);
            let round_trip = way.map_or(Duration::ZERO, |way| way.round_trip);
            let url = node.client_url_from(zone);
            format!("{url} ({})", screen::short(round_trip))
        });
        table.add_row(std::iter::once(node.name()).chain(seen));
    }
    Some(table.to_string())
}

/// The table of nodes that is shown at the start.
fn table(nodes: &[NodePlan], data_dir: &Path) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::UTF8_FULL_CONDENSED);
    table.set_header(["node", "zone", "clients", "peers", "data"]);
    for node in nodes {
        table.add_row([
            node.id.to_string(),
            node.zone.to_owned(),
            node.client_url(),
            node.peer_url(),
            node.data_dir.display().to_string(),
        ]);
    }
    format!(
        "{table}\nlogs: {}   process ids: {}   stop: Ctrl-C",
        data_dir.join("node-*.log").display(),
        cluster_file::path_in(data_dir).display()
    )
}
