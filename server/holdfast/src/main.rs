//! The `holdfast` program: `start` runs a node, `proxy` runs beside an application, `dev` runs three zones on this machine.

use std::convert::Infallible;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use holdfast_dev::{self as dev, DevArgs, DevCommand, kill};
use holdfast_server::config::Config;
use holdfast_server::exit::{Cause, EXIT_FAILED, EXIT_REFUSED, exit_code};
use holdfast_server::{Node, NodeFailure, StartError};

use cli::{Invocation, Source};
use hangup::Hangups;
use init::{InitArgs, InitError};
use proxy::ProxyArgs;
use stop::StopWatch;

mod allocator;
mod cli;
mod hangup;
mod init;
mod logging;
mod proxy;
mod recover;
mod self_signed;
mod stop;
mod systemd;
#[cfg(target_os = "linux")]
mod teardown;
mod verify;

/// A request makes many small, short-lived allocations on many threads, which suits mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let former_hangup = hangup::ignore();
    allocator::purge_soon();
    // New files get mode 600 and directories 700. The umask also covers the storage engines' files.
    // SAFETY: the call takes a number and changes only the mask of this process.
    unsafe { libc::umask(0o077) };
    let invocation = match cli::parse(std::env::args_os(), cli::environment()) {
        Ok(invocation) => invocation,
        Err(error) => error.exit(),
    };
    if !matches!(
        invocation,
        Invocation::Start { check: false, .. } | Invocation::Proxy(_)
    ) {
        former_hangup.restore();
    }
    match invocation {
        Invocation::Start { source, check } => start(&source, check),
        Invocation::Print(text) => print(text.as_bytes()),
        Invocation::Dev(DevArgs {
            command: Some(DevCommand::Kill { name }),
            data_dir,
            ..
        }) => {
            let data_dir = dev::data_dir(data_dir.as_deref());
            match run(Some(1), kill::request(&data_dir, &name)) {
                Ok(kill::Reply::Killed(text)) => print(text.as_bytes()),
                Ok(kill::Reply::UnknownName(text)) => fail(EXIT_REFUSED, text),
                Err(error) => fail(EXIT_FAILED, format!("{error:#}")),
            }
        }
        Invocation::Dev(args) => match run(None, dev::run(args)) {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::from(EXIT_FAILED),
            Err(error) => fail(EXIT_FAILED, format!("{error:#}")),
        },
        Invocation::Init(args) => initialize(&args),
        Invocation::Proxy(args) => run_proxy(*args),
        Invocation::Recover(args) => finish_offline(run(Some(1), recover::run(args))),
        Invocation::Verify(args) => finish_offline(verify::run(&args)),
        Invocation::AlterKey(args) => finish_offline(run(Some(1), verify::alter_key(args))),
        Invocation::Completions(shell) => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut cli::command(), "holdfast", &mut text);
            print(&text)
        }
    }
}

fn initialize(args: &InitArgs) -> ExitCode {
    let mut warnings = Vec::new();
    match init::run(args, &mut warnings) {
        Ok(report) => {
            warnings.iter().for_each(warn);
            print(report.as_bytes())
        }
        Err(error @ InitError::Refused(_)) => fail(EXIT_REFUSED, error),
        Err(error) => fail(EXIT_FAILED, error),
    }
}

fn run_proxy(args: ProxyArgs) -> ExitCode {
    if let Err(error) = logging::init(&args.log()) {
        return fail(EXIT_REFUSED, error);
    }
    let outcome = run(Some(args.worker_threads.get()), proxy::run(args));
    logging::flush();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if proxy::is_refusal(&error) => fail(EXIT_REFUSED, error),
        Err(error) => fail(EXIT_FAILED, chain(&error)),
    }
}

/// Prints the error of a command that works on a stopped node, and returns the exit code.
fn finish_offline(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(exit_code(verify::cause(&error)), chain(&error)),
    }
}

fn start(source: &Source, check: bool) -> ExitCode {
    #[cfg(feature = "planted-bugs")]
    let planted = match holdfast_server::planted::plant(&cli::environment()) {
        Ok(planted) => planted,
        Err(error) => return fail(EXIT_REFUSED, error),
    };
    let mut warnings = Vec::new();
    let loaded = source.load(&mut warnings);
    // If the node starts, it writes the warnings to its log instead of printing them here.
    if check || loaded.is_err() {
        warnings.iter().for_each(warn);
    }
    let config = match loaded {
        Ok(config) => config,
        Err(error) => return fail(EXIT_REFUSED, error),
    };
    if check {
        if let Err(error) = holdfast_server::Node::check(&self_signed::without_missing(&config)) {
            return fail(EXIT_REFUSED, error);
        }
        return print(config.to_toml().as_bytes());
    }
    allocator::fit(config.limits.memory_bytes);
    if let Some(commit) = cli::commit() {
        holdfast_server::build::COMMIT.get_or_init(|| commit);
    }
    if let Err(error) = logging::init(&config.log) {
        return fail(EXIT_REFUSED, error);
    }
    #[cfg(feature = "planted-bugs")]
    if let Some(planted) = planted {
        tracing::warn!("{planted}");
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    #[cfg(target_os = "linux")]
    let teardown = config.node.memory_process.then(teardown::Teardown::start);
    #[cfg(target_os = "linux")]
    if let Some(Err(error)) = &teardown {
        tracing::info!(%error, "no second process can free this node's memory; peers will notice a kill later");
    }
    let outcome = run(Some(config.node.worker_threads), serve(config));
    #[cfg(target_os = "linux")]
    drop(teardown);
    let code = match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error)
            if error
                .downcast_ref()
                .is_some_and(|failure: &NodeFailure| failure.needs_restart) =>
        {
            tracing::info!("{error}; the node restarts itself");
            logging::flush();
            tracing::error!(
                "the node cannot restart itself; start it again: {}",
                restart()
            );
            ExitCode::from(EXIT_FAILED)
        }
        Err(error) => {
            let cause = cause(&error);
            let (remedy, last_resort) = (cause.remedy(), recover::advice(cause));
            tracing::error!("the node stops: {}{remedy}{last_resort}", chain(&error));
            if matches!(error.downcast_ref(), Some(StartError::Tls(_))) {
                ExitCode::from(EXIT_REFUSED)
            } else {
                ExitCode::from(exit_code(cause))
            }
        }
    };
    logging::flush();
    code
}

/// Replaces this process with a new run of the same command. A supervisor sees no exit. Returns only on failure.
fn restart() -> std::io::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    // An upgrade may have replaced the executable. On Linux, `/proc/self/exe` still names the running program.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(|| "/proc/self/exe".into());
    hangup::ignore();
    Command::new(program).arg0(name).args(args).exec()
}

/// Runs a node until it gets a stop signal or fails.
async fn serve(config: Config) -> anyhow::Result<()> {
    // Signals are handled before the node starts, so that a signal during a long start is not lost.
    let mut stop = StopWatch::start()?;
    let mut hangups = Hangups::new()?;
    recover::force_if_due(&config).await?;
    self_signed::create(&config).map_err(StartError::Tls)?;
    let node = tokio::select! {
        biased;
        node = Node::start(config) => node?,
        never = hangups.serve(None) => match never {},
        // A joining node waits for its cluster indefinitely, so a stop signal must be able to interrupt the start.
        name = stop.asked() => {
            tracing::info!("{name}: the node stops before it has started");
            return Ok(());
        }
    };
    let report_ready = async {
        node.serving().await;
        systemd::notify(systemd::READY);
        node.caught_up().await;
        // Test kits for etcd wait for this log message, and then expect a quorum.
        tracing::info!("ready to serve client requests");
        std::future::pending::<Infallible>().await
    };
    let name = tokio::select! {
        name = stop.asked() => name,
        never = report_ready => match never {},
        never = hangups.serve(Some(&node)) => match never {},
        failure = node.failed() => {
            // Dropping the node would wait for the disk that failed.
            std::mem::forget(node);
            return Err(failure.into());
        }
    };
    systemd::notify(systemd::STOPPING);
    tracing::info!("{name}: the node hands its leaderships over and stops");
    logging::groups_are_stopping();
    node.shutdown(stop.step()).await;
    tracing::info!("the node has stopped");
    Ok(())
}

/// Classifies the error that ended a node.
fn cause(error: &anyhow::Error) -> Cause {
    if let Some(failure) = error.downcast_ref::<NodeFailure>() {
        return failure.cause;
    }
    error
        .downcast_ref::<StartError>()
        .map_or(Cause::Other, StartError::cause)
}

/// Formats an error and its causes. A cause that the text already contains is skipped.
fn chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Runs a future on the main thread. Its tasks run on `workers` threads, by default one for each core.
fn run<T>(
    workers: Option<usize>,
    future: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if let Some(workers) = workers {
        runtime.worker_threads(workers);
    }
    holdfast_host::ticks::set_origin();
    let runtime = runtime.enable_all().build()?;
    runtime.spawn(allocator::purge_regularly());
    let outcome = runtime.block_on(future);
    // All important work was awaited. Dropping the runtime would wait for tasks that are blocked on a disk.
    runtime.shutdown_background();
    outcome
}

fn warn(warning: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "warning: {warning}");
}

fn fail(code: u8, error: impl std::fmt::Display) -> ExitCode {
    // If standard error cannot be written, the exit code still reports the failure.
    let _ = writeln!(std::io::stderr(), "error: {error}");
    ExitCode::from(code)
}

/// Writes to standard output. A closed pipe is not an error.
fn print(text: &[u8]) -> ExitCode {
    let mut out = std::io::stdout().lock();
    match out.write_all(text).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => fail(
            EXIT_FAILED,
            format!("cannot write to standard output: {error}"),
        ),
        _ => ExitCode::SUCCESS,
    }
}
