//! Moves the harness into the test network by starting a second copy of it in the hub namespace.
//!
//! Only processes in the hub can reach the nodes, and all threads of the harness need to. So the program runs twice:
//!
//! ```text
//!  outer: enter() ── makes the network ── ip netns exec hf-<pid>-hub SELF SAME-ARGUMENTS
//!             │                                  │  HOLDFAST_JEPSEN_NETNS={"owner":<pid>,"nodes":N}
//!             │                                  ▼
//!             │◀─ ends with its exit code ── inner: enter() answers Inside ── NetnsCluster::attach
//!             ▼
//!          removes the network, ends with the same code
//! ```
//!
//! - Both processes share standard input, standard output and the working directory.
//! - The outer process forwards SIGINT, SIGTERM, SIGHUP and SIGQUIT. The inner process should then stop its nodes,
//!   write its results and exit. It is killed at a second signal, or [`GRACE`] after the first. A terminal's Ctrl-C
//!   reaches only the outer process.
//! - If the outer process is killed, the kernel kills the inner one and then the nodes. The next [`Network::create`]
//!   removes the empty namespaces.
//! - `ip netns exec` gives the inner process its own mount namespace. The nodes' disks exist only there, and disappear
//!   with its last process.

use std::{
    ffi::OsString,
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Command, ExitStatus},
    time::Duration,
};

use tokio::{
    process::Child,
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, sleep_until},
};

use super::{NetnsError, Network, Topology, VARIABLE};
use crate::cluster::process::die_with;

/// Time that the inner harness process gets to exit after a signal. It must stop the nodes, and check and write the
/// history.
pub const GRACE: Duration = Duration::from_secs(120);

/// Says whether [`enter`] returned in the inner harness process (in the test network) or in the outer one.
#[derive(Debug)]
pub enum Entered {
    /// This is the inner process. Continue with [`super::NetnsCluster::attach`].
    Inside(Topology),
    /// This is the outer process. The inner one has exited and the network is removed. Exit with this code, which is
    /// 128 plus the signal number if a signal ended the inner process.
    Done(u8),
}

/// Creates a network for `nodes` nodes, runs this program again inside it with the same arguments, and waits for its
/// exit. In that second process, it returns the network's topology at once.
///
/// Call it early, because both processes run the code before the call. Do not call it on a thread of a tokio runtime.
///
/// # Errors
///
/// Fails if [`Network::create`] fails or this program cannot be started. In the inner process, fails if the environment
/// variable is invalid. Nothing is left behind.
pub fn enter(nodes: usize) -> Result<Entered, NetnsError> {
    if let Some(topology) = Topology::from_environment()? {
        return Ok(Entered::Inside(topology));
    }
    let program = std::env::current_exe().map_err(NetnsError::io("cannot find this program"))?;
    let words: Vec<OsString> = [program.into()]
        .into_iter()
        .chain(std::env::args_os().skip(1))
        .collect();
    run_inside(nodes, &words).map(Entered::Done)
}

/// Creates a network, runs a program in its hub namespace, and removes the network. `words` are the program and its
/// arguments. Returns the program's exit code.
///
/// # Errors
///
/// Fails if the namespaces cannot be created or the program cannot be started.
pub fn run_inside(nodes: usize, words: &[OsString]) -> Result<u8, NetnsError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(NetnsError::io("cannot wait for a process"))?;
    // Catch signals before creating anything that needs cleanup.
    let mut signals = runtime
        .block_on(async { Signals::catch() })
        .map_err(NetnsError::io("cannot catch signals"))?;
    let network = Network::create(nodes)?;
    let status = runtime.block_on(async {
        let child = start(&network, words)?;
        attend(child, &mut signals).await
    });
    drop(network);
    let status = status.map_err(NetnsError::io("cannot run this program in its network"))?;
    let code = status
        .code()
        .or_else(|| status.signal().map(|number| 128 + number));
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(2))
}

fn start(network: &Network, words: &[OsString]) -> std::io::Result<Child> {
    let topology = network.topology();
    let mut command = Command::new(network.ip());
    command
        .args(["netns", "exec", &topology.hub()])
        .args(words)
        .env(VARIABLE, topology.to_text())
        .process_group(0);
    let own = std::process::id();
    // SAFETY: between fork and exec, the closure makes only async-signal-safe calls and does not allocate.
    unsafe {
        command.pre_exec(move || die_with(own));
    }
    tokio::process::Command::from(command)
        .kill_on_drop(true)
        .spawn()
}

/// Receives the signals that would terminate the harness.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
    quit: Signal,
}

impl Signals {
    fn catch() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    /// Waits for the next signal and returns its number.
    async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.interrupt.recv() => libc::SIGINT,
            _ = self.terminate.recv() => libc::SIGTERM,
            _ = self.hang_up.recv() => libc::SIGHUP,
            _ = self.quit.recv() => libc::SIGQUIT,
        }
    }
}

/// Waits until the child exits, and forwards signals to it.
async fn attend(mut child: Child, signals: &mut Signals) -> std::io::Result<ExitStatus> {
    let mut deadline: Option<Instant> = None;
    loop {
        let asked = deadline.is_some();
        let late = sleep_until(deadline.unwrap_or_else(Instant::now));
        tokio::select! {
            status = child.wait() => return status,
            number = signals.next() => {
                if asked {
                    child.start_kill()?;
                } else {
                    pass_on(&child, number)?;
                    deadline = Some(Instant::now() + GRACE);
                }
            }
            () = late, if asked => {
                child.start_kill()?;
                return child.wait().await;
            }
        }
    }
}

fn pass_on(child: &Child, number: i32) -> std::io::Result<()> {
    let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) else {
        return Ok(());
    };
    // SAFETY: the process is our child and has not been waited for, so the id is still its own.
    match unsafe { libc::kill(id, number) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}
