//! `holdfastctl`: the command line tool of Holdfast.
//!
//! It reads and writes keys, inspects the cluster and generates load. It is a thin layer over `holdfast-client`. Only
//! `bench` bypasses that library, to measure the server and not the client's failover.
//!
//! ```text
//!  arguments ─▶ cli ──▶ commands/* ─▶ holdfast_client ─▶ answer ─▶ output (plain, table, JSON)
//!                 ▲          │                                        ▲
//!       encoding (hex, base64, escapes) ──────────────────────────────┘      exit: the exit code
//! ```

use std::{io::Write, process::ExitCode, time::Duration};

use clap::CommandFactory;
use holdfast_client::Client;

mod args;
mod bench;
mod cli;
mod commands;
mod encoding;
mod etcdctl;
mod exit;
mod output;
mod password;
mod signals;
mod txn_json;
mod txn_text;

use args::{BenchOf, Global, WriteOut};
use cli::{Args, Command};
use commands::{debug::DebugCommand, maintenance};
use exit::{Code, Failure};
use output::Screen;

/// Uses mimalloc, because requests make many small, short-lived allocations on many threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long background tasks get to clean up after the command has ended.
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_millis(500);

fn main() -> ExitCode {
    let args = Args::from_process();
    let has_tls = args.global.tls().is_some();
    let code = match run(args) {
        Ok(code) => code,
        Err(failure) if failure.is_broken_pipe() => Code::Ok,
        Err(failure) => {
            exit::warn(&failure);
            if !has_tls && failure.is_hang_up() {
                exit::warn(
                    "a node with TLS hangs up like this; for one, give --cacert, and --cert and --key if it asks for them",
                );
            }
            return failure.exit_code();
        }
    };
    code.into()
}

fn run(args: Args) -> Result<Code, Failure> {
    if let Command::Completions { shell } = args.command {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Args::command(), "holdfastctl", &mut script);
        let written = std::io::stdout().write_all(&script);
        written.map_err(Failure::Output)?;
        return Ok(Code::Ok);
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if let Command::Bench(bench) = &args.command {
        runtime.worker_threads(bench::threads(bench.load.as_ref()));
    }
    let runtime = runtime.enable_all().build()?;
    let result = runtime.block_on(dispatch(args));
    // Limit the wait: a DNS look-up cannot be cancelled, and a dead name server would delay the exit.
    runtime.shutdown_timeout(SHUTDOWN_WAIT_MAX);
    result
}

async fn dispatch(args: Args) -> Result<Code, Failure> {
    let Args {
        mut global,
        command,
    } = args;
    if command.connects() {
        global.complete_user()?;
    }
    if let Command::Bench(_) = command {
        global.sign_in().await?;
    }
    let format = global.output.or(global.write_out.map(WriteOut::format));
    let mut screen = Screen::new(
        format.unwrap_or_else(|| command.format()),
        global.encoding(),
    );
    screen.like_etcdctl = global.write_out.is_some();
    let code = match command {
        Command::Bench(bench) => match (bench.of, bench.load) {
            (Some(BenchOf::Zones(zones)), _) => {
                bench::zones::run(&global, &zones, &mut screen).await
            }
            (None, Some(load)) => bench::run(&global, &load, &mut screen).await,
            (None, None) => Err(Failure::usage("no workload given; see bench --help")),
        },
        Command::Txn(txn) => {
            // Parse the transaction before connecting, so that invalid input is reported even if the cluster is down.
            let request = commands::txn::read(&txn, &screen)?;
            let run =
                async |client: &Client| commands::txn::run(client, request, &mut screen).await;
            with_client(&global, false, run).await
        }
        Command::Cert(args) => commands::cert::run(&args, &mut screen),
        Command::Endpoint(args) => maintenance::endpoint(&global, &args, &mut screen).await,
        Command::Defrag(targets) => maintenance::defrag(&global, &targets, &mut screen).await,
        Command::Snapshot(command) => commands::snapshot::run(&global, command, &mut screen).await,
        Command::Restore(args) => commands::restore::run(&global, args, &mut screen).await,
        command => {
            let is_check = command.is_check();
            let run = async |client: &Client| execute(client, &global, command, &mut screen).await;
            with_client(&global, is_check, run).await
        }
    }?;
    match screen.flush() {
        // A closed pipe counts as a success, so it must not replace the code of a failure.
        Err(failure) if code == Code::Ok || !failure.is_broken_pipe() => Err(failure),
        _ => Ok(code),
    }
}

/// Connects and runs a command. Warns if the endpoints belong to different clusters, which also fails a check command.
async fn with_client(
    global: &Global,
    is_check: bool,
    command: impl AsyncFnOnce(&Client) -> Result<Code, Failure>,
) -> Result<Code, Failure> {
    let client = global.client().connect().await?;
    let result = command(&client).await;
    // Check the endpoints after the command, so that a slow endpoint does not delay it.
    if let Err(mixed) = client.check_endpoints().await {
        exit::warn(format_args!("warning: {mixed}"));
        if is_check {
            return result.and(Ok(Code::AtRisk));
        }
    }
    result
}

async fn execute(
    client: &Client,
    global: &Global,
    command: Command,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    use commands::{
        cluster, debug, keyspace, kv, lease, lock, member, mirror, placement, status, watch,
        what_if,
    };
    match command {
        Command::Put(args) => kv::put(client, &args, screen).await,
        Command::Get(args) => kv::get(client, &args, screen).await,
        Command::Del(args) => kv::del(client, &args, screen).await,
        Command::Compact(args) => kv::compact(client, &args, screen).await,
        Command::Watch(args) => watch::run(client, args, screen).await,
        Command::Lease(command) => lease::run(client, command, screen).await,
        Command::Lock(args) => lock::lock(client, &args, screen).await,
        Command::Elect(args) => lock::elect(client, &args, screen).await,
        Command::Alarm(command) => maintenance::alarm(client, command, screen).await,
        Command::Mirror(args) => mirror::run(client, global, &args, screen).await,
        Command::Status(args) => status::status(client, global, &args, screen).await,
        Command::Backup(command) => commands::backup::run(client, command, screen).await,
        Command::Members => cluster::members(client, screen).await,
        Command::Member(command) => member::run(client, command, screen).await,
        Command::Operate(command) => command.run(client, global, screen).await,
        Command::Access(command) => command.run(client, screen).await,
        Command::MoveLeader(args) => cluster::move_leader(client, &args, screen).await,
        Command::Keyspace(command) => keyspace::run(client, command, screen).await,
        Command::Placement(command) => placement::run(client, command, screen).await,
        Command::WhatIf(args) => what_if::run(client, args, screen).await,
        Command::Debug(DebugCommand::Groups(args)) => debug::groups(client, args, screen).await,
        Command::Txn(_)
        | Command::Cert(_)
        | Command::Endpoint(_)
        | Command::Defrag(_)
        | Command::Snapshot(_)
        | Command::Restore(_)
        | Command::Bench(_)
        | Command::Completions { .. } => {
            unreachable!("these commands start without a client")
        }
    }
}
